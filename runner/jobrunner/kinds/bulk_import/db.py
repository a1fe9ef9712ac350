"""The database calls for staging an upload, and for its job."""

from __future__ import annotations

from collections.abc import Generator, Iterable
from typing import Any, NamedTuple, cast
from uuid import UUID

import psycopg
from psycopg.rows import args_row, tuple_row

from jobrunner.job import Job


class ImportChunk(NamedTuple):
    """What a chunk did."""

    rows_imported: int
    rows_rejected: int
    is_last: bool


def import_chunk(conn: psycopg.Connection[Any], job: Job, limit: int, reject: str | None) -> ImportChunk:
    """Check and store the next `limit` rows of the upload. `reject` says why the next row cannot be stored."""
    [chunk] = conn.cursor(row_factory=args_row(ImportChunk)).execute(
        "select rows_imported, rows_rejected, is_last from mdm.import_chunk(%s, %s, %s, %s)",
        (job.id, job.lease_no, limit, reject),
    )
    return chunk


def fail_import(conn: psycopg.Connection[Any], job: Job, error: str) -> None:
    """Mark the upload as failed."""
    conn.execute("select mdm.fail_import(%s, %s, %s)", (job.id, job.lease_no, error))


class Attribute(NamedTuple):
    """An attribute of an entity type."""

    key: str
    name: str | None
    data_type: str
    required: bool


class Progress(NamedTuple):
    """How far an import is."""

    status: str
    rows_imported: int
    rows_rejected: int
    error: str | None


def find_tenant(conn: psycopg.Connection[Any], tenant: str) -> UUID:
    """Return the id of the tenant with this name or id; raises SQLSTATE MJ005."""
    [(tenant_id,)] = conn.cursor(row_factory=tuple_row).execute("select mdm.find_tenant(%s)", (tenant,))
    return cast(UUID, tenant_id)


def find_type(conn: psycopg.Connection[Any], type_key: str) -> tuple[UUID, list[Attribute]] | None:
    """Return the id and the attributes of an entity type."""
    query = "select entity_type_id, attribute_key, name, data_type, required from mdm.import_attributes(%s)"
    rows = conn.cursor(row_factory=tuple_row).execute(query, (type_key,)).fetchall()
    return (rows[0][0], [Attribute(*row[1:]) for row in rows if row[1] is not None]) if rows else None


def stage_rows(
    conn: psycopg.Connection[Any],
    tenant_id: UUID,
    type_id: UUID,
    name: str,
    rows: Iterable[tuple[int, str | None, str]],
) -> UUID:
    """Create an import and copy its rows."""
    cursor = conn.cursor(row_factory=tuple_row)
    [(import_id,)] = cursor.execute("select mdm.create_import(%s, %s, %s)", (tenant_id, type_id, name))
    prefix = (str(import_id),)
    with cursor.copy("copy mdm.aa_import_row (import_id, row_no, entity_key, attributes) from stdin") as copy:
        for row in rows:
            copy.write_row(prefix + row)
    return cast(UUID, import_id)


def submit_import(conn: psycopg.Connection[Any], import_id: UUID) -> int:
    """Complete an upload and return the id of its job."""
    [(job_id,)] = conn.cursor(row_factory=tuple_row).execute("select mdm.submit_import(%s)", (import_id,))
    return int(job_id)


def import_progress(conn: psycopg.Connection[Any], import_id: UUID) -> Progress | None:
    """Return the progress of an import, or None if it was deleted."""
    query = "select status, rows_imported, rows_rejected, error from mdm.import_progress(%s)"
    return conn.cursor(row_factory=args_row(Progress)).execute(query, (import_id,)).fetchone()


def check_import(conn: psycopg.Connection[Any], import_id: UUID) -> Generator[tuple[int, str], None, None]:
    """Stream the line and reason of each row that the job would reject."""
    yield from conn.cursor(row_factory=tuple_row).stream("select row_no, error from mdm.check_import(%s)", (import_id,))


def import_rejects(conn: psycopg.Connection[Any], import_id: UUID) -> Generator[tuple[int, str], None, None]:
    """Stream the line and reason of each row that the job rejected."""
    query = "select row_no, error from mdm.import_rejects(%s)"
    yield from conn.cursor(row_factory=tuple_row).stream(query, (import_id,))
