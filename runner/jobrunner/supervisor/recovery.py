"""Settles the jobs of a child that has died."""

import logging
from collections import Counter
from collections.abc import Sequence

import psycopg

from jobrunner.db.queries.supervisor import describe_job, fail_job, recover_crash, recover_runner
from jobrunner.db.queries.worker import release_claims, release_job
from jobrunner.db.session import Session
from jobrunner.errors import LeaseLost
from jobrunner.execution.bulk import timed_out
from jobrunner.execution.outcome import Verdict
from jobrunner.process.logs import event
from jobrunner.supervisor.scoreboard import Running
from jobrunner.worker.metrics.meter import Meter
from jobrunner.worker.reporter import FAILURE_TOTALS, report_failure


class Recovery:
    """Each method raises psycopg.Error, and is safe to repeat."""

    def __init__(self, session: Session, database: str | None, runner_id: str, meter: Meter) -> None:
        self.outcomes: Counter[str] = Counter()  # by the fields of Totals
        self.kinds: set[str] = set()  # of the jobs that a crash has interrupted
        self.candidates: dict[int, str] = {}  # the kinds of those that may have caused it, by ID
        self._session = session
        self._database = database
        self._runner_id = runner_id
        self._meter = meter

    def end_timed_out(self, jobs: Sequence[Running]) -> None:
        """Fail these jobs, or release those that shared a call."""
        released = 0
        for job in jobs:
            key = (job.job_id, job.lease_no)
            outcome = timed_out(job.timeout_seconds, shares_call=bool(job.shares_call))
            try:
                if outcome.verdict is Verdict.RELEASED:
                    released += self._session.run(release_job(*key, retry_after_seconds=None, reason=outcome.text))
                    continue
                failed = self._session.run(fail_job(*key, error=outcome.text))
            except LeaseLost, psycopg.errors.LockNotAvailable:
                continue
            for status, retry_in_seconds in failed:
                self._report_failure(job.job_id, status, retry_in_seconds)
        self._report_release(released)

    def release_others(self, jobs: Sequence[Running]) -> None:
        """Release all of the child's jobs except these."""
        call = release_claims(worker_id=self._runner_id, known_ids=[job.job_id for job in jobs])
        self._report_release(len(self._session.run(call)))

    def recover_rest(self, *, crashed: bool) -> None:
        """Apply the poison-job rules after a crash. Otherwise the remaining jobs are innocent, and are released."""
        if not crashed:
            self._report_release(len(self._session.run(recover_runner(self._runner_id, crashed=False))))
            return
        jobs = self._session.run(recover_crash(self._runner_id))
        self.kinds |= {job.job_kind for job in jobs}
        blamed = [job for job in jobs if job.is_blamed]
        self.candidates |= {job.job_id: job.job_kind for job in blamed or jobs}
        if jobs:
            counts = Counter(job.outcome for job in jobs)
            self._meter.recovered(counts)
            self.outcomes["lost"] += len(jobs) - counts["dlq"]
            event(logging.WARNING, "jobs_recovered", database=self._database, count=len(jobs), **counts)
            for job in jobs:
                if job.is_blamed:
                    about = {"job_id": job.job_id, "job_kind": job.job_kind, "task": job.task}
                    event(logging.ERROR, "job_crashed", database=self._database, **about)
                if job.outcome == "dlq":
                    self._report_failure(job.job_id, job.outcome, None)

    def _report_release(self, count: int) -> None:
        if count:
            self.outcomes["released"] += count
            event(
                logging.INFO, "jobs_released", database=self._database, count=count, reason="their process was killed"
            )

    def _report_failure(self, job_id: int, status: str, retry_in_seconds: float | None) -> None:
        self.outcomes[FAILURE_TOTALS[status]] += 1
        for job in self._session.run(describe_job(job_id)):
            fields = {
                "database": self._database,
                "job_id": job_id,
                "job_kind": job.job_kind,
                "task": job.task,
                "tenant_id": job.tenant_id or "-",
                "worker_id": self._runner_id,
                "attempt": job.attempts,
            }
            report_failure(self._meter, fields, status, retry_in_seconds, error=job.last_error)
