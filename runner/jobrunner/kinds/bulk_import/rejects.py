"""The rejects file: a table without formulas, as CSV or as a sheet, that can be corrected and imported.

It is written from the staged rows, so it can be exported at any time.
"""

from __future__ import annotations

import csv
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import chain, islice
from typing import IO, Any, Final

from jobrunner.kinds.bulk_import.columns import JSON_TYPES
from jobrunner.kinds.bulk_import.db import Attribute, RejectedRow
from jobrunner.kinds.bulk_import.fingerprint import fingerprint, is_unedited
from jobrunner.kinds.bulk_import.keys import split_key
from jobrunner.kinds.bulk_import.options import ImportFileError
from jobrunner.kinds.bulk_import.records import JSON, NOT_STORABLE, json_cell, json_text_cell
from jobrunner.kinds.bulk_import.table import (
    ABSENT,
    ERROR_VALUES,
    Malformed,
    Number,
    Row,
    Table,
    error_cell,
    is_error_cell,
)
from jobrunner.kinds.bulk_import.values import read_number, spell_amount, spell_number
from jobrunner.util.json_depth import check_depth

LINE_COLUMN: Final = "import_line"
ERROR_COLUMN: Final = "import_error"
# How the source was imported, as JSON. Corrections are then read as they would have been there.
OPTIONS_COLUMN: Final = "import_options"
# CSV has no types, so this column names the cells of its row that are JSON values, or that their record lacked.
TYPED_COLUMN: Final = "import_typed"
# Importing a row that lost to a later one would undo that one. So it has a checksum here, and is skipped until edited.
SKIP_COLUMN: Final = "import_skip"
OWN_COLUMNS: Final = (LINE_COLUMN, ERROR_COLUMN, OPTIONS_COLUMN, TYPED_COLUMN, SKIP_COLUMN)
OPTION_TYPES: Final = {"merge": bool, "exact_keys": bool, "formats": dict, "ignore": list}
CELLS_KEY: Final = "import_cells"
OMITTED_KEY: Final = "import_omitted"
# A sheet cannot show that a row is short, or has an empty cell too many. This last cell keeps the row rejected.
WRONG_WIDTH: Final = "check the columns of this row, then clear this cell"
STILL_WRONG_WIDTH: Final = "the row has the wrong width: put each value in its column, and clear the cells after them"

# A spreadsheet that expects another delimiter also starts a cell after a semicolon, tab or line break.
CELL_START: Final = r"(^|[;\t\r\n])"
FORMULA: Final = r"""(?=[ '"]*[-=+@\uff0b\uff0d\uff1d\uff20])"""
TO_ESCAPE: Final = re.compile(CELL_START + FORMULA)
ESCAPED: Final = re.compile(f"{CELL_START}'{FORMULA}")
NEGATIVE_NUMBER: Final = re.compile(r"-[0-9]+([.,][0-9]+)?")


@dataclass(frozen=True, slots=True)
class FileLayout:
    """The columns of an imported file, and how it was read. The database keeps this with the import."""

    header: list[str]
    key: int | list[int]  # a list for a key of several columns
    columns: list[tuple[int, str, str]]  # position, attribute and data type
    formats: dict[str, str] = field(default_factory=dict)  # the decimal mark or date order, by header
    ignore: list[str] = field(default_factory=list)
    is_typed: bool = True
    padded: list[int] = field(default_factory=list)  # the columns in which the job takes 250.00 and 250 for one key


class DoesNotFit(Exception):
    """A sheet cannot hold these rejects."""


class _Typed(str):
    """JSON that only TYPED_COLUMN tells from text, such as the amount 1.250 from a source without a decimal mark."""

    __slots__ = ()


def unreadable_row(problem: str, cells: list[Any], omitted: int) -> dict[str, Any]:
    """Return the staged attributes of a line that has no usable columns. The job rejects it with `problem`.

    `omitted` counts the empty cells at the end that a sheet has left out, which are no fault.
    """
    return {ERROR_COLUMN: problem, CELLS_KEY: cells} | ({OMITTED_KEY: omitted} if omitted > 0 else {})


def incomplete_key(problem: str, parts: list[Any]) -> dict[str, Any]:
    """Return what is staged beside the attributes of a row that lacks a part of its key, so that it is rejected."""
    return {ERROR_COLUMN: problem, CELLS_KEY: {"key": parts}}


def layout_of_rows(attributes: Iterable[Attribute], rows: Iterable[RejectedRow]) -> FileLayout:
    """Make a layout for rows that came from SQL or an earlier release: a column for each name that they use."""
    data_types = {attribute.key: attribute.data_type for attribute in attributes}
    names: dict[str, None] = {}
    for row in rows:
        staged = JSON.decode(row.attributes or "null")
        names.update(dict.fromkeys(staged if isinstance(staged, dict) else ()))
    columns = [(at, name, data_types.get(name, "text")) for at, name in enumerate(names, 1)]
    return FileLayout(["entity_key", *names], 0, columns)


