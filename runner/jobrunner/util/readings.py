"""Decodes the escapes in an error's text, as mdm._text_readings does, so that a secret is found in any spelling."""

import json
import re
from collections.abc import Iterator, Sequence
from typing import Final

HEX: Final = "[0-9a-fA-F]"
NEXT_BYTE: Final = f"(?:%[89abAB]{HEX})"
MULTIBYTE: Final = f"%[cdCD]{HEX}{NEXT_BYTE}|%[eE]{HEX}{NEXT_BYTE}{{2}}|%[fF][0-4]{NEXT_BYTE}{{3}}"  # in UTF-8
PERCENT: Final = re.compile(f"{MULTIBYTE}|%[0-7]{HEX}")
BACKSLASH: Final = re.compile(
    MULTIBYTE.replace("%", r"\\x")
    + rf"""|\\[bfnrt"'/\\]|\\x{HEX}{{2}}|\\u[dD][89abAB]{HEX}{{2}}\\u[dD][c-fC-F]{HEX}{{2}}|\\u{HEX}{{4}}"""
    + rf"|\\U00(?:0{HEX}|10){HEX}{{4}}"
)


def readings(text: str) -> Iterator[tuple[str, Sequence[int]]]:
    """Yield the text as it is, without backslash escapes, and without those of a URL, where "+" may be a space.

    Each reading comes with the position in `text` of each of its characters, and of its end.
    """
    yield text, range(len(text) + 1)
    seen = {text}
    for source, escape in ((text, BACKSLASH), (text, PERCENT), (text.replace("+", " "), PERCENT)):
        reading = escape.sub(lambda match: _unescape(match[0]), source)
        if reading not in seen:
            seen.add(reading)
            inner = {place for match in escape.finditer(source) for place in range(match.start() + 1, match.end())}
            yield reading, [place for place in range(len(text) + 1) if place not in inner]


def _unescape(escape: str) -> str:
    """Return the one character that an escape sequence stands for."""
    if escape == r"\'":
        return "'"
    if escape.startswith(r"\U") or re.fullmatch(r"\\x..", escape):
        return chr(int(escape[2:], 16))
    if escape.startswith(("%", r"\x")):
        return bytes.fromhex(re.sub(r"%|\\x", "", escape)).decode(errors="replace")[0]
    return str(json.loads(f'"{escape}"'))
