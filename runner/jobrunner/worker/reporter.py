"""Counts and logs what became of jobs, once the database knows."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from jobrunner.client.server_error import server_error
from jobrunner.db.call import first_line
from jobrunner.execution.outcome import Outcome, Verdict
from jobrunner.job import ClaimedRow
from jobrunner.logs import event, job_event, logger
from jobrunner.metrics.meter import Meter
from jobrunner.worker.leases import Lease

NAMED_JOBS: Final = 20  # of those that are left to recovery; the others are counted


@dataclass(slots=True)
class Reporter:
    """What became of the jobs of this process."""

    done: int = 0
    failed: int = 0  # to be tried again
    released: int = 0
    dead: int = 0
    lost: int = 0
    meter: Meter = field(default_factory=Meter)  # the same for an exporter, by kind
    _lock: threading.Lock = field(default_factory=threading.Lock)

    @property
    def ran(self) -> int:
        """How many runs ended."""
        return self.done + self.failed + self.dead + self.lost

    def note_done(self, rows: Sequence[ClaimedRow]) -> None:
        """Jobs are done: one line each, or one for all that were finished together."""
        if not rows:
            return
        with self._lock:
            self.done += len(rows)
        self.meter.ended([row.job_kind for row in rows], "done")
        if len(rows) == 1:
            job_event(logging.INFO, "job_done", rows[0])
            return
        event(logging.INFO, "jobs_done", count=len(rows), worker_id=rows[0].claimed_by)
        for row in rows if logger.isEnabledFor(logging.DEBUG) else ():
            job_event(logging.DEBUG, "job_done", row)

    def note_failed(self, row: ClaimedRow, status: str, retry_in_seconds: float | None, outcome: Outcome) -> None:
        """A run failed; its job is pending now, in the dlq, or done since a newer job of its key replaces it."""
        with self._lock:
            self.dead += status == "dlq"
            self.done += status == "done"
            self.failed += status == "pending"
        self.meter.ended([row.job_kind], {"dlq": "dlq", "done": "superseded"}.get(status, "failed"))
        fields = _error_fields(outcome)
        if status == "dlq":
            job_event(logging.ERROR, "job_dead", row, **fields)
        elif status == "done":
            job_event(logging.INFO, "job_superseded", row, **fields)
        else:
            job_event(logging.WARNING, "job_failed", row, retry_in_seconds=retry_in_seconds, **fields)

    def note_unrun(self, rows: Sequence[ClaimedRow], reason: str) -> None:
        """Jobs were given back that no handler has seen."""
        with self._lock:
            self.released += len(rows)
        event(logging.INFO, "jobs_released", count=len(rows), reason=reason, worker_id=rows[0].claimed_by)
        for row in rows if logger.isEnabledFor(logging.DEBUG) else ():
            job_event(logging.DEBUG, "job_released", row, reason=reason)

    def note_released(self, row: ClaimedRow, reason: str, seconds: float | None) -> None:
        """A job whose handler ran was given back with its attempt."""
        with self._lock:
            self.released += 1
        self.meter.ended([row.job_kind], "released")
        job_event(logging.INFO, "job_released", row, reason=reason, retry_after_seconds=seconds)

    def note_ended(self, row: ClaimedRow, state: str, outcome: Outcome, *, expected: bool = False) -> None:
        """The job had ended: by its handler, by a call whose answer got lost, or by somebody else.

        `state` is that of mdm.lease_state. `expected`: a commit that finished the job was under way, so that only an
        error of the handler itself is news.
        """
        if state == "done":
            if outcome.verdict is Verdict.FAILED and (outcome.where or not expected):
                note_late_error(row, outcome)
            self.note_done([row])
        elif state not in ("pending", "dlq"):
            self.note_lost(row, state)
        elif outcome.verdict is Verdict.RELEASED:
            self.note_released(row, outcome.text, outcome.after_seconds)
        else:
            self.note_failed(row, state, None, outcome)

    def note_lost(self, row: ClaimedRow, detail: str, *, ran: bool = True) -> None:
        """A lease was lost: somebody else has the job, or had the last word."""
        with self._lock:
            self.lost += 1
        self.meter.lost(row.job_kind)
        if ran:
            self.meter.ended([row.job_kind], "lost")
        job_event(logging.WARNING, "lease_lost", row, detail=detail)


def note_late_error(row: ClaimedRow, outcome: Outcome) -> None:
    """A handler raised after its job was finished."""
    fields = _error_fields(outcome)
    job_event(logging.ERROR, "error_after_finish", row, **fields)


def note_refused(lease: Lease, error: Exception) -> None:
    """Log, once for each run, that the database refused its outcome."""
    if not lease.refusal_logged:
        lease.refusal_logged = True
        cause = server_error(error)
        message = cause.message.partition("\n")[0] if cause.sqlstate else first_line(error)
        job_event(logging.ERROR, "end_refused", lease.row, error=message, sqlstate=cause.sqlstate or None)


def note_left(rows: Iterable[ClaimedRow]) -> None:
    """Jobs stay behind as running: nobody could tell the database of their end."""
    ids = sorted(row.id for row in rows)
    if ids:
        named = ",".join(map(str, ids[:NAMED_JOBS])) + (",..." if len(ids) > NAMED_JOBS else "")
        event(logging.ERROR, "jobs_left_to_recovery", count=len(ids), job_ids=named)


def _error_fields(outcome: Outcome) -> dict[str, Any]:
    return {"error": outcome.text, "where": outcome.where, "traceback": outcome.traceback, "exc_info": outcome.error}
