"""The context behind one call of a bulk handler: one transaction for its writes and the completion of all its jobs."""

from __future__ import annotations

import logging
from dataclasses import dataclass
from functools import partial
from typing import Final

import psycopg
from psycopg.pq import TransactionStatus

from jobrunner.db.queries.worker import extend_jobs, finish_jobs_atomically, save_steps
from jobrunner.db.session import Session
from jobrunner.errors import Cancelled, LeaseLost, PermanentError
from jobrunner.execution.bulk import BulkCall
from jobrunner.execution.outcome import DONE, Outcome, Verdict, released
from jobrunner.execution.writes import write_failed
from jobrunner.job import Job
from jobrunner.logs import job_event
from jobrunner.worker.commit.completer import Batch, steps_of
from jobrunner.worker.leases import CallLease, Lease, keys
from jobrunner.worker.run.context import JobContext
from jobrunner.worker.runtime import Runtime

DEADLOCK_DELAY_SECONDS: Final = 1.0


@dataclass(slots=True)
class Ending:
    """How a call has ended. Jobs that were revoked are not in it."""

    own: list[tuple[Lease, Outcome]]  # jobs that end by themselves, whatever becomes of the others
    others: Batch  # with their results. They have succeeded, unless one of the next two is set
    failure: Outcome | None = None
    must_repeat: bool = False  # the writes were rolled back, because one of their jobs was lost
    may_split: bool = True  # not if the handler has committed by itself: smaller calls would repeat those writes
    is_committed: bool = False  # together with the completion of `others`


class CallContext(JobContext):
    """Serves one call. The handler reaches it through a `BulkCall`."""

    def __init__(self, lease: CallLease, session: Session, runtime: Runtime, ttl_seconds: float) -> None:
        super().__init__(lease, session, runtime, ttl_seconds)
        self._jobs = lease.jobs
        self._completing: Batch = {}

    # -- for the handler

    def progress(self, done: float, total: float | None = None, note: str | None = None) -> None:
        super().progress(done, total, note)
        for job in self._jobs:
            job.progress = self._lease.progress

    def _commit_early(self) -> None:
        raise RuntimeError("commit() in a bulk handler: its writes commit when it returns")

    # -- for the executor

    def load_jobs(self, call: BulkCall, session: Session | None = None) -> Job:
        """Add the jobs to the call, and return the first. One whose payload cannot be read fails by itself."""
        self.raise_if_cancelled()
        for lease in self._jobs:
            row = lease.row
            try:
                call.jobs.append(Job.from_row(self._with_payload(row, session) if row.payload is None else row))
            except (PermanentError, LeaseLost) as error:
                call.errors[row.id] = error
        if not call.jobs:
            raise call.errors[self._jobs[0].row.id]
        return call.jobs[0]

    async def load_jobs_async(self, call: BulkCall) -> Job:
        if all(lease.row.payload is not None for lease in self._jobs):
            return self.load_jobs(call)
        return await self._runtime.shared_sessions.run(partial(self.load_jobs, call))

    @property
    def may_block(self) -> bool:
        """Whether `end` uses the database."""
        return self.has_used_connection or self.writes is not None

    def end(self, call: BulkCall, outcome: Outcome) -> Ending:
        """Commit the writes together with the jobs that have succeeded, or roll them back."""
        failures = call.failures()
        alive = [job for job in self._jobs if not job.cancelled_at]
        ending = Ending(
            own=[(job, self._review(failures[job.row.id])) for job in alive if job.row.id in failures],
            others={job: call.success(job.row.id) for job in alive if job.row.id not in failures},
        )
        if self._connection is not None and self._session.status is TransactionStatus.IDLE:
            job_event(logging.ERROR, "handler_committed", self._lease.row)
            ending.may_split = False
            self._session.on_commit(None)
            self._connection = None  # recorded statements get a new transaction
        has_writes = self._connection is not None or self.writes is not None
        if outcome.verdict is not Verdict.DONE:
            ending.failure = self._review(outcome)
        elif has_writes and len(ending.others) + len(failures) < len(self._jobs):
            ending.must_repeat = True
        elif has_writes and ending.others:
            self._commit_call(ending)
        if not ending.is_committed:
            self.writes = None  # or closing would send them
            self.close(outcome)
            self.rollback()
        return ending

    # -- completion

    def _commit_call(self, ending: Ending) -> None:
        self._completing = ending.others
        ending.failure = self._send_writes()
        if ending.failure is not None:
            return
        failure = self.settle(self.close(DONE))
        if failure is None:
            ending.is_committed = True
            return
        lost = self._find_lost()  # also those whose commit went through, although its answer was lost
        if lost:
            ending.own += [(job, released(failure.text)) for job in ending.others if job.row.lease_no in lost]
            ending.others = {job: done for job, done in ending.others.items() if job.row.lease_no not in lost}
            ending.must_repeat = True
        else:
            ending.failure = failure

    def _send_writes(self) -> Outcome | None:
        """Run the recorded statements in the call's transaction. Returns an outcome only if that fails."""
        writes, self.writes = self.writes, None
        if writes is None:
            return None
        try:
            self.connection()
            self._session.write(writes.statements)
        except (psycopg.Error, Cancelled) as error:
            failure = write_failed(error)
            if isinstance(error, psycopg.errors.DeadlockDetected) and len(self._jobs) == 1:
                return released(failure.text, DEADLOCK_DELAY_SECONDS)  # a larger call is split, which costs nothing
            return self._review(failure)
        return None

    def _commit_and_finish(self, result: str | None) -> None:
        leases = keys(self._completing)
        steps = steps_of(self._completing)
        saves = [] if steps is None else [save_steps(*leases, steps=steps)]
        finish = finish_jobs_atomically(*leases)
        self._session.commit_with_retries(saves, finish, self._ttl_seconds, self._get_refusals())

    def _find_lost(self) -> set[int]:
        """Return the numbers of the leases that are lost. If that is not known, the next commit finds out."""
        try:
            return self._query(extend_jobs(*keys(self._completing)))
        except psycopg.Error:
            return set()
