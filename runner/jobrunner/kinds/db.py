"""The database call that reindex and bulk_import share, to end their run when their kind is paused."""

from typing import Any

import psycopg

from jobrunner.errors import GaveWay
from jobrunner.model.job import Job


def raise_if_released(conn: psycopg.Connection[Any], job: Job) -> None:
    """Raise GaveWay if the open chunk has returned its job to the queue instead of doing any work.

    The chunk functions do that under a pause, so that it stops every worker. The exception rolls the chunk back, and
    the runner yields the job itself. After a commit, the runner would find its lease gone, and report it as lost.
    """
    if conn.execute("select 1 where mdm.lease_state(%s, %s) = 'pending'", (job.id, job.lease_no)).fetchall():
        raise GaveWay
