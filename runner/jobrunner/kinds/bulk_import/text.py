"""Reads text files: CSV with any delimiter, and JSON Lines."""

from __future__ import annotations

import csv
import io
import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import chain, islice
from typing import IO, Any, Final

from jobrunner.kinds.bulk_import.columns import ColumnMatcher
from jobrunner.kinds.bulk_import.encoding import detect_encoding
from jobrunner.kinds.bulk_import.options import MAX_COLUMNS, ImportFileError, ReadOptions
from jobrunner.kinds.bulk_import.table import HEADER_SEARCH_ROWS, Number, Row, Table

DELIMITERS: Final = ",;\t|"
COMMENTS: Final = ("#", "//", "```")  # they do not reveal the format
NOT_STORABLE: Final = re.compile(r"(?<!\\)(\\\\)*\\u0000|[\ud800-\udfff]")
JSON: Final = json.JSONDecoder(parse_int=Number, parse_float=Number, parse_constant=str)

Lines = Callable[[], Iterator[str]]


@contextmanager
def open_text(file: IO[bytes], matcher: ColumnMatcher, options: ReadOptions) -> Iterator[Table]:
    """Read a text file as a table. The file stays open."""
    encoding = detect_encoding(file, options.encoding)
    stream = io.TextIOWrapper(file, encoding)

    def lines() -> Iterator[str]:
        stream.seek(0)
        return chain([stream.readline().lstrip("\ufeff")], stream)

    try:
        first = next((line for line in map(str.strip, lines()) if line and not line.startswith(COMMENTS)), "")
        if re.match(r'\{\s*("|\}|$)|\[\s*(\{|$)', first):
            yield _json_table(lines, matcher, encoding)
        else:
            yield _csv_table(lines, matcher, encoding, options.delimiter or DELIMITERS)
    finally:
        stream.detach()


def _csv_table(lines: Lines, matcher: ColumnMatcher, encoding: str, delimiters: str) -> Table:
    """Choose the delimiter and the header together: the pair that names the most attributes."""
    best = (0, "", 0, [""])
    for delimiter, line, cells in _first_rows(lines, delimiters):
        score = matcher.score(cells)
        if score > best[0]:
            best = (score, delimiter, line, cells)
    score, delimiter, header_line, header = best
    if not score:
        raise matcher.no_header(cells for _, _, cells in _first_rows(lines, delimiters))
    return Table(
        f"CSV, {encoding}, delimiter {delimiter!r}, header in line {header_line}",
        header,
        lambda: _csv_rows(lines, delimiter, header_line),
    )


def _first_rows(lines: Lines, delimiters: str) -> Iterator[tuple[str, int, list[str]]]:
    for delimiter in delimiters:
        reader = csv.reader(lines(), delimiter=delimiter, skipinitialspace=True)
        with suppress(csv.Error):  # reported by _csv_rows, if this is the right delimiter
            for cells in islice(reader, HEADER_SEARCH_ROWS):
                yield delimiter, reader.line_num, [cell.strip() for cell in cells]


def _csv_rows(lines: Lines, delimiter: str, header_line: int) -> Iterator[Row]:
    # Strict, because an unclosed quote would otherwise swallow the following rows.
    reader = csv.reader(islice(lines(), header_line, None), delimiter=delimiter, skipinitialspace=True, strict=True)
    line = header_line + 1
    try:
        for cells in reader:
            yield line, list(map(str.strip, cells))
            line = header_line + reader.line_num + 1
    except csv.Error as error:
        raise ImportFileError(
            f"line {line} is not valid CSV ({error}): close each quoted cell right before the delimiter, "
            "and double the quotes inside it"
        ) from None


def _json_table(lines: Lines, matcher: ColumnMatcher, encoding: str) -> Table:
    names: dict[str, None] = {}
    for _, record in _records(lines):
        names.update(dict.fromkeys(record))
        if len(names) > MAX_COLUMNS:
            raise ImportFileError(f"the file has more than {MAX_COLUMNS:,} field names: use the same ones in each line")
    header = list(names)
    if not matcher.score(header):
        raise matcher.no_header([header])

    def rows() -> Iterator[Row]:
        for line, record in _records(lines):
            yield line, [_json_cell(record.get(name)) for name in header]

    return Table(f"JSON Lines, {encoding}", header, rows, typed=True)


def _records(lines: Lines) -> Iterator[tuple[int, dict[str, Any]]]:
    for line, text in enumerate(lines(), 1):
        if not text.strip():
            continue
        try:
            record = JSON.decode(text)
        except (ValueError, RecursionError):
            record = None
        if not isinstance(record, dict):
            raise ImportFileError(f"line {line} is not a JSON object: write one complete object per line")
        if "\\u" in text and NOT_STORABLE.search(json.dumps(record, ensure_ascii=False)):
            raise ImportFileError(f"line {line} contains a NUL or half a surrogate pair: remove it")
        yield line, record


def _json_cell(value: Any) -> Any:
    if value is None:
        return ""
    if isinstance(value, bool):
        return str(value).lower()
    return value.strip() if type(value) is str else value
