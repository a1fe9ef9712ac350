"""Recognises what exports and spreadsheets write in place of a value, or in front of it."""

import re
from collections.abc import Collection, Sequence
from typing import Any, Final

from jobrunner.kinds.bulk_import.table import joined

NULL_MARKERS: Final = frozenset({"NULL", r"\N"})
# What a spreadsheet leaves of a code of 12 digits or more. Quantities such as 1.5E+03, 1.00E+12 and 6.02E+23 are meant.
ROUNDED_CODE: Final = re.compile(r"-?(?!1[.,]0+E)[1-9](([.,]\d+)?E\+0?(1[1-9]|2[01])|[.,]\d{4,}E\+0?[23]\d)")
GUARDED: Final = re.compile(
    # Digits, as in '4006381333931, but not the years '98 and '98/99.
    r"'(?!\d\d( ?[-/] ?(\d\d|\d{4})?)?$)\d[\d \xa0\u202f.,/-]*"
    # What a spreadsheet would take for a formula, as in '+49 30 1234, but not a quotation such as '+' or '-'.
    r"|'( *[-=+@\uff0b\uff0d\uff1d\uff20]|[\t\r\n])[^']*(\b'\b[^']*)*"
)


def is_marker(text: str) -> bool:
    """Whether a text may stand for no value, or for a code that has lost digits."""
    return text in NULL_MARKERS or bool(ROUNDED_CODE.fullmatch(text))


def unsettled_nulls(given: Collection[str]) -> frozenset[str]:
    """Return the markers whose meaning --null leaves open. Where no value is \\N, NULL is a text."""
    return frozenset() if "" in given or r"\N" in given else NULL_MARKERS


def unguarded(cells: Sequence[Any]) -> Sequence[Any]:
    """Remove the apostrophes with which an export keeps a spreadsheet from reading a number or a formula."""
    if "\0'" not in joined(cells):
        return cells
    return [cell[1:].strip() if type(cell) is str and GUARDED.fullmatch(cell) else cell for cell in cells]
