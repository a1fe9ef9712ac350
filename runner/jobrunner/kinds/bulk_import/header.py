"""Finds the header of a table, and recognises further headers among its rows."""

import re
from collections.abc import Iterable, Sequence
from itertools import chain, pairwise
from typing import Any, Final

from jobrunner.kinds.bulk_import.columns import ColumnMatcher, fold, listed
from jobrunner.kinds.bulk_import.options import ImportFileError
from jobrunner.kinds.bulk_import.table import Malformed, Row, Table, joined, numbered

# One or two words, unlike the value of a report's filter or the explanation in a legend.
NAME_LIKE: Final = re.compile(r"[^\W\d]\S*( \S+)?")
CONVINCING_NAMES: Final = 3  # a list of fields may well have a row with two, such as name,Code
LOOKALIKE: Final = "the row looks like a header with other columns: import each table from a file of its own"


def find_header(rows: Sequence[Row], matcher: ColumnMatcher) -> tuple[int, list[Any], tuple[str, ...]]:
    """Return the line and cells of the row that names the most columns, and a note if it skips lines.

    Raises ImportFileError if those lines may be a table of their own.
    """
    filled = [row for row in rows if any(row[1])]
    best = max(range(len(filled)), key=lambda at: matcher.score(filled[at][1]))
    line, cells = filled[best]
    if best == 0 or matcher.header_line:
        return line, cells, ()
    header = [str(cell) for cell in cells]
    for (earlier, above), (_, below) in pairwise(filled[:best]):
        if _opens_table(above, below, header, matcher):
            raise _second_header(earlier, line, cells)
    skipped = "1 line" if best == 1 else f"{best} lines"
    note = f"skipped {skipped} of text above the header in line {line}; --header-line chooses another header"
    return line, cells, (note,)


def _opens_table(cells: Sequence[Any], below: Sequence[Any], header: Sequence[str], matcher: ColumnMatcher) -> bool:
    """Tell a header with a row below it from titles, filters and legends, which may name the key too."""
    known = matcher.known_names(header)
    if not matcher.score(cells) or fold(str(next(filter(None, below)))) in known:
        return False
    others = [str(cell) for cell in cells if cell and fold(str(cell)) not in matcher.key_names]
    is_above_key = any(
        fold(str(cell)) == fold(name) in matcher.key_names for cell, name in zip(cells, header, strict=False)
    )
    return any(fold(cell) in known or (is_above_key and NAME_LIKE.fullmatch(cell)) for cell in others)


class LaterHeaders:
    """Watches the rows of a table for headers, as in files that were joined."""

    def __init__(self, table: Table, matcher: ColumnMatcher) -> None:
        self._table = table
        self._matcher = matcher
        self._keys = matcher.key_positions(table.header)
        self._names = folded_names(table.header)
        self._known = matcher.known_names(table.header)
        self._lookalike: Row | None = None  # the first row that may head other columns

    def without_repeats(self, rows: list[Row]) -> list[Row]:
        """Drop repetitions of the header. Raises ImportFileError for a header with other columns above further rows."""
        if self._table.header_line is None:
            return rows
        # One search per batch, because folding each cell would take longer than all the rest.
        texts = fold(joined(list(chain.from_iterable(cells for _, cells in rows)))).split("\0")
        found = self._known.intersection(texts)
        kept = rows
        if len(found) > 1 or self._matcher.key_names <= found:
            kept = list(filter(None, map(self._checked, rows)))
        if self._lookalike:
            line, cells = self._lookalike
            # A last row heads nothing, so it only rejects itself, unless its key is the name of the key column.
            if rows[-1][0] > line or (self._names_key(cells) and not self._matcher.header_line):
                raise _second_header(self._table.header_line, line, cells, may_be_data=not self._moves_columns(cells))
        return kept

    def _checked(self, row: Row) -> Row | None:
        """Return None for a repetition of the header, and mark a row that resembles another header."""
        line, cells = row
        names = folded_names(cells)
        if names == self._names:
            return None
        known = len(self._known.intersection(names))
        filled = sum(map(bool, names))
        is_header = 2 * known > max(filled, sum(map(bool, self._names))) or (
            self._matcher.key_names.issubset(names) and (2 * known >= filled or self._names_key(cells))
        )
        if known < 2 or not is_header:
            return row
        if self._matcher.names_same_columns(cells, self._table.header):
            return None
        moves_columns = self._moves_columns(cells)
        if moves_columns or not self._matcher.header_line:
            self._lookalike = self._lookalike or row
        if not self._matcher.header_line:
            return line, Malformed(cells, f"{LOOKALIKE}; if it is data, pass --header-line with the real header's line")
        # --header-line says that such a row is data. But it may have been passed only to skip a title.
        if moves_columns or (self._names_key(cells) and self._table.recorded is None):
            return line, Malformed(cells, f"{LOOKALIKE}; if it is data, import the rejects file with --header-line 1")
        return row

    def _moves_columns(self, cells: Sequence[Any]) -> bool:
        """Whether a row is a header beyond doubt, below which values would reach the wrong attributes."""
        names = self._known.intersection(folded_names(cells))
        if self._table.recorded is not None or not self._matcher.key_names <= names:
            return False
        pairs = zip(map(str, cells), self._table.header, strict=False)
        identity = self._matcher.identity
        is_moved = any(fold(cell) in names and identity(cell) != identity(name) for cell, name in pairs)
        return is_moved and (len(names) >= CONVINCING_NAMES or self._names_key(cells))

    def _names_key(self, cells: Sequence[Any]) -> bool:
        return {fold(str(cells[at])) for at in self._keys if at < len(cells)} == self._matcher.key_names


def folded_names(cells: Iterable[Any]) -> list[str]:
    """Return the cells of a row as column names, without the empty ones at its end."""
    names = [fold(name) for name in numbered(cells)]
    while names and not names[-1]:
        names.pop()
    return names


def _second_header(first: int, second: int, cells: Sequence[Any], *, may_be_data: bool = True) -> ImportFileError:
    as_data = f"or --header-line {first} if it is data, " if may_be_data else ""
    return ImportFileError(
        f"line {second} is a header with other columns than line {first} "
        f"({listed([str(cell) for cell in cells if cell])}): pass --header-line {second} to skip the lines above it, "
        f"{as_data}or import each table from a file of its own"
    )
