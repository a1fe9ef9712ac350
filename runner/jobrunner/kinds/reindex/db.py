"""The database call of reindex. It raises SQLSTATE MJ001 when the lease is lost, MJ005 for a bad payload."""

from typing import Any, NamedTuple

import psycopg
from psycopg.rows import args_row

from jobrunner.model.job import Job


class ReindexChunk(NamedTuple):
    """What a chunk did; `blocked_by` names the transaction that holds the next row, if there is one."""

    rows_rebuilt: int
    rows_changed: int
    is_last: bool
    blocked_by: str | None
    wait_seconds: float  # for its turn among the reindexes, as the server has measured it


def reindex_chunk(conn: psycopg.Connection[Any], job: Job, limit: int) -> ReindexChunk:
    """Rebuild the next `limit` rows."""
    [chunk] = conn.cursor(row_factory=args_row(ReindexChunk)).execute(
        """select rows_rebuilt, rows_changed, is_last, blocked_by,
             coalesce(nullif(current_setting('mdm.reindex_wait_seconds', true), '')::float8, 0)
           from mdm.reindex_chunk(%s, %s, %s)""",
        (job.id, job.lease_no, limit),
    )
    return chunk
