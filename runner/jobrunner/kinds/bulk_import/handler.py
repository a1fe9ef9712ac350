"""The job kind bulk_import: stores the rows of an upload as entities, chunk by chunk."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from threading import Semaphore
from time import monotonic
from typing import Final

import psycopg

from jobrunner.errors import PermanentError, Snooze
from jobrunner.kinds.bulk_import.db import ImportChunk, fail_import, import_blocker, import_chunk
from jobrunner.kinds.chunk_sizes import first_size, give_way
from jobrunner.kinds.db import raise_if_released
from jobrunner.kinds.errors import message_of, no_retry_for_bad_input
from jobrunner.model.job import Context, Job

# A chunk locks its entities until its commit, so this is how long a writer may wait.
CHUNK_SECONDS: Final = 0.5
FIRST_ROWS: Final = 125  # few, because the cost of a row is not known yet, and a job cannot give way within a chunk
# Each chunk waits a moment for a locked entity. After this many that store nothing, the worker takes another job.
MAX_WAITS: Final = 3
SNOOZE_SECONDS: Final = 5.0
# Classes of SQLSTATE that say nothing about a row: connection, transaction, login, rights and names, resources, locks,
# an operator's intervention, the system, other servers, a lost lease. Whatever else the database or a trigger of the
# platform answers, refuses a row.
NOT_OF_A_ROW: Final = ("08", "25", "28", "2D", "40", "42", "53", "55", "57", "58", "HV", "MJ", "XX")

# An import's first statement matches the keys of its whole upload, and cannot give way. So a process runs few at once.
_first_statements: Final = Semaphore(2)


class BadRow(Exception):
    """The database refuses a row of the chunk."""


def bulk_import(job: Job, ctx: Context) -> None:
    """Import an upload in chunks. After a crash or an error, the next run continues behind the last chunk.

    The last chunk finishes the job. A bad row is rejected and does not fail the job. Raises PermanentError for a
    bad payload or an unknown data type, and Snooze while an earlier import must finish first, or when another
    transaction holds an entity for too long.
    """
    has_import = False
    try:
        with no_retry_for_bad_input():
            _wait_for_turn(job, ctx)
            has_import = True
            _import(job, ctx)
    except PermanentError as error:
        if has_import:
            _give_up(job, ctx, str(error))
        raise
    except psycopg.Error as error:
        if job.attempts >= job.max_attempts:
            _give_up(job, ctx, message_of(error))
        raise


def _wait_for_turn(job: Job, ctx: Context) -> None:
    with ctx.chunk() as chunk:
        blocker = import_blocker(chunk.connection, job)
    if blocker is not None:
        raise Snooze(blocker.retry_after.total_seconds(), f"waiting for the earlier import {blocker.import_id}")


def _import(job: Job, ctx: Context) -> None:
    """Import chunk after chunk. Smaller chunks isolate a row that the database refuses, until it is alone."""
    size = first_size(job, FIRST_ROWS, CHUNK_SECONDS)
    has_started = size.is_resumed
    waits = 0
    ctx.give_way()  # the first call only tells the runner, which can then ask during the first chunk
    while True:
        ctx.raise_if_cancelled()
        try:
            with nullcontext() if has_started else _first_statement(ctx):
                has_started = True
                began = monotonic()
                done = _chunk(job, ctx, size.rows)
        except BadRow as error:
            if size.rows > 1:
                size.rows = max(1, size.rows // 8)
                continue
            began = monotonic()
            done = _chunk(job, ctx, 1, reject=str(error))
        if done.is_last:
            ctx.logger.info("import_done")
            return
        has_rows = bool(done.rows_imported or done.rows_rejected)
        # A chunk that has met a lock stores nothing, or is cut short. Its time says nothing about its size.
        if has_rows and done.locked_row is None:
            size.adjust(monotonic() - began)
        if has_rows or done.locked_row is None:
            waits = 0
            give_way(job, ctx, size)
            continue
        waits += 1
        if waits >= MAX_WAITS:
            raise Snooze(SNOOZE_SECONDS, f"waiting for a transaction that holds the entity of row {done.locked_row}")


@contextmanager
def _first_statement(ctx: Context) -> Iterator[None]:
    """Wait until few other imports are starting, and give way meanwhile."""
    while not _first_statements.acquire(timeout=0.1):
        ctx.raise_if_cancelled()
        ctx.give_way()
    try:
        yield
    finally:
        _first_statements.release()


def _chunk(job: Job, ctx: Context, rows: int, reject: str | None = None) -> ImportChunk:
    """Import one chunk; the last one finishes the job."""
    try:
        with ctx.chunk() as chunk:
            done = import_chunk(chunk.connection, job, rows, reject)
            if done.is_last:
                chunk.finish()
            elif not (done.rows_imported or done.rows_rejected):
                raise_if_released(chunk.connection, job)
            return done
    except psycopg.Error as error:
        if error.sqlstate is not None and error.sqlstate[:2] not in NOT_OF_A_ROW:
            raise BadRow(message_of(error)) from error
        raise


def _give_up(job: Job, ctx: Context, reason: str) -> None:
    """Mark the upload as failed: there will be no further attempt."""
    with ctx.chunk() as chunk:
        fail_import(chunk.connection, job, reason)
