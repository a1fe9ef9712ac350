"""Runs the jobs of a bulk handler: one call for all of them, and smaller ones if that fails."""

from __future__ import annotations

import asyncio
import contextvars
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from time import monotonic
from typing import cast

from jobrunner.db.queries.process import Kinds
from jobrunner.db.session import Session
from jobrunner.execution.bulk import BulkCall, Search
from jobrunner.execution.outcome import Outcome, Verdict, await_outcome, released, run_handler
from jobrunner.integrations.spans import call_span, tracing
from jobrunner.job import Handler
from jobrunner.logs import job_event
from jobrunner.worker.commit.completer import Completer
from jobrunner.worker.config import RunnerConfig
from jobrunner.worker.leases import CallLease, Lease, Leases
from jobrunner.worker.reporter import Reporter
from jobrunner.worker.run.bulk_context import CallContext, Ending
from jobrunner.worker.runtime import Runtime


class BulkExecutor:
    """The counterpart of `Executor` for a `CallLease`. All its calls run in one worker, one after another."""

    def __init__(
        self,
        config: RunnerConfig,
        kinds: Kinds,
        leases: Leases,
        completer: Completer,
        reporter: Reporter,
        runtime: Runtime,
    ) -> None:
        self._handlers = dict(config.handlers)
        self._kinds = kinds
        self._leases = leases
        self._completer = completer
        self._reporter = reporter
        self._runtime = runtime
        self._tracing = tracing()

    def run(self, lease: CallLease, session: Session) -> None:
        """Run a plain handler in the calling thread."""
        handler = self._handlers[lease.row.job_kind]
        wait_for = partial(self._runtime.event_loop.wait_for_job, lease)
        search = _begin_search(lease)
        while context := self._begin(lease, search, session):
            call = BulkCall((), context)
            with self._span(lease) as record:
                load = partial(context.load_jobs, call)
                outcome = contextvars.copy_context().run(run_handler, handler, load, call, wait_for)
                record(outcome)
            self._complete(lease, search, partial(context.end, call, outcome))

    async def run_async(self, lease: CallLease, session: Session) -> None:
        """Run an async handler in the current task."""
        event_loop = self._runtime.event_loop
        handler = self._handlers[lease.row.job_kind]
        search = _begin_search(lease)
        while context := self._begin(lease, search, session):
            call = BulkCall((), context)
            with self._span(lease) as record:
                outcome = await event_loop.run_job(lease, await_outcome(_call(handler, context, call), call))
                record(outcome)
            if isinstance(outcome.error, asyncio.CancelledError) and event_loop.is_cancelled_by_owner:
                outcome = released("the application cancelled the task", after_seconds=1)
                self._completer.release_unstarted(lease.members, outcome.text)
            end = partial(context.end, call, outcome)
            if context.may_block:
                await event_loop.in_thread(self._complete, lease, search, end)
            else:
                self._complete(lease, search, end)

    def _begin(self, lease: CallLease, search: Search[Lease], session: Session) -> CallContext | None:
        """Start the next call, if there is one."""
        if lease.cancelled_at:  # the worker may have been replaced
            self._completer.release_unstarted(lease.members, "behind a cancelled call")
        while jobs := search.take():
            started = self._leases.start_call(lease, jobs)
            if started:
                settings = self._kinds[lease.row.job_kind]
                self._leases.observer.started(lease, settings.handler_timeout_seconds)
                return CallContext(lease, session, self._runtime, settings.stale_ttl_seconds)
        return None

    def _span(self, lease: CallLease) -> AbstractContextManager[Callable[[Outcome], None]]:
        return call_span([job.row for job in lease.jobs]) if self._tracing else nullcontext(lambda outcome: None)

    def _complete(self, lease: CallLease, search: Search[Lease], end: Callable[[], Ending]) -> None:
        """Commit the call, and end its jobs or plan their next call. The timeout applies until the commit is over."""
        self._reporter.meter.ran(lease.row.job_kind, monotonic() - lease.started_at)
        jobs = lease.jobs
        ending = end()
        self._leases.stop_call(lease)
        ended = ending.own
        if ending.failure is not None:
            ended += self._after_failure(search, ending, ending.failure, len(jobs))
        elif ending.must_repeat:
            search.repeat(list(ending.others))
        elif ending.is_committed:
            search.succeeded()
            done = self._leases.end_all(ending.others)
            self._reporter.note_done([job.row for job in done])
            self._leases.forget(done)
        elif ending.others:
            search.succeeded()
            ended += ending.others.items()
        self._end(ended)
        self._leases.unstart(jobs)

    def _after_failure(
        self, search: Search[Lease], ending: Ending, failure: Outcome, called: int
    ) -> list[tuple[Lease, Outcome]]:
        jobs = list(ending.others)
        if not ending.may_split:
            return [(job, failure) for job in jobs]
        ended = search.failed(jobs, failure, called=called)
        if jobs and not ended:
            job_event(logging.INFO, "call_split", jobs[0].row, jobs=called, error=failure.text)
        return ended

    def _end(self, ended: Sequence[tuple[Lease, Outcome]]) -> None:
        """Hand outcomes to the completer. A revoked job is reported by the thread that revoked it."""
        ours = set(self._leases.end_all([job for job, _ in ended]))
        for job, outcome in ended:
            if job in ours:
                is_failed = outcome.verdict is Verdict.FAILED
                row = job.row
                self._completer.end(job, outcome.in_attempt(row.attempts, row.max_attempts) if is_failed else outcome)


def _begin_search(lease: CallLease) -> Search[Lease]:
    for job in lease.members:
        job.dispatched = False  # it now waits for its own call, and another runner would only begin the search again
    return Search(lease.members, min(job.row.releases for job in lease.members))


async def _call(handler: Handler, context: CallContext, call: BulkCall) -> object:
    return await cast("Awaitable[object]", handler(await context.load_jobs_async(call), call))
