"""Slows the claims of a runner whose outcomes the database refuses, because their handlers will have to run again.

Claims never stop altogether. The refused jobs may all belong to one kind or tenant, and only other jobs can show that.
"""

import logging
import threading
from time import monotonic
from typing import Final

from jobrunner.client.server_error import server_error
from jobrunner.db.call import first_line
from jobrunner.process.logs import event, job_event, secrets_of
from jobrunner.worker.leases import Lease

SEVERAL: Final = 3  # so many refused jobs in a row suggest a common cause
CLAIM_SECONDS: Final = 2.0  # between two claims while they are slowed
MEMORY_SECONDS: Final = 300.0
REMEDY: Final = "correct the cause of this error; the runner then resumes by itself"


class Refusals:
    """The jobs whose outcomes were refused since a job was last finished. Safe to use from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._job_ids: set[int] = set()
        self._latest_at = 0.0

    @property
    def slows_claims(self) -> bool:
        return len(self._job_ids) >= SEVERAL

    def add(self, lease: Lease, error: Exception) -> None:
        """Log and count a refused outcome, once for each run: its retries say nothing about other jobs."""
        if lease.was_refused:
            return
        lease.was_refused = True
        cause = server_error(error)
        message = cause.message.partition("\n")[0] if cause.sqlstate else first_line(error)
        if secrets := secrets_of(lease.row):
            message = secrets.for_log(message)
        job_event(logging.ERROR, "end_refused", lease.row, error=message, sqlstate=cause.sqlstate or None)
        with self._lock:
            self._latest_at = monotonic()
            if len(self._job_ids) < SEVERAL:
                self._job_ids.update(job.row.id for job in lease.jobs)
                if self.slows_claims:
                    event(logging.ERROR, "claims_stopped", error=message, sqlstate=cause.sqlstate, remedy=REMEDY)

    def expire(self, now: float) -> None:
        if self._job_ids and now - self._latest_at > MEMORY_SECONDS:
            self.clear()

    def clear(self) -> None:
        if self._job_ids:
            with self._lock:
                if self.slows_claims:
                    event(logging.INFO, "claims_resumed")
                self._job_ids.clear()
