"""Limits the nesting of JSON from outside. Python parses more levels than PostgreSQL can store or a page show."""

import re
from itertools import accumulate
from typing import Final

MAX_DEPTH: Final = 1000
STRING: Final = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"')
STEPS: Final = {"[": 1, "{": 1, "]": -1, "}": -1}


def check_depth(text: str) -> None:
    """Raise RecursionError if valid JSON text is nested too deeply."""
    if text.count("[") + text.count("{") <= MAX_DEPTH:
        return
    outside_strings = STRING.sub("", text)
    depths = accumulate(STEPS[character] for character in outside_strings if character in STEPS)
    if max(depths, default=0) > MAX_DEPTH:
        raise RecursionError(f"the JSON has more than {MAX_DEPTH:,} levels")
