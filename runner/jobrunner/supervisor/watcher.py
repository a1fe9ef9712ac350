"""A thread that sees one child to its end: watch it, kill it if need be, and recover its jobs."""

import logging
import threading
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from math import inf
from time import monotonic, sleep
from typing import Final, Protocol

import psycopg

from jobrunner.db.call import first_line
from jobrunner.db.connect import Target
from jobrunner.db.queries.supervisor import revoked_leases
from jobrunner.db.reconnect import is_transient
from jobrunner.db.session import Session
from jobrunner.process.logs import event
from jobrunner.supervisor.child import Child
from jobrunner.supervisor.config import Database
from jobrunner.supervisor.crashing_kinds import CrashingKinds, Deferral
from jobrunner.supervisor.deadlines import FROZEN_SECONDS, Deadlines, Kill
from jobrunner.supervisor.messages import Message, Started
from jobrunner.supervisor.recovery import Recovery
from jobrunner.supervisor.scoreboard import Running
from jobrunner.supervisor.shutdown import TICK_SECONDS, Shutdown
from jobrunner.worker.metrics.meter import Meter

CHECK_SECONDS: Final = 0.25  # between two readings of the scoreboard
RECONNECT_SECONDS: Final = 1.0
REFUSED_SECONDS: Final = 15.0  # how long a refused recovery is retried; the next child waits for it
LOCK_SECONDS: Final = 3.0
EXIT_SECONDS: Final = 12.0  # after the grace period, for a child to stop its programs and release its jobs
UNHEALTHY_SECONDS: Final = 30.0
DAMAGED_EXIT_SECONDS: Final = 1.0  # for the atexit hooks of a process that Celery would have killed


class SlotGroup(Protocol):
    """What a slot and its watchers use of the `Group` that owns them."""

    database: Database
    target: Target
    started: Started | None
    meter: Meter
    crashing_kinds: CrashingKinds

    def handle(self, message: Message) -> object: ...

    def count_exit(self, reason: str) -> None: ...


def is_locked_out(group: SlotGroup) -> bool:
    """Return whether the supervisor has stopped waiting for its own password. A child of manage.py may have a newer."""
    return group.target.logins.lockout is not None and group.database.name is None


class Watcher(threading.Thread):
    """Calls `on_progress` when it has set `has_exited`, and again when it has set `finished`."""

    def __init__(
        self,
        child: Child,
        group: SlotGroup,
        shutdown: Shutdown,
        *,
        grace_seconds: float,
        start_seconds: float,
        on_progress: Callable[[], None],
    ) -> None:
        super().__init__(name="watcher", daemon=True)
        self.child = child
        self.kill: Kill | None = None
        self.has_exited = False
        self.finished = False  # its jobs have been recovered too
        self.deferral = Deferral()  # the next child serves the others first
        self._group = group
        self._shutdown = shutdown
        self._grace_seconds = grace_seconds
        self._start_seconds = start_seconds
        self._on_progress = on_progress
        self._recovered: Counter[str] = Counter()

    @property
    def outcomes(self) -> Counter[str]:
        return self.child.report.outcomes + self._recovered

    @property
    def healthy(self) -> bool:
        """False if the child hangs, and no deadline will end that."""
        child = self.child
        if self.has_exited or child.started is None:
            return True
        if child.report.loop_hangs:  # the deadlines of its other jobs do not end that
            return False
        responds = child.report.alive and monotonic() - child.heard_at < UNHEALTHY_SECONDS
        return responds or any(job.deadline < inf for job in child.scoreboard.running())

    def run(self) -> None:
        child = self.child
        with closing(child):
            self.kill = self._watch()
        self.has_exited = True
        self._on_progress()
        if child.started and not child.has_retired:
            self._recover(child.started, self.kill, _timed_out(child, self.kill))
        self.finished = True
        self._on_progress()

    def _watch(self) -> Kill | None:
        """Return when the child has exited, or must be killed."""
        child = self.child
        deadlines = Deadlines(child, self._grace_seconds, self._revoked)
        check_at = 0.0
        spawned_at = monotonic()
        while child.exit_code is None:
            child.forward(self._shutdown.requests)
            overdue_seconds = self._shutdown.overdue_seconds
            silent_seconds = monotonic() - child.heard_at
            hook_seconds = DAMAGED_EXIT_SECONDS if child.report.is_damaged else UNHEALTHY_SECONDS
            if child.stopped and silent_seconds > hook_seconds:  # an atexit hook hangs
                return Kill("shutdown", ())
            if overdue_seconds > 0:
                frozen = not child.stopped and silent_seconds > FROZEN_SECONDS
                if frozen or overdue_seconds > EXIT_SECONDS:
                    return Kill("shutdown", ())
            elif child.started is None and monotonic() - spawned_at > self._start_seconds:
                return Kill("start", ())
            elif monotonic() >= check_at:
                check_at = monotonic() + CHECK_SECONDS
                kill = deadlines.check()
                if kill:
                    return kill
            sleep(TICK_SECONDS)
        return None

    def _recover(self, started: Started, kill: Kill | None, timed_out: Sequence[Running]) -> None:
        """Settle a dead child's jobs, waiting out an outage or brief refusal. The rest wait for their stale_ttl."""
        name = self._group.database.name
        crashed = kill is None or kill.culprits is None
        with closing(Session(self._group.target, "supervisor", lock_seconds=LOCK_SECONDS)) as session:
            recovery = Recovery(session, name, started.runner_id, self._group.meter)
            give_up_at = inf
            while True:
                try:
                    if timed_out and not crashed:  # first, because the failure of a culprit may be refused
                        recovery.release_others(timed_out)
                    recovery.end_timed_out(timed_out)
                    recovery.recover_rest(crashed=crashed)
                    break
                except psycopg.Error as error:
                    if not is_transient(error):
                        give_up_at = min(give_up_at, monotonic() + REFUSED_SECONDS)
                    if self._shutdown.requests or monotonic() >= give_up_at or is_locked_out(self._group):
                        event(logging.ERROR, "recovery_failed", database=name, error=first_line(error))
                        break
                    sleep(RECONNECT_SECONDS)
        self._recovered = recovery.outcomes
        self.deferral = self._group.crashing_kinds.after_crash(recovery.kinds, recovery.candidates)

    def _revoked(self, jobs: Sequence[Running]) -> set[int]:
        try:
            with closing(Session(self._group.target, "supervisor", lock_seconds=LOCK_SECONDS)) as session:
                return session.run(revoked_leases([job.job_id for job in jobs], [job.lease_no for job in jobs]))
        except psycopg.Error:
            return set()


def _timed_out(child: Child, kill: Kill | None) -> list[Running]:
    """Return the jobs of a dead child that have timed out through their own fault."""
    culprits = {job.lease_no for job in kill.culprits or ()} if kill else set()

    def is_at_fault(job: Running) -> bool:
        if job.lease_no in culprits:
            return job.timeout_at < monotonic()
        return job.cancelled_at < inf and job.timeout_at < child.heard_at  # the child itself has found it late

    return [job for job in child.scoreboard.running() if not job.blocked_by_others and is_at_fault(job)]
