"""The database calls of virus_scan. They raise SQLSTATE MJ001 when the lease is lost, MJ005 for a bad payload."""

from typing import Any, NamedTuple

import psycopg
from psycopg.rows import args_row, scalar_row

from jobrunner.model.job import Job


class Attachment(NamedTuple):
    """The place and the length of the content."""

    storage_key: str
    size_bytes: int | None  # a platform's table may allow NULL


def attachment_to_scan(conn: psycopg.Connection[Any], job: Job) -> Attachment | None:
    """Return the attachment of the job; None when it was deleted."""
    cursor = conn.cursor(row_factory=args_row(Attachment)).execute(
        "select storage_key, size_bytes from mdm.attachment_to_scan(%s, %s)", (job.id, job.lease_no)
    )
    return cursor.fetchone()


def record_scan(conn: psycopg.Connection[Any], job: Job, attachment: Attachment, found: str | None) -> bool:
    """Write the scanner's verdict; False when the attachment has other content by now."""
    [written] = conn.cursor(row_factory=scalar_row).execute(
        "select mdm.record_scan(%s, %s, %s, %s, %s)", (job.id, job.lease_no, *attachment, found)
    )
    return bool(written)


def fail_scan(conn: psycopg.Connection[Any], job: Job, attachment: Attachment, error: str, *, retryable: bool) -> None:
    """Write why the content could not be scanned."""
    conn.execute("select mdm.fail_scan(%s, %s, %s, %s, %s, %s)", (job.id, job.lease_no, *attachment, error, retryable))
