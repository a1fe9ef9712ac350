"""Merged cells share their value downwards, but never a whole key. Sideways, they would fill other attributes."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from openpyxl.utils.cell import get_column_letter

from jobrunner.kinds.bulk_import.table import Malformed, Row


@dataclass(frozen=True, slots=True, order=True)
class MergedRange:
    """Cells that show the value of the first. Columns count from 0."""

    first_line: int
    last_line: int
    first_column: int
    last_column: int

    def __str__(self) -> str:
        left, right = get_column_letter(self.first_column + 1), get_column_letter(self.last_column + 1)
        return f"{left}{self.first_line}:{right}{self.last_line}"

    def covers(self, column: int) -> bool:
        """Whether the range has cells in a column."""
        return self.first_column <= column <= self.last_column

    def is_sideways(self, header: Sequence[str]) -> bool:
        """Whether the range reaches into another named column."""
        return any(header[self.first_column + 1 : self.last_column + 1])


def share_merged(
    rows: Iterator[Row], merged: list[MergedRange], header: list[str], keys: Sequence[int]
) -> Iterator[Row]:
    """Copy the value of each of the sorted ranges down its first column."""
    waiting = merged[::-1]
    active: dict[MergedRange, object] = {}
    for line, cells in rows:
        while waiting and waiting[-1].first_line <= line:
            new = waiting.pop()
            if new.first_line == line and new.first_column < len(cells):
                active[new] = cells[new.first_column]
        if not active:
            yield line, cells
            continue
        active = {one: value for one, value in active.items() if one.last_line >= line}
        shared = cells + [""] * (len(header) - len(cells))
        problem = None
        inherited = {one.first_column for one in active if line > one.first_line}
        for one, value in active.items():
            is_in_key = any(map(one.covers, keys))
            if is_in_key and one.is_sideways(header):
                problem = "a merged cell spans the key and other columns: split it, or remove the row"
            elif is_in_key and inherited.issuperset(keys):
                problem = "the key cell is merged with the one above: give the row its own key, or remove it"
            elif one.first_column < len(header) and header[one.first_column]:
                shared[one.first_column] = value
        yield line, Malformed(shared, problem) if problem else shared


def merge_notes(merged: list[MergedRange], header: list[str], keys: Sequence[int]) -> tuple[str, ...]:
    """Describe the merges that share a value, and those that do not."""
    others = [
        one for one in merged if not all(map(one.covers, keys)) and any(header[one.first_column : one.last_column + 1])
    ]
    effects = {
        "give their value to each of their rows": [one for one in others if one.last_line > one.first_line],
        "fill only their first column; split them to fill more": [one for one in others if one.is_sideways(header)],
    }
    return tuple(f"merged cells such as {ranges[0]} {effect}" for effect, ranges in effects.items() if ranges)
