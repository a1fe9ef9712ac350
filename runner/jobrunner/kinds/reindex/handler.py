"""The job kind reindex: rebuilds the search vectors of a tenant and type, chunk by chunk."""

from time import monotonic, sleep
from typing import Final

from jobrunner.errors import Snooze
from jobrunner.kinds.chunk_sizes import first_size, give_way
from jobrunner.kinds.db import raise_if_released
from jobrunner.kinds.errors import no_retry_for_bad_input
from jobrunner.kinds.reindex.db import ReindexChunk, reindex_chunk
from jobrunner.model.job import Context, Job

# A chunk locks its rows until its commit, so this is how long a writer may wait.
CHUNK_SECONDS: Final = 0.15
FIRST_ROWS: Final = 16  # few, because each row may have long text; chunks of cheap rows soon grow
# A transaction that holds a row usually ends soon. If it does not, the worker takes another job.
POLL_SECONDS: Final = 0.05
MAX_WAIT_SECONDS: Final = 2.0
SNOOZE_SECONDS: Final = 15.0


def reindex(job: Job, ctx: Context) -> None:
    """Rebuild the search vectors in chunks. After a crash or an error, the next run continues behind the last chunk.

    The last chunk finishes the job. Raises PermanentError for a bad payload, and Snooze when another transaction
    holds a row for too long.
    """
    size = first_size(job, FIRST_ROWS, CHUNK_SECONDS)
    stuck_since: float | None = None
    ctx.give_way()  # the first call only tells the runner, which can then ask during the first chunk
    while True:
        ctx.raise_if_cancelled()
        began = monotonic()
        done = _chunk(job, ctx, size.rows)
        if done.is_last:
            ctx.logger.info("reindex_done")
            return
        ended = monotonic()
        if done.blocked_by is None:
            size.adjust(ended - began - done.wait_seconds)
            stuck_since = None
        else:
            stuck_since = ended if stuck_since is None or done.rows_rebuilt else stuck_since
            wait(ended - stuck_since, done.blocked_by)
        if done.blocked_by is None or done.rows_rebuilt:
            give_way(job, ctx, size)


def wait(stuck_seconds: float, blocked_by: str) -> None:
    """Wait a moment for the transaction that holds a row; raise Snooze when it has held it for too long."""
    if stuck_seconds > MAX_WAIT_SECONDS:
        raise Snooze(SNOOZE_SECONDS, f"reindex waits for {blocked_by}")
    sleep(POLL_SECONDS)


def _chunk(job: Job, ctx: Context, rows: int) -> ReindexChunk:
    """Run one chunk; the last one finishes the job."""
    with no_retry_for_bad_input(), ctx.chunk() as chunk:
        done = reindex_chunk(chunk.connection, job, rows)
        if done.is_last:
            chunk.finish()
        elif not done.rows_rebuilt:
            raise_if_released(chunk.connection, job)
        return done