def write_csv(out: IO[str], lines: Iterator[list[str]]) -> int:
    """Write a header and its rows, and return the number of rows."""
    writer = csv.writer(out)
    writer.writerow(next(lines))
    count = 0
    for line in lines:
        writer.writerow(line)
        count += 1
    return count


def reject_lines(
    rows: Iterable[RejectedRow], layout: FileLayout, *, merge: bool, exact_keys: bool, is_sheet: bool
) -> Iterator[list[str]]:
    """Yield the header and the rows of a rejects file. Each row starts with its line in the source."""
    options = {"merge": merge, "exact_keys": exact_keys, "formats": layout.formats, "ignore": layout.ignore}
    options = {name: value for name, value in options.items() if value}
    own = [LINE_COLUMN, ERROR_COLUMN] + [OPTIONS_COLUMN] * bool(options) + [TYPED_COLUMN] * layout.is_typed
    remaining = iter(rows)
    first = list(islice(remaining, 1))
    own += [SKIP_COLUMN for row in first if row.has_repeats]
    escape = _escape_in_sheet if is_sheet else _escape
    yield list(map(escape, [*own, *layout.header]))
    for row in chain(first, remaining):
        staged = JSON.decode(row.attributes or "{}")
        cells = _cells(row, staged, layout)
        if is_sheet:
            cells = _in_sheet(cells, staged, layout)
        typed = [name for name, cell in zip(layout.header, cells, strict=False) if _needs_type(cell, merge=merge)]
        values = {
            LINE_COLUMN: row.row_no,
            ERROR_COLUMN: row.error or "",
            OPTIONS_COLUMN: options,
            TYPED_COLUMN: typed or "",
            SKIP_COLUMN: fingerprint(list(map(_text, cells))) if row.superseded_by else "",
        }
        yield list(map(escape, [*(values[name] for name in own), *cells]))


def _in_sheet(cells: list[Any], staged: Any, layout: FileLayout) -> list[Any]:
    """Spell out what a sheet would lose: a carriage return, and the wrong width of a row."""
    width = len(layout.header)
    if layout.is_typed:  # CSV is read without carriage returns
        cells = [_Typed(json.dumps(one, ensure_ascii=False)) if _has_return(one) else one for one in cells]
    is_complete = len(cells) == width or (isinstance(staged, dict) and OMITTED_KEY in staged)
    padded = cells + [""] * (width - len(cells))
    return padded if is_complete or WRONG_WIDTH in cells else [*padded, WRONG_WIDTH]


def _has_return(cell: Any) -> bool:
    return type(cell) is str and "\r" in cell


def _cells(row: RejectedRow, staged: Any, layout: FileLayout) -> list[Any]:
    keys = _key_cells(row, staged, layout)
    cells = [keys.get(position, "") for position in range(len(layout.header))]
    if not isinstance(staged, dict):
        return [*cells, staged]
    if isinstance(staged.get(CELLS_KEY), list):
        return list(map(_plain_error, staged[CELLS_KEY]))
    for position, attribute, data_type in layout.columns:
        cell = json_cell(staged[attribute]) if attribute in staged else ABSENT
        if data_type in JSON_TYPES and isinstance(cell, list | dict) and not is_error_cell(cell):  # staged in SQL
            cell = json_text_cell(cell)
        if data_type in ("number", "money") and isinstance(cell, str) and cell:
            cell = _spell(cell, data_type, layout.formats.get(layout.header[position]))
        if position not in keys or data_type == "text":
            cells[position] = _plain_error(cell)
    return cells


def _key_cells(row: RejectedRow, staged: Any, layout: FileLayout) -> dict[int, Any]:
    if isinstance(layout.key, int):
        return {layout.key: row.entity_key or ""}
    kept = staged.get(CELLS_KEY) if isinstance(staged, dict) else None
    parts = kept["key"] if isinstance(kept, dict) else split_key(row.entity_key or "")
    return dict(zip(layout.key, parts, strict=False))


def _spell(text: str, data_type: str, convention: str | None) -> str:
    if data_type == "number":
        return spell_number(text, convention)
    if convention is None and "." in text and all(read_number(text)):
        return _Typed(text)
    return spell_amount(text, convention)


def _plain_error(cell: Any) -> Any:
    """Write #N/A as a spreadsheet does, since it is recognised in CSV."""
    if isinstance(cell, dict):
        return next((text for text in ERROR_VALUES if cell == error_cell(text)), cell)
    return cell


def _needs_type(cell: Any, *, merge: bool) -> bool:
    return not isinstance(cell, str) or isinstance(cell, _Typed) or (merge and cell is ABSENT)


