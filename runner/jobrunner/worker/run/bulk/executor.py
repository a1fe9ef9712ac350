"""Runs the jobs of a bulk handler: one call for all of them, and smaller ones if that fails."""

import asyncio
import contextvars
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from time import monotonic
from typing import cast

from jobrunner.db.session import Session
from jobrunner.execution.bulk import Bisection, BulkCall
from jobrunner.execution.outcome import Outcome, Verdict, await_outcome, released, run_handler
from jobrunner.integrations.spans import call_span, tracing
from jobrunner.model.job import Handler
from jobrunner.process.logs import job_event
from jobrunner.worker.finish.completer import Completer
from jobrunner.worker.leases import BulkLease, Lease
from jobrunner.worker.run.bulk.context import BulkJobContext, BulkResult
from jobrunner.worker.runtime import Runtime


class BulkExecutor:
    """The counterpart of `Executor` for a `BulkLease`. All its calls run in one worker, one after another."""

    def __init__(self, runtime: Runtime, completer: Completer) -> None:
        self._handlers = dict(runtime.config.handlers)
        self._kinds = runtime.kinds
        self._leases = runtime.leases
        self._reporter = runtime.reporter
        self._runtime = runtime
        self._completer = completer
        self._tracing = tracing()

    def run(self, lease: BulkLease, session: Session) -> None:
        """Run a plain handler in the calling thread."""
        handler = self._handlers[lease.row.job_kind]
        wait_for = partial(self._runtime.event_loop.wait_for_job, lease)
        bisection = _begin_bisection(lease)
        while context := self._begin(lease, bisection, session):
            call = BulkCall((), context)
            with self._span(lease) as record:
                load = partial(context.load_jobs, call)
                outcome = contextvars.copy_context().run(run_handler, handler, load, call, wait_for)
                record(outcome)
            self._complete(lease, bisection, call, partial(context.end, call, outcome))

    async def run_async(self, lease: BulkLease, session: Session) -> None:
        """Run an async handler in the current task."""
        event_loop = self._runtime.event_loop
        handler = self._handlers[lease.row.job_kind]
        bisection = _begin_bisection(lease)
        while context := self._begin(lease, bisection, session):
            call = BulkCall((), context)
            with self._span(lease) as record:
                outcome = await event_loop.run_job(lease, await_outcome(_call(handler, context, call), call))
                record(outcome)
            if isinstance(outcome.error, asyncio.CancelledError) and event_loop.is_cancelled_by_owner:
                outcome = released("the application cancelled the task", after_seconds=1)
                self._completer.release_unstarted(lease.members, outcome.text)
            end = partial(context.end, call, outcome)
            if context.may_block(call, outcome):
                await event_loop.in_thread(self._complete, lease, bisection, call, end)
            else:
                self._complete(lease, bisection, call, end)

    def _begin(self, lease: BulkLease, bisection: Bisection[Lease], session: Session) -> BulkJobContext | None:
        """Start the next call, if there is one."""
        if lease.cancelled_at:  # the worker may have been replaced
            self._completer.release_unstarted(lease.members, "behind a cancelled call")
        while jobs := bisection.take():
            started = self._leases.start_call(lease, jobs)
            if started:
                settings = self._kinds[lease.row.job_kind]
                self._leases.observer.started(lease, settings.handler_timeout_seconds)
                return BulkJobContext(lease, session, self._runtime, settings.stale_ttl_seconds)
        return None

    def _span(self, lease: BulkLease) -> AbstractContextManager[Callable[[Outcome], None]]:
        return call_span(lease, lease.jobs) if self._tracing else nullcontext(lambda outcome: None)

    def _complete(
        self, lease: BulkLease, bisection: Bisection[Lease], call: BulkCall, end: Callable[[], BulkResult]
    ) -> None:
        """Commit the call, and end its jobs or plan their next call. The timeout applies until the commit is over."""
        self._reporter.meter.ran(lease.row.job_kind, monotonic() - lease.started_at)
        jobs = lease.jobs
        result = end()
        self._leases.stop_call(lease)
        ended = result.own
        if result.failure is not None:
            ended += self._after_failure(bisection, result, result.failure, len(jobs))
        elif result.must_repeat:
            bisection.repeat(list(result.others))
        elif result.is_committed:
            bisection.succeeded()
            done = self._leases.end_all(result.others)
            self._reporter.note_done([job.row for job in done])
            self._leases.forget(done)
        elif result.others:
            bisection.succeeded()
            ended += result.others.items()
        self._end(call, ended)
        self._leases.unstart(jobs)

    def _after_failure(
        self, bisection: Bisection[Lease], result: BulkResult, failure: Outcome, called: int
    ) -> list[tuple[Lease, Outcome]]:
        jobs = list(result.others)
        if not result.may_split:
            return [(job, failure) for job in jobs]
        ended = bisection.failed(jobs, failure, called=called)
        if jobs and not ended:
            job_event(logging.INFO, "call_split", jobs[0].row, jobs=called, error=failure.text)
        return ended

    def _end(self, call: BulkCall, ended: Sequence[tuple[Lease, Outcome]]) -> None:
        """Hand outcomes to the completer. A revoked job is reported by the thread that revoked it."""
        ours = set(self._leases.end_all([job for job, _ in ended]))
        for job, outcome in ended:
            if job in ours:
                if outcome.verdict is not Verdict.DONE:
                    outcome = call.with_secrets(outcome.in_attempt(job.row.attempts, job.row.max_attempts))
                self._completer.end(job, outcome)


def _begin_bisection(lease: BulkLease) -> Bisection[Lease]:
    """Keep the jobs that wait for a later call from being released: another runner would only begin again."""
    for job in lease.members:
        job.in_bisection = True
    return Bisection(lease.members, min(job.row.releases for job in lease.members))


async def _call(handler: Handler, context: BulkJobContext, call: BulkCall) -> object:
    return await cast("Awaitable[object]", handler(await context.load_jobs_async(call), call))
