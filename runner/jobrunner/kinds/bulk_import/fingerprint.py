"""A checksum of a row that changes when someone edits it, but not when a spreadsheet saves it again."""

import re
from collections.abc import Mapping, Sequence
from hashlib import blake2s
from typing import Final

from jobrunner.kinds.bulk_import.values import read_date

# Files of rejected rows from before version 0.10.0 have checksums that know only these words.
EARLIER_TRUTH_VALUES: Final = {
    **dict.fromkeys(("true", "wahr", "vrai", "verdadero", "verdadeiro", "vero", "waar"), "true"),
    **dict.fromkeys(("false", "falsch", "faux", "falso", "onwaar"), "false"),
}
# A spreadsheet saves true and false in its own language.
TRUTH_VALUES: Final = {
    **EARLIER_TRUTH_VALUES,
    **dict.fromkeys(("sand", "sann", "sant", "tosi", "prawda", "pravda", "igaz", "doğru", "adevărat"), "true"),
    **dict.fromkeys(("истина", "істина", "αληθες", "αληθης"), "true"),
    **dict.fromkeys(("falsk", "usann", "falskt", "epätosi", "fałsz", "nepravda", "hamis", "yanliş", "fals"), "false"),
    **dict.fromkeys(("ложь", "хибність", "ψευδες", "ψευδης"), "false"),
}
NUMBER: Final = re.compile(r"([-+]?)(\d+)(?:[.,](\d+))?(?:E\+(\d{2,3}))?")
# From this length on, a spreadsheet saves a number with six digits and an exponent, as in 4.00638E+12.
LONG_DIGITS: Final = 12
SHORT_YEARS_FROM: Final = 1930  # as in Excel


def fingerprint(cells: Sequence[str]) -> str:
    """Return the checksums with exact and with rounded long numbers, after a word so that they are no number."""
    return f"repeat-{_checksum(cells, rounds=False)}-{_checksum(cells, rounds=True)}"


def is_unedited(cells: Sequence[str], mark: str) -> bool:
    """Whether a row still has its fingerprint. All digits count, unless a spreadsheet has dropped some."""
    rounds = any(number and number[4] for number in map(NUMBER.fullmatch, cells))
    sums = (_checksum(cells, rounds=rounds, words=words) for words in (TRUTH_VALUES, EARLIER_TRUTH_VALUES))
    return any(each in mark.split("-") for each in sums)


def _checksum(cells: Sequence[str], *, rounds: bool, words: Mapping[str, str] = TRUTH_VALUES) -> str:
    text = "\0".join(_canonical(cell, words, rounds=rounds) for cell in cells).rstrip("\0")
    return blake2s(text.encode(errors="replace"), digest_size=4).hexdigest()


def _canonical(cell: str, words: Mapping[str, str], *, rounds: bool) -> str:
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
    return words.get(text.lower(), text)