def _text(cell: Any) -> str:
    return cell if isinstance(cell, str) else json.dumps(cell, ensure_ascii=False)


def _escape(cell: Any) -> str:
    """Put an apostrophe before anything that a spreadsheet would take for a formula."""
    text = _text(cell)
    return text if NEGATIVE_NUMBER.fullmatch(text) else TO_ESCAPE.sub(r"\1'", text)


def _escape_in_sheet(cell: Any) -> str:
    """A text in a sheet is no formula. So only double an apostrophe that would be taken for an escape."""
    return ESCAPED.sub(r"\1''", _text(cell))


def restored(table: Table) -> Table:
    """If the table is a rejects file, apply and remove its own columns, and undo the escaping."""
    own = {name: at for at, name in enumerate(table.header) if name in OWN_COLUMNS}
    if not own:
        return table
    header = [_unescape(name) for name in table.header if name not in own]
    is_sheet = not table.is_delimited and table.header_line is not None

    def own_value(row: Row, name: str) -> Any:
        cell = row[1][own[name]] if name in own and own[name] < len(row[1]) else ""
        return _decode(_unescape(cell)) if cell and cell != name else None

    def data(written: list[Any]) -> list[Any]:
        return [_unescape(cell) for at, cell in enumerate(written) if at not in own.values()]

    skipped: list[int] = []
    edited: list[int] = []
    for row in table.rows() if SKIP_COLUMN in own else ():
        mark = own_value(row, SKIP_COLUMN)
        if mark:
            texts = [_text(_plain_error(cell)) for cell in data(row[1])]
            (skipped if is_unedited(texts, str(mark)) else edited).append(row[0])

    def rows() -> Iterator[Row]:
        skipped_lines = set(skipped)
        for line, written in table.rows():
            if line in skipped_lines:
                continue
            cells = data(written)
            problem = written.problem if isinstance(written, Malformed) else None
            if is_sheet:
                problem = STILL_WRONG_WIDTH if WRONG_WIDTH in cells or any(cells[len(header) :]) else problem
                cells = cells if problem else (cells + [""] * len(header))[: len(header)]
            typed = own_value((line, written), TYPED_COLUMN) or []
            if not isinstance(typed, list):
                raise ImportFileError(f"line {line}: {TYPED_COLUMN} is not a list of columns: restore or clear it")
            for position, name in enumerate(header[: len(cells)]):
                if name in typed:
                    cells[position] = _decode(cells[position]) if cells[position] else ABSENT
            yield line, Malformed(cells, problem) if problem else cells

    recorded = _common_options((row[0], own_value(row, OPTIONS_COLUMN)) for row in table.rows())
    notes = [f"the file is imported like its source: {json.dumps(recorded, ensure_ascii=False)}"] if recorded else []
    if skipped:
        notes.append(f"skipped {_repeats(skipped, 'unchanged')}; clear {SKIP_COLUMN} to import such a row")
    if edited:
        notes.append(f"importing {_repeats(edited, 'edited')}; if its key is the same, it replaces the stored row")
    return replace(
        table,
        header=header,
        rows=rows,
        is_typed=table.is_typed or TYPED_COLUMN in own,
        is_delimited=table.is_delimited or is_sheet,  # its errors and rounded keys are texts, as in CSV
        recorded=recorded,
        notes=(*table.notes, *notes),
    )


def _repeats(lines: list[int], state: str) -> str:
    rows = f"1 {state} row" if len(lines) == 1 else f"{len(lines):,} {state} rows"
    return f"{rows} that had a repeated key, {'in' if len(lines) == 1 else 'such as'} line {lines[0]}"


def _common_options(rows: Iterable[tuple[int, Any]]) -> Mapping[str, Any]:
    common: dict[str, Any] = {}
    for line, options in rows:
        if options is None or options == common:
            continue
        if common:
            raise ImportFileError(f"line {line}: {OPTIONS_COLUMN} differs: import each rejects file on its own")
        if (
            not isinstance(options, dict)
            or any(type(value) is not OPTION_TYPES.get(name) for name, value in options.items())
            or not all(isinstance(name, str) for name in options.get("ignore", ()))
        ):
            raise ImportFileError(f"line {line}: {OPTIONS_COLUMN} was changed: restore it")
        common = options
    return common


def _unescape(cell: Any) -> Any:
    return ESCAPED.sub(r"\1", cell) if type(cell) is str else cell


def _decode(cell: Any) -> Any:
    """Read a number, list, object, or text with a carriage return. Any other correction stays as it is."""
    if type(cell) is str:
        with suppress(ValueError, RecursionError):
            value = JSON.decode(cell)
            check_depth(cell)
            is_typed = isinstance(value, Number | list | dict) or _has_return(value)
            if is_typed and not NOT_STORABLE.search(json.dumps(value, ensure_ascii=False)):
                return value
    return cell
