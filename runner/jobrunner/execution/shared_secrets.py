"""Keeps the redacted values of a bulk call's jobs out of the texts that the call stores.

The database redacts a job's texts with that job's own values, in mdm._redact_error. It does not know which jobs have
shared a call, so the runner removes the values of all of them first, by the same rules.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Iterator
from functools import cached_property
from typing import Any, Final

from jobrunner.util.redaction import DISTINCT_LENGTH, REDACTED, secret_pattern

MARK: Final = "\x01"  # stands for REDACTED at first, because a later value could match a part of that word
START_LENGTH: Final = 32  # a long value that the handler has shortened is recognized by this many characters
NAME: Final = re.compile(r"\w+: |")  # names the error, and runners read it


class SharedSecrets:
    """The strings and numbers under some keys of JSON documents, at any depth and in upper or lower case."""

    def __init__(self, keys: Collection[str], documents: Iterable[str | None]) -> None:
        self._keys = {key.lower() for key in keys}
        self._documents = list(filter(None, documents))  # as text, because a handler may change what it was given
        self._last_results: dict[bool, tuple[str, str]] = {}

    def remove_from(self, text: str, *, has_name: bool = False) -> str:
        """Return the text without the values. With `has_name`, a prefix such as "ValueError: " is kept."""
        last_text, result = self._last_results.get(has_name, ("", ""))
        if text != last_text:  # most often, all jobs of the call store the same text
            name = match[0] if has_name and (match := NAME.match(text)) else ""
            result = name + self._redact(text[len(name) :])
            self._last_results[has_name] = (text, result)
        return result

    def _redact(self, text: str) -> str:
        long_values = [value for value in self._values if len(value) >= DISTINCT_LENGTH]
        for value in long_values:
            text = text.replace(value, MARK)
        for value in long_values:
            text = _without_fragments(text, value)
        for value in self._values[len(long_values) :]:
            if value in text:
                text = re.sub(secret_pattern(value), MARK, text)
        return text.replace(MARK, REDACTED)

    @cached_property
    def _values(self) -> list[str]:
        """Each form in which a text may quote a value. The longest come first: they may contain shorter ones."""
        forms = set()
        for document in self._documents:
            for value in self._values_in(json.loads(document, parse_int=str, parse_float=str)):
                quoted = (repr(value), json.dumps(value), json.dumps(value, ensure_ascii=False))
                forms |= {value, *(each[1:-1] for each in quoted)}
        return sorted(forms - {""}, key=len, reverse=True)

    def _values_in(self, document: Any) -> Iterator[str]:
        pending = [(document, False)]
        while pending:
            value, is_secret = pending.pop()
            if isinstance(value, dict):
                pending += [(each, is_secret or key.lower() in self._keys) for key, each in value.items()]
            elif isinstance(value, list):
                pending += [(each, is_secret) for each in value]
            elif is_secret and isinstance(value, str):
                yield value


def _without_fragments(text: str, value: str) -> str:
    """Remove what is left of a value at which the text was cut. An error loses its end, and a traceback its start."""
    if len(value) > START_LENGTH and (start := text.find(value[:START_LENGTH])) >= 0:
        text = text[:start] + MARK
    if length := _overlap(text[-len(value) :], value):
        text = text[:-length] + MARK
    if length := _overlap(value, text[: len(value)]):
        text = MARK + text[length:]
    return text


def _overlap(first: str, second: str) -> int:
    """Return the length of the longest end of `first` with which `second` begins, or 0 if that is short."""
    if len(second) < DISTINCT_LENGTH:
        return 0
    start = first.find(second[:DISTINCT_LENGTH])
    while start >= 0 and not second.startswith(first[start:]):
        start = first.find(second[:DISTINCT_LENGTH], start + 1)
    return 0 if start < 0 else len(first) - start
