"""Recovery, expiry and cleanup, on a connection that is closed between turns.

It has its own thread, because a cleanup may take 60 seconds and must not delay a heartbeat.
"""

import logging
import random
import threading
from collections import Counter
from contextlib import closing
from time import monotonic
from typing import Final

from jobrunner.db.queries.maintenance import cleanup_step, expire_jobs, recover_stale_jobs
from jobrunner.db.queries.process import Kinds
from jobrunner.db.queries.supervisor import describe_job
from jobrunner.db.reconnect import OutageTracker
from jobrunner.db.session import Session
from jobrunner.process.logs import event
from jobrunner.worker.config import RunnerConfig
from jobrunner.worker.reporter import Reporter, report_failure
from jobrunner.worker.service import Service

RECOVER_SECONDS: Final = 60.0  # or a third of the shortest stale TTL
RECOVER_LIMIT: Final = 500
EXPIRE_SECONDS: Final = 10.0
CLEANUP_SECONDS: Final = 300.0
CLEANUP_BUDGET_SECONDS: Final = 60.0
LONGEST_CLEANUP_PAUSE_SECONDS: Final = 1.0


def clean_up(session: Session, stop: threading.Event) -> None:
    """Do what mdm.cleanup_jobs does, but with a statement for each round, so that each has its own timeout."""
    deadline = monotonic() + CLEANUP_BUDGET_SECONDS
    while True:
        began = monotonic()
        has_more = session.run(cleanup_step())
        ended = monotonic()
        if not has_more or ended >= deadline:
            return
        if stop.wait(min(ended - began, LONGEST_CLEANUP_PAUSE_SECONDS)):  # leaves capacity for jobs
            return


class Maintenance(Service):
    """Runs maintenance periodically. Several processes may do so at once."""

    def __init__(self, config: RunnerConfig, kinds: Kinds, reporter: Reporter, outages: OutageTracker) -> None:
        super().__init__("maintenance", config, outages)
        self._kinds = kinds
        self._reporter = reporter
        self._cleaned_at = monotonic()

    def turn(self) -> None:
        """Wait, then recover, expire and clean up. The runner has done the first recovery at startup."""
        pause = min([RECOVER_SECONDS, *(settings.stale_ttl_seconds / 3 for settings in self._kinds.values())])
        if self.stop_event.wait(pause * random.uniform(0.9, 1.1)):  # jitter spreads the runners out
            return
        with closing(self.session):
            self.recover()
            self._expire()
            if monotonic() - self._cleaned_at >= CLEANUP_SECONDS:
                self._cleaned_at = monotonic()
                clean_up(self.session, self.stop_event)

    def recover(self) -> None:
        """Recover all jobs whose heartbeats have stopped."""
        found = RECOVER_LIMIT
        while found >= RECOVER_LIMIT and not self.stop_event.is_set():
            recovered = self.session.run(recover_stale_jobs(limit=RECOVER_LIMIT))
            counts = Counter(outcome for _, outcome in recovered)
            if found := counts.total():
                self._reporter.meter.recovered(counts)
                event(logging.WARNING, "jobs_recovered", count=found, **counts)
            for job_id, outcome in recovered:
                if outcome == "dlq":
                    self._report_death(job_id)

    def _expire(self) -> None:
        """Cancel the expired jobs that no claim has reached. A long backlog must not delay the next recovery."""
        deadline = monotonic() + EXPIRE_SECONDS
        has_more = True
        while has_more and monotonic() < deadline and not self.stop_event.is_set():
            has_more = self.session.run(expire_jobs())

    def _report_death(self, job_id: int) -> None:
        """Count and log a job whose last attempt ended with its runner."""
        for job in self.session.run(describe_job(job_id)):
            fields = {
                "job_id": job_id,
                "job_kind": job.job_kind,
                "task": job.task,
                "tenant_id": job.tenant_id or "-",
                "attempt": job.attempts,
            }
            report_failure(self._reporter.meter, fields, "dlq", None, error=job.last_error)
