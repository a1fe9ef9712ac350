"""The context behind one call of a bulk handler: one transaction for its writes and the completion of all its jobs."""

from dataclasses import dataclass
from functools import partial

import psycopg

from jobrunner.db.queries.worker import extend_jobs
from jobrunner.db.session import Session
from jobrunner.errors import LeaseLost, PermanentError
from jobrunner.execution.attempt import Transaction
from jobrunner.execution.bulk import NO_COMMIT, BulkCall
from jobrunner.execution.outcome import Outcome, Verdict, released, write_failed
from jobrunner.model.job import Job
from jobrunner.process.logs import annotated
from jobrunner.worker.finish.final_steps import Batch
from jobrunner.worker.finish.writes.transaction import Cause
from jobrunner.worker.leases import BulkLease, Lease, keys
from jobrunner.worker.run.context import JobContext
from jobrunner.worker.runtime import Runtime


@dataclass(slots=True)
class BulkResult:
    """How a call has ended. Jobs that were revoked are not in it."""

    own: list[tuple[Lease, Outcome]]  # jobs that end by themselves, whatever becomes of the others
    others: Batch  # with their results. They have succeeded, unless one of the next two is set
    failure: Outcome | None = None
    must_repeat: bool = False  # the writes were rolled back, because one of their jobs was lost
    may_split: bool = True  # not if the handler has committed by itself: smaller calls would repeat those writes
    is_committed: bool = False  # together with the completion of `others`


class BulkJobContext(JobContext):
    """Serves one call. The handler reaches it through a `BulkCall`."""

    def __init__(self, lease: BulkLease, session: Session, runtime: Runtime, ttl_seconds: float) -> None:
        super().__init__(lease, session, runtime, ttl_seconds)
        self._jobs = lease.jobs
        self.job_count = len(self._jobs)

    # -- for the executor

    def load_jobs(self, call: BulkCall, session: Session | None = None) -> Job:
        """Add the jobs to the call, and return the first. One whose payload cannot be read fails by itself."""
        self.raise_if_cancelled()
        documents: list[str | None] = []
        for lease in self._jobs:
            row = lease.row
            try:
                row = self._with_payload(lease, session) if row.payload is None else row
                call.jobs.append(Job.from_row(row))
                documents += (row.payload, row.context)
            except (PermanentError, LeaseLost) as error:
                call.errors[row.id] = error
        if not call.jobs:
            raise call.errors[self._jobs[0].row.id]
        if self.secrets:  # any text of the call may quote any of its jobs
            self.secrets.documents = [*documents]
            call.hide(self.secrets)
            for lease in self._jobs:
                lease.row = annotated(lease.row, secrets=self.secrets)
        return call.jobs[0]

    async def load_jobs_async(self, call: BulkCall) -> Job:
        if all(lease.row.payload is not None for lease in self._jobs):
            return self.load_jobs(call)
        return await self._runtime.shared_sessions.run(partial(self.load_jobs, call))

    def may_block(self, call: BulkCall, outcome: Outcome) -> bool:
        """Return whether `end` may use the database."""
        errors = [outcome.error, *call.errors.values()]
        return self.has_used_connection or self.writes is not None or any(map(self.needs_login_check, errors))

    def end(self, call: BulkCall, outcome: Outcome) -> BulkResult:
        """Commit the writes together with the jobs that have succeeded, or roll them back."""
        outcome = self.close(outcome)
        failures = call.failures()
        alive = [job for job in self._jobs if not job.cancelled_at]
        transaction = self._take_back_connection()
        result = BulkResult(
            own=[
                (job, self.release_if_not_at_fault(failures[job.row.id], job))
                for job in alive
                if job.row.id in failures
            ],
            others={job: call.success(job.row.id) for job in alive if job.row.id not in failures},
            may_split=transaction is not Transaction.ENDED,
        )
        has_writes = transaction is Transaction.OPEN or self.writes is not None
        if outcome.verdict is not Verdict.DONE:
            result.failure = self.release_if_not_at_fault(outcome)
        elif has_writes and len(result.others) + len(failures) < len(self._jobs):
            result.must_repeat = True
        elif has_writes and result.others:
            self._commit_call(result, must_begin=transaction is not Transaction.OPEN)
            return result
        if self.has_used_connection:
            self._session.rollback()
        return result

    def _commit_call(self, result: BulkResult, *, must_begin: bool) -> None:
        try:
            if must_begin:
                self._retry(lambda: self._session.begin(self._ttl_seconds))
        except psycopg.Error as error:
            result.failure = self.release_if_not_at_fault(write_failed(error))
            return
        failure = self._commit(result.others)
        if failure is None:
            result.is_committed = True
            return
        # These include the jobs whose commit went through, although its answer was lost.
        lost = self._find_lost(result.others) if failure.cause in (Cause.LEASE_LOST, Cause.UNKNOWN) else set()
        if lost:
            ended = released(self._outcome_after(failure).text)
            result.own += [(job, ended) for job in result.others if job.row.lease_no in lost]
            result.others = {job: done for job, done in result.others.items() if job.row.lease_no not in lost}
            result.must_repeat = True
        elif failure.cause is Cause.CONFLICT and failure.in_write and self.job_count > 1:
            result.failure = write_failed(failure.error)  # splits the call, so that only the blocked jobs wait
        else:
            result.failure = self._outcome_after(failure)

    def _find_lost(self, jobs: Batch) -> set[int]:
        """Return the numbers of the leases that are lost. If that is not known, the next commit finds out."""
        try:
            return self._query(extend_jobs(*keys(jobs)))
        except psycopg.Error:
            return set()

    def _commit_early(self) -> None:
        raise RuntimeError(NO_COMMIT)
