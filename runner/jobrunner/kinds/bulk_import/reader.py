"""Turns a file into staging rows in two passes: the first settles how to read it, the second converts it."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import islice, zip_longest
from tempfile import TemporaryFile
from typing import IO, Any, Final

from jobrunner.kinds.bulk_import.columns import ColumnMatcher
from jobrunner.kinds.bulk_import.options import MAX_COLUMNS, MAX_FILE_BYTES, ImportFileError, ReadOptions
from jobrunner.kinds.bulk_import.rejects import unescaped
from jobrunner.kinds.bulk_import.table import Table
from jobrunner.kinds.bulk_import.text import open_text
from jobrunner.kinds.bulk_import.values import Spelling, spelling_for

Source = str | os.PathLike[str] | IO[bytes]

BATCH_ROWS: Final = 200
ZIP: Final = b"PK\x03\x04"
OLD_OFFICE: Final = b"\xd0\xcf\x11\xe0"
GZIP: Final = b"\x1f\x8b"


class Reader:
    """A table that has been checked from top to bottom. Creating one raises ImportFileError."""

    def __init__(self, table: Table, matcher: ColumnMatcher, options: ReadOptions) -> None:
        if len(table.header) > MAX_COLUMNS:
            raise ImportFileError(f"the file has more than {MAX_COLUMNS:,} columns: remove those you do not need")
        self.table = table
        self.rows = 0
        self._layout = matcher.layout(table.header)
        self._assigned = {self._layout.key, *self._layout.attributes, *self._layout.ignored}
        self._spellings: dict[int, Spelling] = {}
        for position, attribute in self._layout.attributes.items():
            spelling = spelling_for(table.header[position], attribute.data_type, options)
            if spelling is not None:
                self._spellings[position] = spelling
        self._survey(matcher)

    def staging_rows(self) -> Iterator[tuple[int, str | None, str]]:
        """Yield the line, the key and the attributes (as JSON) of each row."""
        encode = json.JSONEncoder(ensure_ascii=False, check_circular=False).encode
        for lines, columns in self._batches():
            keys = columns[self._layout.key]
            for position, spelling in self._spellings.items():
                columns[position] = spelling.rewrite(columns[position])
            named = {attribute.key: columns[position] for position, attribute in self._layout.attributes.items()}
            # A value without a header usually means shifted cells. The database rejects its row.
            named |= {f"unnamed column {position + 1}": columns[position] for position in self._strays(columns)}
            for line, key, *cells in zip(lines, keys, *named.values(), strict=True):
                yield line, key if isinstance(key, str) else None, encode(dict(zip(named, cells, strict=True)))

    def _survey(self, matcher: ColumnMatcher) -> None:
        header = self.table.header
        for lines, columns in self._batches():
            self.rows += len(lines)
            unknown = [header[at] for at in self._strays(columns) if at < len(header) and header[at]]
            if unknown:
                raise matcher.unknown(unknown)
            for position, spelling in self._spellings.items():
                spelling.observe(lines, columns[position])
        for spelling in self._spellings.values():
            spelling.decide()

    def _batches(self) -> Iterator[tuple[Sequence[int], list[Sequence[Any]]]]:
        """Yield the data column by column, without empty rows and repeated headers."""
        header = self.table.header
        rows = (row for row in self.table.rows() if any(row[1]) and row[1] != header)
        while batch := list(islice(rows, BATCH_ROWS)):
            lines, cells = zip(*batch, strict=True)
            columns: list[Sequence[Any]] = list(islice(zip_longest(*cells, fillvalue=""), MAX_COLUMNS + 1))
            yield lines, columns + [[""] * len(lines)] * (len(header) - len(columns))

    def _strays(self, columns: Sequence[Sequence[Any]]) -> list[int]:
        """Return the columns that hold data but have no role."""
        return [position for position, cells in enumerate(columns) if position not in self._assigned and any(cells)]


@contextmanager
def open_reader(source: Source, matcher: ColumnMatcher, options: ReadOptions) -> Iterator[Reader]:
    """Open a file of any supported format. The content decides the format, not the name."""
    with ExitStack() as stack:
        try:
            file = stack.enter_context(_seekable(source))
        except OSError as error:
            raise ImportFileError(f"the file cannot be read: {error}") from None
        if file.seek(0, os.SEEK_END) > MAX_FILE_BYTES:
            raise ImportFileError(f"the file is larger than {MAX_FILE_BYTES >> 30} GiB: split it")
        file.seek(0)
        start = file.read(len(ZIP))
        if start == OLD_OFFICE:
            raise ImportFileError("the file is an xls or password-protected workbook: save it as plain xlsx or CSV")
        if start.startswith(GZIP):
            raise ImportFileError("the file is compressed: unpack it first")
        if start == ZIP:
            table = _workbook(file, matcher, options)
        else:
            table = stack.enter_context(open_text(file, matcher, options))
        yield Reader(unescaped(table), matcher, options)


@contextmanager
def _seekable(source: Source) -> Iterator[IO[bytes]]:
    """Open a path, and copy a pipe or a request body to a temporary file."""
    with ExitStack() as stack:
        file = stack.enter_context(open(source, "rb")) if isinstance(source, str | os.PathLike) else source
        if not isinstance(file.read(0), bytes):
            raise TypeError("open the file in binary mode")
        if hasattr(file, "seekable") and file.seekable():
            yield file
            return
        copy = stack.enter_context(TemporaryFile())
        while copy.tell() <= MAX_FILE_BYTES and (block := file.read(1 << 20)):
            copy.write(block)
        yield copy


def _workbook(file: IO[bytes], matcher: ColumnMatcher, options: ReadOptions) -> Table:
    try:
        from jobrunner.kinds.bulk_import.workbook import read_workbook
    except ModuleNotFoundError as error:
        raise ImportFileError(f"xlsx needs the package {error.name}: run pip install '.[import]'") from None
    return read_workbook(file, matcher, options.sheet)
