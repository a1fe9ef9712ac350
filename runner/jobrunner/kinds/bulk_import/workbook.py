"""Reads one sheet of an xlsx workbook as a table. Needs the extra `import`."""

import pickle
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice, takewhile
from tempfile import TemporaryFile
from typing import IO, Final

from jobrunner.kinds.bulk_import.columns import ColumnMatcher, fold, listed
from jobrunner.kinds.bulk_import.formulas import Formulas
from jobrunner.kinds.bulk_import.header import find_header
from jobrunner.kinds.bulk_import.marked_digits import checked_columns, rejected, with_objections
from jobrunner.kinds.bulk_import.merged import MergedRange, merge_notes, share_merged
from jobrunner.kinds.bulk_import.options import MAX_FILE_BYTES, ImportFileError, ReadOptions
from jobrunner.kinds.bulk_import.table import HEADER_SEARCH_ROWS, Row, Table, numbered
from jobrunner.kinds.bulk_import.xlsx import Sheet, Workbook

# Worksheets are streamed, but shared strings and styles are held in memory.
MAX_SHARED_BYTES: Final = 128 << 20
SPOOLED_ROWS: Final = 200
OTHER_FORMATS: Final = {"content.xml": "an OpenDocument file", "xl/workbook.bin": "an xlsb workbook"}


@contextmanager
def open_workbook(file: IO[bytes], matcher: ColumnMatcher, options: ReadOptions) -> Iterator[Table]:
    """Read the named sheet, or the only visible one that has the key column.

    Parsing is the slow part, so it happens once, and the rows wait in a temporary file. Damage therefore shows here,
    and never while the caller reads the rows.
    """
    merged: list[MergedRange] = []
    marked: dict[int, list[int]] = {}
    with TemporaryFile() as spool:
        with _readable(), zipfile.ZipFile(file) as archive:
            _check_archive(archive)
            book = Workbook(archive)
            title, start = _choose_sheet(book, matcher, options.sheet)
            header_line, cells, notes = find_header(start, matcher)
            formulas = Formulas(doubts_zeros=book.may_be_uncalculated and not options.trust_formulas)
            lines = book.rows(book.sheets[title], merged, formulas, marked)
            body = (row for row in lines if row[0] > header_line and row[1])
            while batch := list(islice(body, SPOOLED_ROWS)):
                pickle.dump(batch, spool)
        header = [str(cell) for cell in cells]
        below_header = sorted(one for one in merged if one.first_line > header_line)
        keys = matcher.key_positions(numbered(header))
        checked = checked_columns(numbered(header), matcher, options.unformatted) if marked else {}

        def rows() -> Iterator[Row]:
            settled = ((line, formulas.settle(row)) for line, row in _unspool(spool))
            if not checked:
                return share_merged(settled, below_header, header, keys)
            return rejected(share_merged(with_objections(settled, marked, checked), below_header, header, keys))

        notes += merge_notes(below_header, header, keys) + formulas.notes()
        description = f"xlsx, sheet {title!r}, header in line {header_line}"
        yield Table(description, header, rows, header_line, is_typed=True, notes=notes)


@contextmanager
def _readable() -> Iterator[None]:
    """Report any failure as damage. zipfile, each of its decompressors and the XML parser have their own errors."""
    try:
        yield
    except ImportFileError:
        raise
    except Exception as error:
        raise ImportFileError(f"the file is not a readable xlsx workbook ({error}): save it as xlsx or CSV") from error


def _check_archive(archive: zipfile.ZipFile) -> None:
    names = archive.namelist()
    for name, other_format in OTHER_FORMATS.items():
        if name in names:
            raise ImportFileError(f"the file is {other_format}: save it as xlsx or CSV")
    if "_rels/.rels" not in names:
        raise ImportFileError("the file is a zip archive: unpack it first")
    parts = archive.infolist()
    shared = sum(part.file_size for part in parts if not part.filename.startswith(("xl/worksheets/", "xl/media/")))
    if sum(part.file_size for part in parts) > MAX_FILE_BYTES or shared > MAX_SHARED_BYTES:
        raise ImportFileError(
            f"the workbook unpacks to more than {MAX_FILE_BYTES >> 30} GiB, or {MAX_SHARED_BYTES >> 20} MiB of text: "
            "save it as CSV"
        )


def _choose_sheet(book: Workbook, matcher: ColumnMatcher, name: str | None) -> tuple[str, list[Row]]:
    """Return the title of the sheet, and its first rows."""
    if not book.sheets:
        raise ImportFileError("the file has no worksheet: use an xlsx workbook or CSV")
    if name is None:
        titles = [title for title, sheet in book.sheets.items() if sheet.is_visible]
    else:
        titles = [name] if name in book.sheets else [title for title in book.sheets if fold(title) == fold(name)]
    if not titles:
        raise ImportFileError(f"--sheet must be one of {listed(list(book.sheets))}")
    starts = {title: _header_candidates(book, book.sheets[title], matcher.header_line) for title in titles}
    titles = [title for title in titles if matcher.best_score(starts[title])]
    if not titles:
        raise matcher.no_header(cells for rows in starts.values() for _, cells in rows)
    if len(titles) > 1:
        raise ImportFileError(f"the sheets {listed(titles)} all have the key column: choose one with --sheet")
    return titles[0], starts[titles[0]]


def _header_candidates(book: Workbook, sheet: Sheet, header_line: int | None) -> list[Row]:
    rows = book.rows(sheet, [], Formulas(doubts_zeros=False), {})
    start = takewhile(lambda row: row[0] <= (header_line or HEADER_SEARCH_ROWS), rows)
    return [row for row in start if header_line in (None, row[0])]


def _unspool(spool: IO[bytes]) -> Iterator[Row]:
    spool.seek(0)
    while True:
        try:
            yield from pickle.load(spool)
        except EOFError:
            return
