"""The database call of cleanup_jobs."""

from typing import Any

import psycopg
from psycopg.rows import scalar_row


def cleanup_step(conn: psycopg.Connection[Any]) -> bool:
    """Do one batch of every part of the upkeep; returns whether more is left."""
    [more] = conn.cursor(row_factory=scalar_row).execute("select mdm.cleanup_step()")
    return bool(more)
