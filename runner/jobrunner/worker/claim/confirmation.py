"""Makes sure that a claim is safe to start, and releases the jobs of a claim that is not.

A claim is confirmed once its answer has arrived, and a synchronous standby has it. The jobs of any other claim are
running in the database, but must not start here. Their release skips locked rows, so that it never waits for another
session's transaction.
"""

import logging
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Final

import psycopg
from psycopg.errors import LockNotAvailable

from jobrunner.db.call import Call
from jobrunner.db.queries.worker import Claimed, flush_claim, lease_states, release_lost_claims
from jobrunner.db.reconnect import is_transient
from jobrunner.db.session import Session
from jobrunner.errors import LeaseLost
from jobrunner.process.logs import event
from jobrunner.worker.background.heartbeat import Heartbeat
from jobrunner.worker.leases import Lease, Leases, keys
from jobrunner.worker.reporter import note_left

RETRY_SECONDS: Final = 0.25  # between attempts to release a locked job
DRAIN_SECONDS: Final = 5.0  # how long --drain waits for a locked job, which may return to the queue or free a slot


class Confirmation:
    """Used only by the fetcher's thread, on the fetcher's connection. Any thread may read `is_answer_lost`."""

    def __init__(self, runner_id: str, session: Session, leases: Leases, heartbeat: Heartbeat) -> None:
        self.is_answer_lost = False
        self.due_at = inf  # of the next attempt to release locked jobs
        self.awaited_until = -inf  # until then, a runner does not count as drained
        self._runner_id = runner_id
        self._session = session
        self._leases = leases
        self._heartbeat = heartbeat
        self._confirmed_epoch = 0.0  # of the latest confirmed claim, by the server's clock
        self._abandoned: list[Lease] = []  # not among the runner's leases, for which a shutdown would wait
        self._abandoned_after_epoch = 0.0

    def claim(self, call: Call[Claimed]) -> Claimed:
        """Make a claim, and return those of its jobs that may start."""
        try:
            rows = self._session.run(call)
            if rows.is_unflushed:
                self._flush(rows)
        except psycopg.Error:
            self.is_answer_lost = True
            raise
        if rows:
            self._confirmed_epoch = max(self._confirmed_epoch, rows[0].claimed_epoch)
        return rows

    def release_unconfirmed(self, now: float) -> None:
        """Release the jobs of unconfirmed claims; otherwise they would wait for the stale TTL."""
        if self.is_answer_lost:
            try:
                self._release(self._confirmed_epoch, "the answer to their claim was lost", logging.WARNING)
            except psycopg.Error as error:
                self.is_answer_lost = is_transient(error)  # after a permanent error they are left to recovery
                raise
            self.is_answer_lost = False
        if now >= self.due_at:
            self._pass_on_lost(self._release_abandoned())

    def close(self) -> None:
        """Try once more to release the locked jobs, and report those that stay running."""
        if self._abandoned:
            with suppress(psycopg.Error):
                self._release_abandoned()
            self._leave_to_recovery()

    def _flush(self, rows: Claimed) -> None:
        """Wait until the standby has a claim that has not waited for it. Removes the jobs that must not start."""
        answered_at = monotonic()
        while rows:
            try:
                self._session.run(flush_claim(rows[0].id, rows[0].lease_no))
            except LeaseLost:
                self._pass_on_lost([Lease(rows.pop(0), answered_at)])
            except LockNotAvailable:
                self._abandon(rows)
            else:
                rows.flush_seconds = monotonic() - answered_at
                return
            rows.has_lost_jobs = True

    def _abandon(self, rows: Claimed) -> None:
        """Give up a claim with a locked job, as when it is being cancelled. The next claim gets the unlocked ones.

        One transaction may have locked hundreds of them, so trying each in turn could take many seconds.
        """
        if not self._abandoned:
            self._abandoned_after_epoch = self._confirmed_epoch
        now = monotonic()
        self.awaited_until = now + DRAIN_SECONDS
        self._abandoned += [Lease(row, now) for row in rows]
        rows.clear()
        self._pass_on_lost(self._release_abandoned())
        if self._abandoned:
            event(logging.INFO, "jobs_locked", count=len(self._abandoned))

    def _release_abandoned(self) -> list[Lease]:
        """Release the abandoned jobs that are not locked. Returns those that another session has ended."""
        self.due_at = monotonic() + RETRY_SECONDS
        try:
            released = self._release(self._abandoned_after_epoch, "a job of their claim was locked", logging.INFO)
            self._abandoned = [lease for lease in self._abandoned if lease.row.id not in released]
            states = self._session.run(lease_states(*keys(self._abandoned)))
        except psycopg.Error as error:
            if not is_transient(error):
                self._leave_to_recovery()
            raise
        found = list(zip(self._abandoned, states, strict=True))
        self._keep([lease for lease, state in found if state == "running"])
        # A pending or done job was released or superseded by an earlier call, as by one whose answer was lost.
        return [lease for lease, state in found if state not in ("running", "pending", "done")]

    def _release(self, unstarted_after_epoch: float, reason: str, level: int) -> set[int]:
        known = [lease.row.id for lease in self._leases.held]
        call = release_lost_claims(worker_id=self._runner_id, known_ids=known, last_claimed_epoch=unstarted_after_epoch)
        released = self._session.run(call)
        if released:
            event(level, "jobs_released", count=len(released), reason=reason)
        return released

    def _pass_on_lost(self, leases: list[Lease]) -> None:
        """Have the heartbeat report lost jobs, and free the lock keys and slots that cancelled ones still hold."""
        if leases:
            self._leases.add(leases)
            self._heartbeat.wake()

    def _leave_to_recovery(self) -> None:
        note_left(lease.row for lease in self._abandoned)
        self._keep([])

    def _keep(self, locked: list[Lease]) -> None:
        self._abandoned = locked
        if not locked:
            self.due_at = inf
            self.awaited_until = -inf
