"""Decides which lines below the header are rows of the table."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import chain, islice
from typing import Any, Final

from jobrunner.kinds.bulk_import.columns import ColumnMatcher, Layout, fold, listed
from jobrunner.kinds.bulk_import.options import ImportFileError
from jobrunner.kinds.bulk_import.table import ERROR_VALUES, Formatted, Malformed, Row, Table

SAMPLED_ROWS: Final = 5000
# From here on, short rows are a habit of the program that wrote the file, and not accidents.
HABITUAL_ROWS: Final = 3
HABITUAL_SHARE: Final = 0.2
RULER: Final = re.compile(r"[-=:_+ ]{3,}")
REMARK: Final = re.compile(r"# |```|\(\d+ rows?( affected)?\)$")
# How a spreadsheet saves a long number, such as a barcode, to CSV.
ROUNDED: Final = re.compile(r"\d([.,]\d+)?E\+\d\d$")
ODD_KEY: Final = re.compile("|".join(["#", RULER.pattern, REMARK.pattern, ROUNDED.pattern]))


class Shape:
    """The shape that the rows of a table have in common."""

    def __init__(self, table: Table, layout: Layout, matcher: ColumnMatcher, *, is_ragged: bool) -> None:
        self._table = table
        self._matcher = matcher
        self._key = layout.key
        self._names = _trimmed([fold(name) for name in table.header])
        self._used_width = max(layout.assigned) + 1
        self._unnamed = [at for at, name in enumerate(table.header) if not name and at not in layout.assigned]
        # A delimiter too many or too few shifts the cells after it, and only the width of the row shows that.
        self.width: int | None = None
        self._first_short_line: int | None = None  # set if the file omits the empty cells at the end of its rows
        if table.is_delimited and not is_ragged:
            self._measure()

    def notes(self) -> list[str]:
        """Say so if the rows differ from the header."""
        if self._first_short_line is not None:
            return [
                f"many rows end early, such as line {self._first_short_line}, so their last cells are read as empty"
            ]
        if self.width is None or self.width >= len(self._names):
            return []
        return [f"all rows end before column {self._table.header[self.width]!r}, so it is read as empty"]

    def without_headers(self, rows: list[Row]) -> list[Row]:
        """Drop repetitions of the header. Raises ImportFileError for a header with other columns."""
        if self._table.header_line is None:
            return rows
        # One search per batch, because folding each cell would take longer than all the rest.
        text = "\0".join(map(str, chain.from_iterable(cells for _, cells in rows)))
        if f"\0{self._names[self._key]}\0" not in fold(f"\0{text}\0"):
            return rows
        return [(line, cells) for line, cells in rows if not self._repeats_header(line, cells)]

    def problem(self, line: int, cells: list[Any]) -> str | None:
        """Return why a line cannot be imported, whatever its values are."""
        if type(cells) is Malformed:
            return cells.problem
        if self.width is not None and len(cells) != self.width and not self._may_be_short(cells):
            return self._wrong_width(line, len(cells))
        if self._unnamed or len(cells) > len(self._table.header):
            strays = self.stray_columns(cells)
            if strays:
                return f"unnamed column {strays[0] + 1} has a value: remove it, or give the column a header"
        key = cells[self._key] if self._key < len(cells) else ""
        return self._key_problem(key, cells) if type(key) is not str or ODD_KEY.match(key) else None

    def certain_key(self, cells: list[Any]) -> str | None:
        """Return the key of a line with a problem, if it has a real one. Only the first column cannot have shifted."""
        key = cells[0] if self._key == 0 and cells else None
        return key if type(key) is str and not self._key_problem(key, cells) else None

    def stray_columns(self, cells: Sequence[Any]) -> list[int]:
        """Return the columns in which a row has a value, but the header has no name."""
        unnamed = chain(self._unnamed, range(len(self._table.header), len(cells)))
        return [at for at in unnamed if at < len(cells) and cells[at]]

    def _measure(self) -> None:
        """Find the usual width, to accept files whose rows consistently add or omit trailing delimiters."""
        full = len(self._table.header)
        self.width = full
        if self._table.recorded is not None:  # a rejects file, in which most rows may be faulty
            return
        fitting = (row for row in self._table.rows() if any(row[1]) and not any(row[1][full:]))
        sample = [(line, len(cells), bool(cells[-1])) for line, cells in islice(fitting, SAMPLED_ROWS)]
        widths = Counter(width for _, width, _ in sample)
        complete = [width for width in widths if width >= len(self._names)]
        candidates = complete or [width for width in widths if width > 1]
        self.width = max(candidates, key=lambda width: (widths[width], -abs(width - full)), default=full)
        short = [line for line, width, _ in sample if 1 < width < len(self._names)]
        is_habit = len(short) >= max(HABITUAL_ROWS, HABITUAL_SHARE * len(sample))
        if is_habit and len(widths.keys() - {1}) > 1 and all(ends_filled for _, _, ends_filled in sample):
            self.width = len(self._names)
            self._first_short_line = short[0]

    def _may_be_short(self, cells: list[Any]) -> bool:
        """A short row must end with a value: in the last column in use, unless the file omits empty cells."""
        is_aligned = len(cells) == self._used_width or self._first_short_line is not None
        return is_aligned and len(cells) < (self.width or 0) and bool(cells[-1])

    def _wrong_width(self, line: int, width: int) -> str:
        others = "the header has" if self.width == len(self._table.header) else "the other rows have"
        remedy = "add what is missing" if width < (self.width or 0) else "quote cells that contain the delimiter"
        return (
            f"line {line} has {width} {'cell' if width == 1 else 'cells'}, but {others} {self.width}: {remedy}, "
            "or pass --ragged if only empty cells at the end differ"
        )

    def _key_problem(self, key: Any, cells: list[Any]) -> str | None:
        if isinstance(key, Formatted) and key.is_rounded:
            return f"the spreadsheet has rounded the key {key.shown}: format the column as text, and enter it again"
        if isinstance(key, dict) and "error" in key:
            return f"the key is an error: {key['error']}"
        if type(key) is not str or self._table.header_line is None:
            return None
        if self._table.is_delimited and key in ERROR_VALUES:
            return f"the key is an error: {key}"
        if self._table.is_delimited and ROUNDED.match(key):
            return f"a spreadsheet has rounded the key {key}: export it again, with the column formatted as text"
        filled = [str(cell) for cell in cells if cell]
        if all(map(RULER.fullmatch, filled)) or (len(filled) == 1 and REMARK.match(key)):
            return "this is a separator or a remark, not a row: remove it"
        return None

    def _repeats_header(self, line: int, cells: list[Any]) -> bool:
        names = _trimmed(fold(str(cell)) for cell in cells)
        if names == self._names:
            return True
        if not self._matcher.is_header(cells, self._table.header):
            return False
        if self._matcher.names_same_columns(cells, self._table.header):
            return True
        raise ImportFileError(
            f"line {line} is a header with other columns than line {self._table.header_line} "
            f"({listed([str(cell) for cell in cells if cell])}): import each table from a file of its own"
        )


def _trimmed(names: Iterable[str]) -> list[str]:
    kept = list(names)
    while kept and not kept[-1]:
        kept.pop()
    return kept
