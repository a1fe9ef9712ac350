"""A checksum of a row that changes when someone edits it, but not when a spreadsheet saves it again."""

from __future__ import annotations

import re
from collections.abc import Sequence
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


def fingerprint(cells: Sequence[str]) -> str:
    """Return the checksums with exact and with rounded long numbers, after a word so that they are no number."""
    return f"repeat-{_checksum(cells, rounds=False)}-{_checksum(cells, rounds=True)}"


def is_unedited(cells: Sequence[str], mark: str) -> bool:
    """Whether a row still has its fingerprint. All digits count, unless a spreadsheet has dropped some."""
    rounds = any(number and number[4] for number in map(NUMBER.fullmatch, cells))
    return _checksum(cells, rounds=rounds) in mark.split("-")


def _checksum(cells: Sequence[str], *, rounds: bool) -> str:
    text = "\0".join(_canonical(cell, rounds=rounds) for cell in cells).rstrip("\0")
    return blake2s(text.encode(errors="replace"), digest_size=4).hexdigest()


def _canonical(cell: str, *, rounds: bool) -> str:
    text = " ".join(cell.split())
    number = NUMBER.fullmatch(text)
    if number:
        sign, whole, fraction, exponent = number.groups("")
        if exponent or (rounds and len(whole.lstrip("0")) >= LONG_DIGITS):
            return f"{float(text.replace(',', '.')):.5e}"
        return f"{sign.strip('+')}{whole.lstrip('0')}.{fraction.rstrip('0')}"
    # Without the order of day and month, and without seconds.
    moment = next(filter(None, read_date(text, SHORT_YEARS_FROM, True)), None)
    if moment:
        return f"{moment[:4]} {sorted([moment[5:7], moment[8:10]])} {moment[11:16]}"
    return TRUTH_VALUES.get(text.lower(), text)
