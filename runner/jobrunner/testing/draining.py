"""Claims, runs and ends jobs in a test's own transaction."""

from __future__ import annotations

import asyncio
import contextvars
import json
from collections.abc import Awaitable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from inspect import isawaitable
from typing import Any, Final

from jobrunner.client.default import awaited, is_django
from jobrunner.client.testing_queries import CLAIM, CLAIM_MORE, SKIP_DELAYS
from jobrunner.client.transaction import query
from jobrunner.execution.bulk import Search, bulk_of
from jobrunner.execution.transactions import running_loop
from jobrunner.job import Handler, Job
from jobrunner.middleware import original_error
from jobrunner.payload.encoding import dump
from jobrunner.testing.claimed import ClaimedCall, ClaimedJob

MAX_SKIPPED_DELAYS: Final = 200  # in a row; far more than the retries of a job


class Drain:
    """Runs the jobs of some handlers until none is left."""

    def __init__(self, transaction: Any, handlers: Mapping[str, Handler], *, raise_errors: bool, delayed: bool) -> None:
        self._transaction = transaction
        self._handlers = handlers
        self._raise_errors = raise_errors
        self._delayed = delayed
        self._skipped_delays = 0
        self._ran: list[Job] = []
        self.errors: dict[int, BaseException] = {}  # of the jobs whose latest attempt failed

    def run(self) -> Any:
        """Return the jobs that ran. With an asynchronous driver it returns an awaitable."""
        rows = self._claim()
        if isawaitable(rows):
            return self._run_async(rows)
        while rows := rows or self._claim_delayed():
            for ctx in self._contexts(rows + self._claim_rest_of_call(rows[0])):
                with ctx.running() as returned:
                    result = ctx.call(self._handlers[ctx.job.job_kind])
                    if isawaitable(result):
                        result = _wait_for(ctx.attempt.await_handler(result), self._transaction)
                    returned(result)
                with self._ending(ctx):
                    list(ctx.end())
            rows = self._claim()
        return self._ran

    async def _run_async(self, claiming: Awaitable[list[str]]) -> list[Job]:
        while rows := await claiming or await self._claim_delayed_async():
            for ctx in self._contexts(rows + await awaited(self._claim_rest_of_call(rows[0]))):
                with ctx.running() as returned:
                    result = ctx.call(self._handlers[ctx.job.job_kind])
                    await awaited(returned(await ctx.attempt.await_handler(result) if isawaitable(result) else result))
                with self._ending(ctx):
                    for answer in ctx.end():
                        await answer
            claiming = self._claim()
        return self._ran

    def _claim_rest_of_call(self, first: str) -> Any:
        """Claim the jobs that a bulk handler gets together with this one."""
        job = json.loads(first)
        bulk = bulk_of(self._handlers[job["job_kind"]])
        if bulk is None or bulk.size == 1:
            return []
        wanted = {"job_kind": job["job_kind"], "tenant_id": job["tenant_id"], "size": bulk.size - 1}
        return query(self._transaction, CLAIM_MORE, dump(wanted), list)

    def _contexts(self, claimed: list[str]) -> Iterator[ClaimedJob]:
        """Yield a context for each call of the handler. Each must have ended before the next is taken."""
        jobs = {row: json.loads(row) for row in claimed}
        if bulk_of(self._handlers[jobs[claimed[0]]["job_kind"]]) is None:
            yield ClaimedJob(self._transaction, claimed[0], raise_errors=self._raise_errors)
            return
        # No claim can ask for only the jobs without a tenant.
        for tenant_id in dict.fromkeys(job["tenant_id"] for job in jobs.values()):
            rows = [row for row in claimed if jobs[row]["tenant_id"] == tenant_id]
            search = Search(rows, min(jobs[row]["releases"] for row in rows))
            while part := search.take():
                yield ClaimedCall(self._transaction, part, search, raise_errors=self._raise_errors)

    def _claim_delayed(self) -> Any:
        if not self._delayed:
            return []
        self._skip_delays()
        return self._claim()

    async def _claim_delayed_async(self) -> Any:
        if not self._delayed:
            return []
        await self._skip_delays()
        return await self._claim()

    def _skip_delays(self) -> Any:
        def count(job_kinds: list[str]) -> None:
            self._skipped_delays += 1
            if job_kinds and self._skipped_delays > MAX_SKIPPED_DELAYS:
                raise RuntimeError(
                    f"{job_kinds[0]} is still postponing itself after {MAX_SKIPPED_DELAYS} delays: pass delayed=False"
                )

        return query(self._transaction, SKIP_DELAYS, dump(list(self._handlers)), count)

    def _claim(self) -> Any:
        return query(self._transaction, CLAIM, dump(list(self._handlers)), list)

    @contextmanager
    def _ending(self, ctx: ClaimedJob) -> Iterator[None]:
        """Record the attempt. If the handler has broken the shared transaction, its own error is the useful one."""
        try:
            yield
        except Exception as error:
            reported = original_error(ctx.outcome.error or error)
            reported.add_note(
                f"Job {ctx.job.id} ({ctx.job.job_kind}) could not be ended. In a test, its handler must not abort or"
                " roll back the transaction that enqueued it: use a savepoint."
            )
            raise reported from reported.__cause__
        for each in ctx.ended:
            self._ran.append(each.job)
            self.errors.pop(each.job.id, None)
            if each.outcome.error is not None:
                self.errors[each.job.id] = each.outcome.error


def _wait_for(result: Awaitable[Any], transaction: Any) -> Any:
    if is_django(transaction):  # its ORM calls must come back to this thread, which has the test's transaction
        from asgiref.sync import async_to_sync

        return async_to_sync(awaited)(result)
    if running_loop() is None:
        return asyncio.run(awaited(result))
    with ThreadPoolExecutor(1) as thread:  # a coroutine is using a synchronous connection, and blocks its own loop
        return thread.submit(contextvars.copy_context().run, asyncio.run, awaited(result)).result()
