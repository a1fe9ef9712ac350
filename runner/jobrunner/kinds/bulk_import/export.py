"""Exports the rejected rows of an import to a file that is either complete or untouched."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import IO, Any, Final
from uuid import uuid4

import psycopg

from jobrunner.kinds.bulk_import import db
from jobrunner.kinds.bulk_import.files import Source
from jobrunner.kinds.bulk_import.options import ImportFileError
from jobrunner.kinds.bulk_import.rejects import FileLayout, layout_of_rows, write_rejects

ENCODING: Final = "utf-8-sig"  # the byte order mark makes Excel read it as UTF-8


def check_destination(path: Path, source: Source | None = None) -> None:
    """Raise ImportFileError unless the rejects of `source` can be written there. Changes nothing."""
    if source is not None and _is_same_file(path, source):
        raise ImportFileError("--rejects would overwrite the file being imported: choose another name")
    if path.suffix.lower() in (".xlsx", ".xls"):
        raise ImportFileError("rejects are written as CSV: choose a name that ends in .csv")
    if path.is_dir():
        raise ImportFileError(f"the rejects file {path} is a folder: add a file name")
    needed = [path] if path.exists() else []
    if not _is_stream(path):
        needed.append(path.resolve().parent)
    for one in needed:
        if not os.access(one, os.W_OK):
            raise ImportFileError(f"the rejects file cannot be written: {one} is missing or read-only")


def export_rejects(connection: psycopg.Connection[Any], found: db.Import, path: Path) -> int:
    """Write the rejects file of an import, and return its number of rows. Raises ImportFileError if that fails."""
    if found.status == "done" and found.rows_rejected and not db.has_rejected_rows(connection, found.import_id):
        raise ImportFileError(
            f"the rows of import {found.import_id} have been deleted, probably by their retention:"
            " use --dry-run --rejects on the original file"
        )
    if found.source is not None:
        layout = FileLayout(**found.source)
    else:
        entity_type = db.find_type(connection, found.entity_type)
        with closing(db.rejected_rows(connection, found.import_id)) as rows:
            layout = layout_of_rows(entity_type[1] if entity_type else (), rows)
    try:
        with _replacing(path) as out, closing(db.rejected_rows(connection, found.import_id)) as rows:
            return write_rejects(out, rows, layout, merge=found.is_merge, exact_keys=found.exact_keys)
    except OSError as error:
        raise ImportFileError(f"the rejects file cannot be written: {error}") from None


def _is_same_file(path: Path, source: Source) -> bool:
    try:
        return os.path.samestat(
            path.stat(), os.stat(source if isinstance(source, str | os.PathLike) else source.fileno())
        )
    except (OSError, AttributeError):  # a new file, or a stream without a descriptor
        return False


def _is_stream(path: Path) -> bool:
    """Pipes and names such as /dev/stdout cannot be replaced."""
    return (path.exists() and not path.is_file()) or path.parent in (Path("/dev"), Path("/dev/fd"))


@contextmanager
def _replacing(path: Path) -> Iterator[IO[str]]:
    if _is_stream(path):
        with path.open("w", encoding=ENCODING, newline="") as stream:
            yield stream
        return
    target = path.resolve()
    draft = target.with_name(f".{uuid4().hex}.part")
    try:
        with draft.open("x", encoding=ENCODING, newline="") as out:
            if target.exists():
                shutil.copymode(target, draft)
            yield out
        draft.replace(target)
    finally:
        draft.unlink(missing_ok=True)
