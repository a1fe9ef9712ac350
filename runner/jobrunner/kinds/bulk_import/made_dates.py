"""Finds the dates that a spreadsheet has made of texts by mistake. --unformatted says that a column's are meant."""

import re
from collections.abc import Sequence
from typing import Any, Final

from jobrunner.kinds.bulk_import.columns import quoted
from jobrunner.kinds.bulk_import.options import ImportFileError
from jobrunner.kinds.bulk_import.table import DateCell, Objection, YearlessDate, error_cell

LAST_MONTH: Final = 12
DATE_CELL: Final = re.compile(r"\d{4}-(\d\d)-(\d\d)")
# A spreadsheet leaves dates before 1900 as texts in any order, and dates with points do not come month first.
DATE_TEXT: Final = re.compile(r"(\d\d?)[-/](\d\d?)[-/](?:19\d\d|[2-9]\d{3}|\d\d)(?!\d)", re.ASCII)


class SwappedDates:
    """Refuses a column of dates in which a spreadsheet has converted the texts up to the 12th, and no others.

    It has then read 03/04/2026 in the other order than the one that 25/04/2026 shows.
    """

    def __init__(self, column: str) -> None:
        self._column = column
        self._date: tuple[int, str] | None = None
        self._text: tuple[int, str] | None = None
        self._has_different_texts = False  # one alone may be a placeholder, such as 31/12/9999
        self._is_refuted = False

    def observe(self, lines: Sequence[int], cells: Sequence[Any]) -> None:
        """Look at some cells of the column."""
        for line, cell in () if self._is_refuted else zip(lines, cells, strict=True):
            if isinstance(cell, DateCell) and (date := DATE_CELL.match(cell)):
                self._is_refuted |= int(date[2]) > LAST_MONTH
                if date[1] != date[2]:
                    self._date = self._date or (line, date[0])
            elif type(cell) is str and (text := DATE_TEXT.match(cell)):
                self._is_refuted |= max(int(text[1]), int(text[2])) <= LAST_MONTH
                self._text = self._text or (line, text[0])
                self._has_different_texts |= text[0] != self._text[1]

    def check(self) -> None:
        """Raise ImportFileError if the whole column looks like that."""
        if self._date and self._text and self._has_different_texts and not self._is_refuted:
            raise ImportFileError(
                f"column {quoted(self._column)} has the date {self._date[1]} in line {self._date[0]} and the text "
                f"{self._text[1]!r} in line {self._text[0]}, so a spreadsheet may have swapped day and month: "
                "import the file that the workbook was made from; "
                f"if you have checked that its dates are right, pass --unformatted {quoted(self._column)}"
            )


class YearlessDates:
    """Objects to the dates in a column of keys or texts that a spreadsheet has made of a size such as 3-4."""

    def __init__(self, column: str) -> None:
        self._column = column
        self.has_objections = False

    def observe(self, cells: Sequence[Any]) -> None:
        """Look at some cells of the column."""
        self.has_objections = self.has_objections or YearlessDate in map(type, cells)

    def objection(self, cell: Any) -> Objection | None:
        """Say why a cell rejects its row."""
        if type(cell) is not YearlessDate:
            return None
        problem = (
            f"the date {cell} may have been a text such as 3-4: enter it again, as text; "
            f"if the date is meant, import the original file with --unformatted {quoted(self._column)}"
        )
        return Objection(problem, error_cell(problem))
