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
from jobrunner.kinds.bulk_import.table import Row, Table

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
        self._writer.writerow(map(escape, [*REJECTS_HEADER, *table.header[self._skipped :]]))

    def add(self, line: int, reason: str) -> None:
        """Write the row that starts in this line."""
        cells = next((cells for number, cells in self._rows if number == line), [])
        self._writer.writerow(map(escape, [line, reason, *cells[self._skipped :]]))


def escape(cell: Any) -> str:
    """Put an apostrophe before anything that a spreadsheet would take for a formula."""
    text = cell if isinstance(cell, str) else json.dumps(cell, ensure_ascii=False)
    return text if NEGATIVE_NUMBER.fullmatch(text) else TO_ESCAPE.sub(r"\1'", text)


def unescaped(table: Table) -> Table:
    """Undo `escape` if the table is a rejects file."""
    if not _is_rejects_file(table):
        return table

    def rows() -> Iterator[Row]:
        for line, cells in table.rows():
            yield line, list(map(_unescape, cells))

    return replace(table, header=[ESCAPED.sub(r"\1", name) for name in table.header], rows=rows)


def _unescape(cell: Any) -> Any:
    if type(cell) is not str:
        return cell
    text = ESCAPED.sub(r"\1", cell)
    if text == "[]" or text.startswith(('["', '{"')):
        with suppress(ValueError, RecursionError):
            return json.loads(text)
    return text


def _is_rejects_file(table: Table) -> bool:
    return table.header[: len(REJECTS_HEADER)] == REJECTS_HEADER
