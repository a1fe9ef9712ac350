"""Calls a bulk handler once, without a database."""

from collections.abc import Awaitable, Sequence
from inspect import isawaitable
from typing import Any

from jobrunner.api.fake_context import run_attempt
from jobrunner.errors import ungrouped
from jobrunner.execution.bulk import BulkCall
from jobrunner.model.job import Context, Handler, Job


def call_in_bulk(handler: Handler, jobs: Sequence[Job], ctx: Context) -> Any:
    """Return each job's result, or the exception that failed it. Await that of an async handler."""
    if not jobs or len({job.id for job in jobs}) < len(jobs):
        raise ValueError("a call needs at least one job, and each its own ID: pass a payload, and leave out id=")
    call = BulkCall(jobs, ctx)

    def outcomes() -> list[object]:
        return [ungrouped(call.errors[job.id]) if job.id in call.errors else call.results.get(job.id) for job in jobs]

    async def outcomes_later(pending: Awaitable[object]) -> list[object]:
        await pending
        return outcomes()

    def run() -> object:
        pending = handler(jobs[0], call)
        return outcomes_later(pending) if isawaitable(pending) else outcomes()

    return run_attempt(run, bulk_jobs=len(jobs))
