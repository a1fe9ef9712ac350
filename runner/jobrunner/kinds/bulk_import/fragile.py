"""Finds a cell in a CSV file of rejects that a spreadsheet would save with another value."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from jobrunner.kinds.bulk_import.fingerprint import LONG_DIGITS
from jobrunner.kinds.bulk_import.rejects import FileLayout
from jobrunner.kinds.bulk_import.values import MONTHS

LONG_NUMBER: Final = rf"-?\d{{{LONG_DIGITS},}}([.,]\d+)?"
# Depending on its language, a spreadsheet takes the mark in 1.259 for a separator of thousands, and drops it.
FRAGILE_AMOUNT: Final = re.compile(rf"{LONG_NUMBER}|-?[1-9]\d{{0,2}}[.,]\d{{3}}", re.ASCII)
# The texts that a spreadsheet takes for something else, in some language.
FRAGILE_TEXT: Final = re.compile(
    "|".join(
        (
            LONG_NUMBER,
            r"-?0\d+",
            r"-?\d*[.,]\d+|\d{1,3}([.,]\d{3})+([.,]\d+)?|\(\d+\)",
            r"\d+([.,]\d+)?(e[-+]?\d{1,3}| ?%)",
            r"\d\d?[-/]\d\d?|\d\d?[-/.]\d\d?[-/.]\d{1,4}|\d{4}-\d\d-\d\d",
            rf"({'|'.join(MONTHS)})-?\d\d?",
            r"\d\d?:\d\d(:\d\d)?",
            r"true|false",
        )
    ),
    re.ASCII | re.IGNORECASE,
)
PATTERNS: Final = {"text": FRAGILE_TEXT, "number": FRAGILE_AMOUNT, "money": FRAGILE_AMOUNT}
QUOTED_CHARACTERS: Final = 40


class FragileCells:
    """Watches the lines of a rejects file.

    Attributes:
        example: A fragile cell and its place, or None. A key is preferred, since it does the most harm.
    """

    def __init__(self, layout: FileLayout) -> None:
        self._header = layout.header
        self._keys = layout.key if isinstance(layout.key, list) else [layout.key]
        self._patterns = dict.fromkeys(self._keys, FRAGILE_TEXT)
        for position, _, data_type in layout.columns:
            if data_type in PATTERNS:
                self._patterns.setdefault(position, PATTERNS[data_type])
        self.example: str | None = None

    def watch(self, lines: Iterator[list[str]]) -> Iterator[list[str]]:
        """Yield the header and the rows as they are."""
        header = next(lines)
        yield header
        own_columns = len(header) - len(self._header)
        for line in lines:
            self._observe(line[0], line[own_columns:])
            yield line

    def _observe(self, line: str, cells: list[str]) -> None:
        for position, pattern in self._patterns.items():
            if position < len(cells) and pattern.fullmatch(cells[position]):
                is_key = position in self._keys
                text = cells[position]
                shown = text if len(text) <= QUOTED_CHARACTERS else f"{text[:QUOTED_CHARACTERS]}..."
                self.example = (
                    f"{'the key ' if is_key else ''}{shown!r} (column {self._header[position]!r}, line {line})"
                )
                self._patterns = {} if is_key else dict.fromkeys(self._keys, FRAGILE_TEXT)
                return
