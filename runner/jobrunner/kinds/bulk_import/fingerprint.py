"""A checksum of a row that changes when someone edits it, but not when a spreadsheet saves it again."""

from __future__ import annotations

import re
from collections.abc import Iterable
from hashlib import blake2s
from typing import Final

from jobrunner.kinds.bulk_import.values import read_date

TRUTH_VALUES: Final = {
    **dict.fromkeys(("true", "wahr", "vrai", "verdadero", "verdadeiro", "vero", "waar"), "true"),
    **dict.fromkeys(("false", "falsch", "faux", "falso", "onwaar"), "false"),
}
NUMBER: Final = re.compile(r"([-+]?)(\d+)(?:[.,](\d+))?(?:E\+(\d\d))?")
# From this length on, a spreadsheet saves a number with six digits and an exponent, as in 4.00638E+12.
LONG_DIGITS: Final = 12
SHORT_YEARS_FROM: Final = 1930  # as in Excel


def fingerprint(cells: Iterable[str]) -> str:
    """Return the checksum. It starts with a word, so that no spreadsheet takes it for a number."""
    text = "\0".join(map(_canonical, cells)).rstrip("\0")
    return "repeat-" + blake2s(text.encode(errors="replace"), digest_size=4).hexdigest()


def _canonical(cell: str) -> str:
    text = " ".join(cell.split())
    number = NUMBER.fullmatch(text)
    if number:
        sign, whole, fraction, exponent = number.groups("")
        if exponent or len(whole.lstrip("0")) >= LONG_DIGITS:
            return f"{float(text.replace(',', '.')):.5e}"
        return f"{sign.strip('+')}{whole.lstrip('0')}.{fraction.rstrip('0')}"
    # Without the order of day and month, and without seconds.
    moment = next(filter(None, read_date(text, SHORT_YEARS_FROM, True)), None)
    if moment:
        return f"{moment[:4]} {sorted([moment[5:7], moment[8:10]])} {moment[11:16]}"
    return TRUTH_VALUES.get(text.lower(), text)
