"""Streams the rows of an xlsx workbook with openpyxl. Needs the extra `import`."""

from __future__ import annotations

import re
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import date, time
from decimal import Decimal
from itertools import islice
from typing import IO, Any, Final

from openpyxl import load_workbook
from openpyxl.cell.read_only import EMPTY_CELL

from jobrunner.kinds.bulk_import.columns import ColumnMatcher, fold, listed
from jobrunner.kinds.bulk_import.options import MAX_FILE_BYTES, MAX_LINES, ImportFileError
from jobrunner.kinds.bulk_import.table import HEADER_SEARCH_ROWS, Number, Row, Table

# openpyxl streams worksheets, but holds shared strings and styles in memory.
MAX_SHARED_BYTES: Final = 128 << 20
# A number format that only pads and separates digits, as for postcodes and part numbers.
PADDED: Final = re.compile(r"0[0 -]*0")
DAMAGED: Final = (zipfile.BadZipFile, zlib.error, EOFError, LookupError, OSError, SyntaxError, TypeError, ValueError)


def read_workbook(file: IO[bytes], matcher: ColumnMatcher, sheet_name: str | None) -> Table:
    """Read the named sheet, or the only visible one that has the key column."""
    with _readable():
        _check_size(file)
        sheets = _sheets(file, data_only=True)
    if sheet_name is None:
        titles = [title for title, sheet in sheets.items() if sheet.sheet_state == "visible"]
    else:
        titles = (
            [sheet_name] if sheet_name in sheets else [title for title in sheets if fold(title) == fold(sheet_name)]
        )
    if not titles:
        raise ImportFileError(f"--sheet must be one of {listed(list(sheets))}")
    starts = {title: list(islice(_rows(file, sheets[title]), HEADER_SEARCH_ROWS)) for title in titles}
    titles = [title for title in titles if any(matcher.score(cells) for _, cells in starts[title])]
    if not titles:
        raise matcher.no_header(cells for rows in starts.values() for _, cells in rows)
    if len(titles) > 1:
        raise ImportFileError(f"the sheets {listed(titles)} all have the key column: choose one with --sheet")
    [title] = titles
    line, header = max(starts[title], key=lambda row: matcher.score(row[1]))
    return Table(
        f"xlsx, sheet {title!r}, header in line {line}",
        [str(cell) for cell in header],
        lambda: islice(_rows(file, sheets[title]), line, None),
        typed=True,
    )


@contextmanager
def _readable() -> Iterator[None]:
    try:
        yield
    except DAMAGED as error:
        raise ImportFileError(f"the file is not a readable xlsx workbook ({error}): save it as xlsx or CSV") from None


def _check_size(file: IO[bytes]) -> None:
    with zipfile.ZipFile(file) as archive:
        parts = archive.infolist()
    shared = sum(part.file_size for part in parts if not part.filename.startswith(("xl/worksheets/", "xl/media/")))
    if sum(part.file_size for part in parts) > MAX_FILE_BYTES or shared > MAX_SHARED_BYTES:
        raise ImportFileError(
            f"the workbook unpacks to more than {MAX_FILE_BYTES >> 30} GiB, or {MAX_SHARED_BYTES >> 20} MiB of text: "
            "save it as CSV"
        )


def _sheets(file: IO[bytes], *, data_only: bool) -> dict[str, Any]:
    sheets: list[Any] = load_workbook(file, read_only=True, data_only=data_only, keep_links=False).worksheets
    for sheet in sheets:
        sheet.reset_dimensions()  # some programs write wrong ones, which would cut off rows
    return {sheet.title: sheet for sheet in sheets}


def _rows(file: IO[bytes], sheet: Any) -> Iterator[Row]:
    formulas = _formula_rows(file, sheet.title)
    with _readable():
        for line, cells in enumerate(sheet.iter_rows(), 1):
            if line > MAX_LINES:
                raise ImportFileError(f"the sheet has more than {MAX_LINES:,} rows: split it")
            values = [_value(cell) for cell in cells]
            # A formula that was never calculated looks like a formatted empty cell.
            empty = [cell for cell in cells if cell.value is None and cell is not EMPTY_CELL and cell.data_type == "n"]
            if empty:
                written = next(row for number, row in formulas if number == line)
                for cell in empty:
                    if written[cell.column - 1] is not None:
                        values[cell.column - 1] = {"error": "formula without a saved result"}
            yield line, values


def _formula_rows(file: IO[bytes], title: str) -> Iterator[tuple[int, Any]]:
    """Read the sheet with formulas instead of results. Nothing is loaded until the first row is needed."""
    yield from enumerate(_sheets(file, data_only=False)[title].iter_rows(values_only=True), 1)


def _value(cell: Any) -> Any:
    """Return a cell as text. An error such as #N/A becomes an object, which no data type accepts."""
    value = cell.value
    if value is None:
        return ""
    if cell.data_type == "e":
        return {"error": value}
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int | float):
        return _number(value, cell.number_format.replace("\\", ""))
    if isinstance(value, date | time):
        return value.isoformat().removesuffix("T00:00:00")
    return str(value).replace("_x000D_", "").replace("\r\n", "\n").strip()


def _number(value: float, number_format: str) -> str:
    # Spreadsheets show 15 digits; the rest of a fraction is binary noise.
    text = str(int(value)) if value % 1 == 0 and abs(value) < 2**63 else f"{Decimal(f'{value:.15g}'):f}"
    width = number_format.count("0")
    if text.isdigit() and len(text) <= width and PADDED.fullmatch(number_format):
        return number_format.replace("0", "{}").format(*text.zfill(width))
    return Number(text)
