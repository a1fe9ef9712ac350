"""The subcommand import."""

from __future__ import annotations

import os
import sys
import warnings
from collections.abc import Generator
from contextlib import ExitStack, closing
from dataclasses import asdict
from pathlib import Path
from time import monotonic, sleep
from typing import IO, Annotated, Any, Final

import psycopg
import typer

from jobrunner.cli.common import AsJson, Dsn, open_session
from jobrunner.cli.output import cell, say
from jobrunner.errors import JobrunnerError, UsageError
from jobrunner.kinds.bulk_import import ReadOptions, StagedImport
from jobrunner.kinds.bulk_import.db import import_progress, import_rejects
from jobrunner.kinds.bulk_import.rejects import RejectsWriter
from jobrunner.kinds.bulk_import.staging import Upload, open_upload

POLL_SECONDS: Final = 0.2
PROGRESS_SECONDS: Final = 2.0
SHOWN_REJECTS: Final = 10


def import_command(
    file: Annotated[Path, typer.Argument(help="A CSV, TSV, xlsx or JSON Lines file; - reads stdin.")],
    tenant: Annotated[str, typer.Option(help="Name or id of the tenant.")],
    entity_type: Annotated[str, typer.Option("--type", metavar="KEY", help="Key of the entity type.")],
    key: Annotated[str, typer.Option(metavar="COLUMN", help="The column that identifies an entity.")],
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Check every row, and store nothing.")] = False,
    wait: Annotated[bool, typer.Option("--wait", help="Wait for a runner, and show progress and a summary.")] = False,
    rejects: Annotated[Path | None, typer.Option(help="Write rejected rows to this CSV file. Implies --wait.")] = None,
    decimal: Annotated[str | None, typer.Option(metavar="point|comma", help="The decimal mark.")] = None,
    dates: Annotated[str | None, typer.Option(metavar="dmy|mdy|ymd", help="The order of day, month and year.")] = None,
    years_from: Annotated[
        int | None, typer.Option(metavar="YEAR", help="The earliest year that two digits mean.")
    ] = None,
    encoding: Annotated[str | None, typer.Option(help="The encoding, such as cp1250. Default: detected.")] = None,
    delimiter: Annotated[str | None, typer.Option(help="One character, or tab. Default: detected.")] = None,
    sheet: Annotated[str | None, typer.Option(help="The worksheet. Default: the one with the key column.")] = None,
    rename: Annotated[
        list[str] | None, typer.Option(metavar="COLUMN=ATTRIBUTE", help="Store a column in this attribute. Repeatable.")
    ] = None,
    ignore: Annotated[list[str] | None, typer.Option(metavar="COLUMN", help="Skip a column. Repeatable.")] = None,
    ignore_unknown: Annotated[
        bool, typer.Option("--ignore-unknown", help="Skip columns that match no attribute.")
    ] = False,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Import a file as entities. With --wait or --dry-run, exit with code 1 if rows are rejected."""
    options = ReadOptions(
        encoding=encoding,
        delimiter="\t" if delimiter in ("tab", r"\t") else delimiter,
        sheet=sheet,
        decimal=decimal,
        dates=dates,
        years_from=years_from,
        rename=dict(map(_renaming, rename or [])),
        ignore=ignore or (),
        ignore_unknown=ignore_unknown,
    )
    warnings.filterwarnings("ignore", module="openpyxl")  # about styles and extensions that it would not save
    with ExitStack() as stack:
        connection = stack.enter_context(open_session(dsn, "mdm_producer and mdm_platform")).connection()
        source = sys.stdin.buffer if str(file) == "-" else file
        try:
            upload = stack.enter_context(open_upload(connection, source, tenant, entity_type, key, options))
        except psycopg.errors.UndefinedFunction:
            raise UsageError("the built-in kinds are not installed: run `jobrunner migrate` without --engine") from None
        out = stack.enter_context(_create(rejects, source)) if rejects else None
        typer.echo(f"read {upload.reader.rows:,} rows ({upload.reader.table.format})", err=True)
        if dry_run:
            with upload.dry_run() as rejected:
                _report(upload, None, rejected, out, as_json=as_json)
            return
        staged = upload.submit()
        enqueued = f"import {staged.import_id} is enqueued as job {staged.job_id}"
        if wait or rejects:
            typer.echo(enqueued, err=True)
            _wait(connection, staged)
            _report(upload, staged, import_rejects(connection, staged.import_id), out, as_json=as_json)
        else:
            say(enqueued, asdict(staged), as_json=as_json)


def _renaming(text: str) -> tuple[str, str]:
    column, separator, attribute = text.rpartition("=")
    if not separator:
        raise UsageError(f"--rename must be COLUMN=ATTRIBUTE, got {text!r}")
    return column, attribute


def _is_same_file(path: Path, source: Path | IO[bytes]) -> bool:
    try:
        return os.path.samestat(path.stat(), source.stat() if isinstance(source, Path) else os.fstat(source.fileno()))
    except OSError:  # a new file, or a stream without a descriptor
        return False


def _create(rejects: Path, source: Path | IO[bytes]) -> IO[str]:
    """Open the rejects file before anything is stored. The byte order mark makes Excel read it as UTF-8."""
    if _is_same_file(rejects, source):
        raise UsageError("--rejects would overwrite the file being imported: choose another name")
    if rejects.suffix.lower() in (".xlsx", ".xls"):
        raise UsageError("--rejects writes CSV: choose a name that ends in .csv")
    try:
        return rejects.open("w", encoding="utf-8-sig", newline="")
    except OSError as error:
        raise UsageError(f"--rejects cannot be written: {error}") from None


def _wait(connection: psycopg.Connection[Any], staged: StagedImport) -> None:
    """Print the progress until the import is done. Raises JobrunnerError if it fails."""
    shown = ""
    next_at = monotonic() + PROGRESS_SECONDS
    while True:
        progress = import_progress(connection, staged.import_id)
        if progress is None:
            raise JobrunnerError(f"import {staged.import_id} was deleted")
        if progress.status == "done":
            return
        if progress.status == "failed":
            raise JobrunnerError(
                f"the import failed after {progress.rows_imported:,} rows: {progress.error}: "
                f"see `jobrunner explain {staged.job_id}`"
            )
        line = f"{progress.rows_imported + progress.rows_rejected:,} of {staged.rows:,} rows"
        if progress.status == "pending":
            line = "waiting for the import to start; it needs a runner such as `jobrunner --kinds bulk_import`"
        if line != shown and monotonic() >= next_at:
            typer.echo(line, err=True)
            shown = line
            next_at = monotonic() + PROGRESS_SECONDS
        sleep(POLL_SECONDS)


def _report(
    upload: Upload,
    staged: StagedImport | None,
    rejected: Generator[tuple[int, str], None, None],
    out: IO[str] | None,
    *,
    as_json: bool,
) -> None:
    """Write the rejects and print the summary; exit with code 1 if there are any. A dry run has no `staged`."""
    writer = RejectsWriter(upload.reader.table, out) if out else None
    errors = []
    count = 0
    with closing(rejected):  # an open stream blocks the connection
        for count, (line, reason) in enumerate(rejected, 1):
            if count <= SHOWN_REJECTS:
                errors.append({"line": line, "error": reason})
            if writer:
                writer.add(line, reason)
    rows = upload.reader.rows
    lines = [f"line {one['line']}: {cell(one['error'], None)}" for one in errors]
    if count > SHOWN_REJECTS:
        lines.append(f"and {count - SHOWN_REJECTS:,} more" + ("" if out else "; --rejects FILE lists them all"))
    lines.append(f"{rows - count:,} {'imported' if staged else 'would be imported'}, {count:,} rejected")
    summary = {"dry_run": staged is None, "rows": rows, "imported": rows - count, "rejected": count, "errors": errors}
    say("\n".join(lines), (asdict(staged) if staged else {}) | summary, as_json=as_json)
    if count:
        raise typer.Exit(1)
