"""Writes rejected rows as CSV that is safe to open in a spreadsheet, and can be imported again."""

from __future__ import annotations

import csv
import json
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import IO, Any, Final

from jobrunner.kinds.bulk_import.columns import REJECTS_HEADER
from jobrunner.kinds.bulk_import.options import ImportFileError
from jobrunner.kinds.bulk_import.table import Number, Row, Table
from jobrunner.kinds.bulk_import.text import JSON, NOT_STORABLE

# CSV has no types, so this column names the cells of its row that are JSON values instead of text.
TYPED_COLUMN: Final = "import_typed"
# A spreadsheet that expects another delimiter also starts a cell after a semicolon, tab or line break.
CELL_START: Final = r"(^|[;\t\r\n])"
FORMULA: Final = r"""(?=[ '"]*[-=+@\uff0b\uff0d\uff1d\uff20])"""
TO_ESCAPE: Final = re.compile(CELL_START + FORMULA)
ESCAPED: Final = re.compile(f"{CELL_START}'{FORMULA}")
NEGATIVE_NUMBER: Final = re.compile(r"-[0-9]+([.,][0-9]+)?")


class RejectsWriter:
    """Copies rows of a table as the file has them. Lines must be added in ascending order."""

    def __init__(self, table: Table, out: IO[str]) -> None:
        self._rows = table.rows()
        self._writer = csv.writer(out)
        self._skipped = len(REJECTS_HEADER) if _is_rejects_file(table) else 0
        self._header = table.header[self._skipped :]
        self._typed = table.typed
        extra = [TYPED_COLUMN] if table.typed else []
        self._writer.writerow(map(escape, [*REJECTS_HEADER, *extra, *self._header]))

    def add(self, line: int, reason: str) -> None:
        """Write the row that starts in this line."""
        cells = next((cells for number, cells in self._rows if number == line), [])[self._skipped :]
        names = [name for name, cell in zip(self._header, cells, strict=False) if _differs_as_text(cell)]
        extra = [names or ""] if self._typed else []
        self._writer.writerow(map(escape, [line, reason, *extra, *cells]))


def _differs_as_text(cell: Any) -> bool:
    return "." in cell if isinstance(cell, Number) else not isinstance(cell, str)


def escape(cell: Any) -> str:
    """Put an apostrophe before anything that a spreadsheet would take for a formula."""
    text = cell if isinstance(cell, str) else json.dumps(cell, ensure_ascii=False)
    return text if NEGATIVE_NUMBER.fullmatch(text) else TO_ESCAPE.sub(r"\1'", text)


def unescaped(table: Table) -> Table:
    """Undo `escape` and restore the types of cells, if the table is a rejects file."""
    if not _is_rejects_file(table):
        return table

    def rows() -> Iterator[Row]:
        for line, cells in table.rows():
            yield line, list(map(_unescape, cells))

    plain = replace(table, header=list(map(_unescape, table.header)), rows=rows)
    return _with_types(plain) if TYPED_COLUMN in plain.header else plain


def _unescape(cell: Any) -> Any:
    return ESCAPED.sub(r"\1", cell) if type(cell) is str else cell


def _with_types(table: Table) -> Table:
    """Apply TYPED_COLUMN to each row, and remove it."""
    at = table.header.index(TYPED_COLUMN)

    def rows() -> Iterator[Row]:
        for line, cells in table.rows():
            if at < len(cells) and cells[at] not in ("", TYPED_COLUMN):
                names = _decode(cells[at])
                if not isinstance(names, list):
                    raise ImportFileError(f"line {line}: {TYPED_COLUMN} is not a list of columns: restore or clear it")
                for position, name in enumerate(table.header[: len(cells)]):
                    if name in names:
                        cells[position] = _decode(cells[position])
            yield line, cells[:at] + cells[at + 1 :]

    return replace(table, header=table.header[:at] + table.header[at + 1 :], rows=rows, typed=True)


def _decode(cell: Any) -> Any:
    """Read a number, list or object. A cell that was corrected to anything else stays as it is."""
    if type(cell) is str:
        with suppress(ValueError, RecursionError):
            value = JSON.decode(cell)
            if isinstance(value, Number | list | dict) and not NOT_STORABLE.search(
                json.dumps(value, ensure_ascii=False)
            ):
                return value
    return cell


def _is_rejects_file(table: Table) -> bool:
    return table.header[: len(REJECTS_HEADER)] == REJECTS_HEADER
