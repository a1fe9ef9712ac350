"""Tells the saved result of a formula from the placeholder that a library writes instead."""

from dataclasses import dataclass
from typing import Any, Final
from xml.etree.ElementTree import Element

from openpyxl.utils.cell import range_boundaries

from jobrunner.kinds.bulk_import.table import error_cell

NO_RESULT: Final = "formula without a saved result: recalculate and save the file"
NO_CERTAIN_RESULT: Final = "formula without a saved result: recalculate the file, or pass --trust-formulas to take 0"

# The formulas that were calculated together or not at all: a column, or the range of an array formula.
Group = int | tuple[int, int, int, int]


@dataclass(frozen=True, slots=True)
class Zero:
    """A formula's 0 in a workbook that may never have been calculated."""

    value: Any
    group: Group


class Formulas:
    """The formulas of one sheet. Columns count from 1, and cells must be checked from top to bottom."""

    def __init__(self, *, doubts_zeros: bool) -> None:
        self._doubts_zeros = doubts_zeros
        self._calculated: set[Group] = set()
        self._zeros: set[Group] = set()
        # Only the first cell of an array formula has the formula. This is the range that covers a column.
        self.arrays: dict[int, tuple[int, int, int, int]] = {}

    def check(self, line: int, column: int, cell: Element, namespace: str, value: Any) -> Any:
        """Return the value of a cell, an error if it is a missing result, or a Zero."""
        formula = cell.find(namespace + "f")
        group: Group = column
        if formula is None:
            if column not in self.arrays or self.arrays[column][3] < line:
                return value
            group = self.arrays[column]
        elif formula.get("t") == "array" and "ref" in formula.attrib:
            left, top, right, bottom = (bound or 1 for bound in range_boundaries(formula.attrib["ref"]))
            self.arrays.update(dict.fromkeys(range(left, right + 1), (left, top, right, bottom)))
        kind = cell.get("t", "n")
        text = cell.findtext(namespace + "v")
        # Only a text result can be empty.
        if not text and kind != "inlineStr" and (kind != "str" or text is None):
            return error_cell(NO_RESULT)
        if self._doubts_zeros and kind == "n" and text:
            if float(text) == 0:
                self._zeros.add(group)
                return Zero(value, group)
            self._calculated.add(group)
        return value

    def mark_missing(self, line: int, cells: list[Any], present: set[int]) -> None:
        """Put an error in each cell of an array formula that the file leaves out."""
        self.arrays = {column: area for column, area in self.arrays.items() if area[3] >= line}
        for column in self.arrays.keys() - present:
            cells += [""] * (column - len(cells))
            cells[column - 1] = error_cell(NO_RESULT)

    def settle(self, cells: list[Any]) -> list[Any]:
        """After the whole sheet is checked, take a 0 for a result if others of its group have real ones."""
        return [self._settle(cell) if type(cell) is Zero else cell for cell in cells] if self._zeros else cells

    def notes(self) -> tuple[str, ...]:
        """Say so if a doubtful 0 is accepted."""
        if self._zeros.isdisjoint(self._calculated):
            return ()
        return ("the workbook asks to be recalculated; a formula's 0 is taken as its result where others have one",)

    def _settle(self, zero: Zero) -> Any:
        return zero.value if zero.group in self._calculated else error_cell(NO_CERTAIN_RESULT)
