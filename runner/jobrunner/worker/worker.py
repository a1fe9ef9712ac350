"""A worker: a thread that runs handlers, one job after the other, with a connection that opens when one is needed."""

from __future__ import annotations

from functools import partial
from time import monotonic

from jobrunner.db.backoff import Database
from jobrunner.db.queries.process import Kinds
from jobrunner.handler.outcome import failed, run_handler
from jobrunner.integrations.spans import in_span, tracing
from jobrunner.worker.completer import Completer
from jobrunner.worker.context import JobContext
from jobrunner.worker.event_loop import EventLoop
from jobrunner.worker.leases import Lease, Leases
from jobrunner.worker.plan import Plan
from jobrunner.worker.reporter import Tally, note_left
from jobrunner.worker.service import Service


class Worker(Service):
    """One of the threads that run handlers."""

    def __init__(
        self, plan: Plan, kinds: Kinds, leases: Leases, completer: Completer, tally: Tally, database: Database,
        event_loop: EventLoop, number: int,
    ) -> None:  # fmt: skip
        super().__init__(f"worker-{number}", plan, database)
        self.lease: Lease | None = None  # what it runs
        self._tracing = tracing()
        self._plan, self._kinds, self._leases, self._completer = plan, kinds, leases, completer
        self._tally, self._event_loop = tally, event_loop

    @property
    def stuck_seconds(self) -> float:
        """For how long the handler has gone on after its job was taken away; 0 = it has not."""
        lease = self.lease
        return monotonic() - lease.cancelled_at if lease is not None and lease.cancelled_at else 0.0

    def wake(self) -> None:
        self._leases.wake()

    def run(self) -> None:
        """Run one job after the other until told to leave; an error of the database concerns its job alone."""
        try:
            while not self.over.is_set():
                self.lease = self._leases.take(self.session)
                if self.lease is not None:
                    self._run(self.lease)
                    self.lease = None
        finally:
            self.session.close()
            if self.lease is not None:
                self._bury(self.lease)

    def _bury(self, lease: Lease) -> None:
        """End the job that this thread dies with, by a fault of the runner."""
        if self._leases.revoke(lease):
            self._completer.end(lease, failed("WorkerDied: a fault of the runner ended the thread; see its log"))
        else:  # it was ending the job: nobody knows whether the commit went through
            note_left([lease.row])
            self._leases.forget([lease])

    def _run(self, lease: Lease) -> None:
        """Run a handler; commit the end of its job with what it wrote, or leave the end to the completer."""
        kind = lease.row.job_kind
        context = JobContext(lease, self, self._kinds[kind].stale_ttl_seconds)
        wait_for = partial(self._event_loop.run, lease)
        run = partial(run_handler, self._plan.handlers[kind], context.job, context, wait_for)
        outcome = in_span(lease.row, run) if self._tracing else run()
        context.returned = True
        self._tally.meter.ran(kind, monotonic() - lease.started_at)
        if not self._leases.end(lease):
            context.abandon()  # the job was taken away meanwhile
            return
        if (untold := context.settle(outcome)) is not None:
            self._completer.end(lease, untold)
        else:
            self._tally.note_done([lease.row])
            self._leases.forget([lease])
