"""A thread that keeps one child claiming jobs, and starts the next when that child stops claiming or dies.

A child that has stopped claiming is "retiring". It runs beside its replacement until its jobs have ended. The children
of a slot share the workers of one process, so together they never run more than `--concurrency` jobs.
"""

import logging
import signal
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from math import inf
from time import monotonic
from typing import Final

import psycopg

from jobrunner.db.connect import connect
from jobrunner.db.session import IS_READ_ONLY, Session
from jobrunner.errors import ConnectError, JobrunnerError, UnfinishedError
from jobrunner.process.launcher import reworded
from jobrunner.process.logs import event
from jobrunner.supervisor.child import Child
from jobrunner.supervisor.config import Config
from jobrunner.supervisor.crashing_kinds import Deferral
from jobrunner.supervisor.deadlines import FROZEN_SECONDS, Kill
from jobrunner.supervisor.restarts import Restarts, has_worked, is_stable
from jobrunner.supervisor.shutdown import TICK_SECONDS, Shutdown
from jobrunner.supervisor.watcher import RECONNECT_SECONDS, SlotGroup, Watcher, is_locked_out
from jobrunner.worker.config import Mode

MAX_RETIRING: Final = 3  # beside the current child; enough for each of the default four workers to have a long job
START_SECONDS: Final = 300.0  # for a child's imports and checks
UNFINISHED: Final = "shut down with jobs still running; they were released or will be recovered: a longer --grace helps"
SLOW_START: Final = "a runner process did not start in time: look for an import that hangs, such as one that connects"


