"""The completer: tells the database how jobs ended, many at a time, until it has answered. Nobody waits for it.

Only what a handler wrote in the transaction of its job is committed by its worker; every other end comes here.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from queue import Empty, SimpleQueue
from time import monotonic, sleep
from typing import Final

import psycopg

from jobrunner.db.backoff import Database, passes
from jobrunner.db.call import first_line
from jobrunner.db.queries.worker import fail_job, finish_jobs, finish_with, lease_state, release_job, release_jobs
from jobrunner.errors import LeaseLost
from jobrunner.handler.outcome import DONE, Outcome, Verdict, released
from jobrunner.logs import job_event
from jobrunner.worker.leases import Lease, Leases, keys
from jobrunner.worker.plan import Plan
from jobrunner.worker.reporter import Tally
from jobrunner.worker.service import Service

GATHER_SECONDS: Final = 0.005  # ends that come within so long are told together
LOCK_SECONDS: Final = 0.2  # so long an end waits for somebody's lock on the row of its job, and the others with it
LOCKED_SECONDS: Final = 1.0  # and is told again after so long
SLOW: Final = ("55P03", "57014")  # a lock, or a statement_timeout that is too short for so many at once


class Completer(Service):
    """Ends jobs for all threads of the process; whoever brings one has the right to end it (Leases.end)."""

    def __init__(self, plan: Plan, leases: Leases, tally: Tally, database: Database) -> None:
        super().__init__("completer", plan, database, lock_seconds=LOCK_SECONDS)
        self._leases, self._tally = leases, tally
        self._brought: SimpleQueue[tuple[Lease, Outcome] | None] = SimpleQueue()
        self._untold: dict[Lease, Outcome] = {}

    def end(self, lease: Lease, outcome: Outcome) -> None:
        """Take over the end of a job."""
        self._brought.put((lease, outcome))

    def give_back(self, leases: Iterable[Lease], reason: str, after_seconds: float | None = None) -> None:
        """End jobs that no worker has begun."""
        for lease in leases:
            if self._leases.end(lease, unless_started=True):
                self.end(lease, released(reason, after_seconds))

    def wake(self) -> None:
        self._brought.put(None)

    def turn(self) -> None:
        """Wait for an end, and a moment for others to come with it; what is untold is not kept waiting."""
        retry_at = min((lease.retry_at for lease in self._untold), default=None)
        with suppress(Empty):
            brought = self._brought.get(timeout=None if retry_at is None else max(0.0, retry_at - monotonic()))
            sleep(GATHER_SECONDS)
            while brought is not None:
                self._untold[brought[0]] = brought[1]
                brought = self._brought.get_nowait()
        self._tell(monotonic())

    def _tell(self, now: float) -> None:
        """Tell what there is to tell: what is done or was never begun in one call each, the rest one by one."""
        due = [(lease, outcome) for lease, outcome in self._untold.items() if lease.retry_at <= now]
        self.tell_progress(lease for lease, _ in due)
        # The answer names ids: of a job that was lost and claimed again, the other lease is told on its own.
        done = {lease.row.id: lease for lease, outcome in due if outcome is DONE and not lease.retry_at}
        self._try(list(done.values()), self._finish)
        self._try([lease for lease, _ in due if not lease.started_at and not lease.retry_at], self._release)
        for lease, outcome in due:
            if lease in self._untold and monotonic() - now < LOCKED_SECONDS:
                self._try([lease], self._finish if outcome is DONE else self._end)

    def _try(self, leases: Sequence[Lease], tell: Callable[[Sequence[Lease]], None]) -> None:
        """Tell the database of some ends; what it refuses for good blocks nothing that stands beside it.

        Raises psycopg.Error for what passes by itself: then all that is untold is told again.
        """
        if not leases:
            return
        try:
            tell(leases)
        except psycopg.Error as error:
            if passes(error) and error.sqlstate not in SLOW:
                raise
            for lease in leases:  # from now on each is told on its own
                lease.retry_at = monotonic() + (LOCKED_SECONDS if len(leases) == 1 else 0)
            if len(leases) > 1 or error.sqlstate in SLOW:
                return
            # Forgotten it has no heartbeat any more, and recovery finds it.
            job_event(logging.ERROR, "end_refused", leases[0].row, error=first_line(error), sqlstate=error.sqlstate)
        for lease in leases:
            del self._untold[lease]
        self._leases.forget(leases)

    def _finish(self, leases: Sequence[Lease]) -> None:
        """Finish jobs whose handlers wrote nothing here."""
        accepted = self.session.run(finish_jobs(*keys(leases)))
        states = {lease: self.session.run(lease_state(*lease.key)) for lease in leases if lease.row.id not in accepted}
        self._tally.note_done([lease.row for lease in leases if states.get(lease, "done") == "done"])
        for lease, state in states.items():
            if state != "done":
                self._tally.note_ended(lease.row, state, DONE)

    def _release(self, leases: Sequence[Lease]) -> None:
        """Give back jobs that did not run, with their attempts (D4)."""
        delays = [self._untold[lease].after_seconds for lease in leases]
        self.session.run(release_jobs(*keys(leases), retry_after_seconds=delays))
        for reason in {self._untold[lease].text for lease in leases}:
            self._tally.note_unrun([lease.row for lease in leases if self._untold[lease].text == reason], reason)

    def _end(self, leases: Sequence[Lease]) -> None:
        """End a run that has a result, or did not end well."""
        [lease] = leases
        outcome, row = self._untold[lease], lease.row
        text, seconds = outcome.text, outcome.after_seconds
        if (lease.finish_sent or lease.finished) and (state := self.session.run(lease_state(*lease.key))) != "running":
            self._tally.note_ended(row, state, outcome, expected=True)
            return
        try:
            if outcome.result is not None:
                self.session.run(finish_with(*lease.key, result=outcome.result))
                self._tally.note_done([row])
            elif outcome.verdict is Verdict.RELEASED:
                self.session.run(release_job(*lease.key, retry_after_seconds=seconds, reason=text))
                self._tally.note_released(row, text, seconds)
            else:
                fail = fail_job(
                    *lease.key,
                    error=text,
                    traceback=outcome.traceback,
                    retryable=outcome.retryable,
                    retry_after_seconds=seconds,
                )
                status, retry_in_seconds = self.session.run(fail) or ("pending", None)
                self._tally.note_failed(row, status, retry_in_seconds, outcome)
        except LeaseLost:
            self._tally.note_ended(row, self.session.run(lease_state(*lease.key)), outcome)