class Slot(threading.Thread):
    """Other threads only read its public attributes."""

    def __init__(self, config: Config, group: SlotGroup, shutdown: Shutdown, index: int) -> None:
        super().__init__(name="slot", daemon=True)
        self.error: JobrunnerError | None = None  # why the last child failed
        self.finished = False
        self.restarts = Restarts(config.mode)
        self._config = config
        self._group = group
        self._database = group.database
        self._shutdown = shutdown
        self._index = index
        self._lock = threading.Lock()
        self._woken = threading.Event()
        self._watchers: tuple[Watcher, ...] = ()  # oldest first, until their children's jobs have been recovered
        self._running: tuple[Child, ...] = ()  # those of their children whose exit has not been noted
        self._current: Child | None = None  # the newest, until it exits or hands over
        self._past_outcomes: Counter[str] = Counter()
        self._last_exit_at = -inf
        self._recycling = False  # the last child retired as planned
        self._is_stalled = False  # a worker is free, but no further child may start
        self._started_alone = True  # no other child of this slot was running when the newest began
        self._unfinished: UnfinishedError | None = None
        self._start_seconds = START_SECONDS

    @property
    def children(self) -> list[Child]:
        """The children that have started and not exited."""
        return [child for child in self._running if child.started]

    @property
    def workers(self) -> Counter[str]:
        """Its workers by state. Those that a retiring child uses are not free in the current one."""
        current = self._current
        total = sum((child.report.workers for child in self.children), Counter[str]())
        total["free"] = 0
        if current and current.started and current.report.needed_workers is None:
            total["free"] = max(0, current.started.concurrency - total["busy"])
        return total

    @property
    def outcomes(self) -> Counter[str]:
        """The outcomes of all its children so far."""
        with self._lock:
            return sum((watcher.outcomes for watcher in self._watchers), self._past_outcomes)

    @property
    def idle(self) -> bool:
        """Whether its child has found nothing to do since the others, whose jobs may enqueue more, have exited."""
        child = self._current
        is_alone = len(self._watchers) == 1
        return self.finished or (child is not None and is_alone and child.is_idle_since(self._last_exit_at))

    @property
    def ready(self) -> bool:
        child = self._current
        if child is None or child.started is None:
            return self._recycling
        return child.report.ready and not self._is_stalled and monotonic() - child.heard_at < FROZEN_SECONDS

    @property
    def healthy(self) -> bool:
        return all(watcher.healthy for watcher in self._watchers)

    def run(self) -> None:
        deferral = Deferral()
        while not self._shutdown.requests:
            try:
                watcher = self._start_child(deferral)
            except OSError as error:
                self._note_failure(JobrunnerError(f"cannot start a process: {error}: try fewer --processes"), None)
            else:
                self._wait_for_vacancy(watcher)
                deferral = watcher.deferral
                if watcher.child.drained and not self.error:
                    break
            if self._gives_up():
                break
            self._back_off()
        self._wait(lambda: not self._watchers)
        self.error = self._unfinished or self.error
        self.finished = True

    # -- replacing a child

    def _start_child(self, deferral: Deferral) -> Watcher:
        self._started_alone = not self._running
        child = Child(self._config.command, self._database, self._group.handle, deferral, self._index)
        watcher = Watcher(
            child,
            self._group,
            self._shutdown,
            grace_seconds=self._config.grace_seconds,
            start_seconds=self._start_seconds,
            on_progress=self._woken.set,
        )
        if self._group.started:
            self.error = None
        self._watchers += (watcher,)
        self._running += (child,)
        self._current = child
        self._share_workers()
        child.begin()
        watcher.start()
        return watcher

    def _wait_for_vacancy(self, watcher: Watcher) -> None:
        """Return when the current child has exited and its jobs are recovered, or can retire beside the next."""
        child = watcher.child
        while watcher in self._watchers:
            if child is self._current and self._may_overlap(child):
                if len(self._running) <= MAX_RETIRING:
                    self._note_success()
                    self._current = None
                    break
                self._note_stall(child)
            self._tick()
        self._is_stalled = False

    def _may_overlap(self, child: Child) -> bool:
        """Return whether a child has stopped claiming, and its replacement need not wait for its exit."""
        if child.started is None or child.started.is_exclusive or child.report.needed_workers is None:
            return False
        if child.drained or self._shutdown.requests or self._config.mode is Mode.ONCE:
            return False
        # A child that stops unplanned soon after its start may be failing, and then its replacement needs a backoff.
        return child.report.is_retiring or is_stable(child)

    def _share_workers(self) -> None:
        """Tell each child what the older ones still use. Those numbers only fall, so a late one does no harm."""
        workers = 0
        for older, child in enumerate(self._running):
            child.scoreboard.note_predecessors(workers=workers, is_slot_full=older >= MAX_RETIRING)
            workers += child.report.needed_workers or 0

    def _note_stall(self, child: Child) -> None:
        needed = sum(each.report.needed_workers or 0 for each in self._running)
        has_free_worker = child.started is not None and needed < child.started.concurrency
        is_stalled = has_free_worker and bool(child.report.needed_workers)  # without jobs, it is about to exit
        if is_stalled and not self._is_stalled:
            remedy = "raise --max-memory or --max-jobs, or give long jobs a runner of their own"
            pids = ",".join(str(each.pid) for each in self._running)
            event(logging.WARNING, "replacement_delayed", database=self._database.name, pids=pids, remedy=remedy)
        self._is_stalled = is_stalled

    # -- exits

    def _note_exit(self, child: Child, kill: Kill | None) -> None:
        """Log and count an exit. That of the current child also decides when the next one starts."""
        is_current = child is self._current
        self._running = tuple(each for each in self._running if each is not child)
        if is_current and child.has_retired:
            self._note_success()
        elif is_current:
            self.error = None
            self._recycling = False
            self.restarts.note_death(child, was_killed=kill is not None)
        if is_current:
            self._current = None
        if child.has_retired:
            self._group.count_exit("retired")
        elif kill:
            self._note_kill(child, kill)
        elif self._shutdown.requests:
            if child.started:
                self._unfinished = UnfinishedError(str(_error_of(child)))
        elif is_current:
            self._note_failure(_error_of(child), child)
        else:
            self._log_death(_error_of(child), child, restart_in_seconds=None)

    def _note_success(self) -> None:
        self.error = None
        self._recycling = True
        self.restarts.reset()

    def _note_kill(self, child: Child, kill: Kill) -> None:
        if kill.reason == "start":
            if self._config.mode is not Mode.SERVE:
                self._note_failure(JobrunnerError(SLOW_START), child)
                return
            if self._group.started:
                self._count_failure(JobrunnerError(SLOW_START), child)
            else:
                self._start_seconds *= 2  # so that an application that really needs longer starts in the end
        if self._shutdown.requests:
            self._unfinished = UnfinishedError(UNFINISHED)
        self._group.count_exit("killed")
        job_ids = ",".join(str(job.job_id) for job in kill.culprits or ()) or None
        name = self._database.name
        event(logging.ERROR, "process_killed", database=name, pid=child.pid, reason=kill.reason, job_ids=job_ids)

    def _note_failure(self, error: JobrunnerError, child: Child | None) -> None:
        self._count_failure(error, child)
        self._log_death(error, child, restart_in_seconds=None if self._gives_up() else self.restarts.backoff_seconds)

    def _count_failure(self, error: JobrunnerError, child: Child | None) -> None:
        self.error = error
        self._recycling = False
        # A retiring child may hold something that the new one needs, such as a port.
        has_other_cause = (child and has_worked(child)) or not self._started_alone or isinstance(error, ConnectError)
        # If the application connects by itself, an outage can show as any error.
        self.restarts.note_failure(is_failed_start=not has_other_cause and self._is_writable())

    def _log_death(self, error: JobrunnerError, child: Child | None, *, restart_in_seconds: float | None) -> None:
        self._group.count_exit("crashed")
        if self._group.started or self._database.name:  # otherwise the command is about to exit with this error
            event(
                logging.ERROR,
                "process_died",
                database=self._database.name,
                pid=child.pid if child else None,
                error=reworded(str(error)),
                restart_in_seconds=restart_in_seconds,
            )

    def _gives_up(self) -> bool:
        if self._shutdown.requests or self._config.mode is Mode.ONCE:
            return True
        if self._config.mode is Mode.SERVE:  # the supervisor decides, because it may have other databases
            return False
        return self.restarts.keep_failing or (self.error is not None and not self._group.started)

    def _is_reachable(self) -> bool:
        try:
            connect(self._group.target, "supervisor").close()
        except psycopg.Error:
            return False
        return True

    def _is_writable(self) -> bool:
        """During an outage, a standby or a pooler may still accept connections."""
        try:
            with closing(Session(self._group.target, "supervisor")) as session:
                return not session.run(IS_READ_ONLY)
        except psycopg.Error:
            return False

    # -- waiting

    def _back_off(self) -> None:
        self._pause(self.restarts.backoff_seconds)
        # A connection attempt costs far less than a process, so it can be frequent.
        while isinstance(self.error, ConnectError) and not self._shutdown.requests and not self._is_reachable():
            if is_locked_out(self._group):
                return
            self._pause(RECONNECT_SECONDS)

    def _pause(self, seconds: float) -> None:
        """Wait before the next start, but not beyond the exit of a retiring child, which may have been in the way."""
        until = monotonic() + seconds
        running = self._running
        self._wait(lambda: monotonic() >= until or self._shutdown.requests > 0 or self._running != running)

    def _wait(self, is_over: Callable[[], bool]) -> None:
        while not is_over():
            self._tick()

    def _tick(self) -> None:
        self._woken.wait(TICK_SECONDS)
        self._woken.clear()
        for watcher in self._watchers:
            if not (watcher.is_alive() or watcher.finished):
                raise RuntimeError(f"the watcher of process {watcher.child.pid} died")
            if watcher.has_exited and watcher.child in self._running:
                self._note_exit(watcher.child, watcher.kill)
            if watcher.finished and watcher.child not in self._running:
                self._forget(watcher)
        self._share_workers()

    def _forget(self, watcher: Watcher) -> None:
        self._last_exit_at = monotonic()
        with self._lock:
            self._past_outcomes += watcher.outcomes
            self._watchers = tuple(each for each in self._watchers if each is not watcher)


def _error_of(child: Child) -> JobrunnerError:
    if child.error:
        return child.error
    code = child.exit_code or 0
    how = f"was ended by signal {-code} ({signal.strsignal(-code)})" if code < 0 else f"exited with code {code}"
    return JobrunnerError(f"a runner process {how}: look for a crash in the log, or for a lack of memory")
