"""The committer: one thread that commits what handlers recorded with `ctx.write`, for many jobs at a time.

A shared transaction never fails a job, and is cancelled if it takes long. A job that may be the cause is handed to
`LoneCommits`, and the statements of the others are sent again.
"""

from collections import deque
from collections.abc import Callable, Hashable, Iterator
from contextlib import nullcontext, suppress
from math import inf
from queue import Empty, SimpleQueue
from time import monotonic, sleep
from typing import Final

import psycopg

from jobrunner.db.connect_failures import is_login_refused
from jobrunner.db.libpq import CancelIgnored
from jobrunner.db.queries.worker import extend_jobs
from jobrunner.db.reconnect import is_transient
from jobrunner.worker.finish.completer import GATHER_SECONDS, GATHERED_ENOUGH, SLOW, Completer
from jobrunner.worker.finish.writes.lone_commits import IDLE_SECONDS, QUICK_TIMEOUT_SECONDS, LoneCommits, Uncommitted
from jobrunner.worker.finish.writes.switch_interval import needs_short_interval, short_interval
from jobrunner.worker.finish.writes.transaction import Cause, CommitFailure, Committed, commit
from jobrunner.worker.leases import Finish, keys
from jobrunner.worker.runtime import Runtime
from jobrunner.worker.service import Service

MAX_JOBS: Final = 500  # in one transaction
MAX_BYTES: Final = 8 * 2**20  # a transaction takes no further job beyond this
MAX_SHARED_WAIT: Final = 65536  # characters; enqueuing more children would hold up the other jobs
# A transaction is slow if it is cancelled, or if its statements exceed both of these on the server: its jobs would be
# done sooner side by side. The network and the commit do not count, because sharing saves those.
SLOW_SECONDS: Final = 0.1
SLOW_SECONDS_PER_JOB: Final = 0.002
UNSHARED_SECONDS: Final = 5.0  # after two slow transactions within this time, a kind commits job by job for as long
# So many jobs, for each one of the last round, may wait for their commit without counting against the concurrency.
# However long a commit takes, the groups then grow until they keep up with the handlers.
ALLOWANCE: Final = 3
MAX_ALLOWANCE: Final = 2 * MAX_JOBS

Group = list[Uncommitted]  # jobs of one kind


class Committer(Service):
    """Commits the writes of all threads. The caller must hold the right to end the job (`Leases.end`)."""

    def __init__(
        self,
        runtime: Runtime,
        completer: Completer,
        on_progress: Callable[[], None],
        longest_run_seconds: Callable[[], float],
    ) -> None:
        """`on_progress` is called when `backlog` has shrunk."""
        super().__init__("committer", runtime.config, runtime.outages)
        self._runtime = runtime
        self._step: object = None
        self._on_progress = on_progress
        self._longest_run_seconds = longest_run_seconds
        self._alone = LoneCommits(runtime, completer, on_progress)
        self._inbox: SimpleQueue[Uncommitted | None] = SimpleQueue()
        self._groups: deque[Group] = deque()
        self._grouped = 0  # jobs that have left the inbox, and are still this thread's
        self._committed = 0  # jobs, since the last collection
        self._allowance = 0
        self._slow_at: dict[str, float] = {}  # by kind
        self._unshared_until: dict[str, float] = {}
        self.sessions += self._alone.sessions

    @property
    def backlog(self) -> int:
        """How many of the jobs that wait for their commit count against the concurrency, so that none pile up."""
        return max(0, self._inbox.qsize() + self._grouped - self._allowance) + self._alone.backlog

    @property
    def is_idle(self) -> bool:
        """Whether no job waits for its commit."""
        return self._inbox.empty() and not self._grouped and self._alone.is_idle

    @property
    def steps(self) -> list[Hashable]:
        """What is under way and should be brief, for StallWatch. A lone commit may wait for locks, and take long."""
        return [self._step, *self._alone.reporting]

    def submit(self, job: Uncommitted) -> None:
        """Take over a job whose handler has returned, or waits."""
        waits = job.outcome.waits
        if job.outcome.result is not None:
            self._runtime.leases.hold_result(job.lease, job.outcome.result)
        # A shared commit must lock its jobs in the order of their IDs, or it could deadlock with a cancellation.
        if job.writes.locks_job or (waits is not None and sum(map(len, waits)) > MAX_SHARED_WAIT):
            self._alone.submit(job)
        else:
            self._inbox.put(job)

    def wake(self) -> None:
        self._inbox.put(None)

    def turn(self) -> None:
        """Commit one group. An outage ends the turn, and the group stays for the next."""
        self._step = None
        if not self._groups:
            self._collect()
            return
        group = self._groups[0]
        try:
            repeats = self._commit(group)
        except psycopg.Error as error:
            if is_transient(error) and not (is_login_refused(error) or self._runtime.stopped.is_set()):
                raise
            repeats = self._separate(group)
        self._groups.popleft()
        self._groups.extend(filter(None, repeats))  # behind the other kinds, which have waited for this one
        self._grouped -= len(group) - sum(map(len, repeats))
        if not self._groups:
            self._allowance = min(ALLOWANCE * self._committed, MAX_ALLOWANCE)
            self._committed = 0
        self._on_progress()

    def close(self) -> None:
        self.session.close()
        self._alone.close()

    def _collect(self) -> None:
        """Wait for jobs, and sort all that have arrived into groups."""
        arrivals: dict[str, Group] = {}
        with suppress(Empty):
            job = self._wait()
            while job is not None:
                self._grouped += 1
                arrivals.setdefault(job.lease.row.job_kind, []).append(job)
                job = self._inbox.get_nowait()
        for jobs in arrivals.values():
            sharing = self._without_repeated_notifications(jobs)
            self._grouped -= len(jobs) - len(sharing)
            self._groups.extend(filter(None, _groups(sharing)))

    def _without_repeated_notifications(self, jobs: Group) -> Group:
        """PostgreSQL merges the equal notifications of a transaction, so a job that repeats one commits alone."""
        sent: set[Hashable] = set()
        sharing = []
        for job in jobs:
            if sent.isdisjoint(job.writes.notifications):
                sent.update(job.writes.notifications)
                sharing.append(job)
            else:
                self._alone.submit(job)
        return sharing

    def _wait(self) -> Uncommitted | None:
        try:
            first = self._inbox.get(timeout=IDLE_SECONDS if self.session.current else None)
        except Empty:
            self._allowance = 0
            self.session.close()
            raise
        if first is not None and not first.lease.row.limited and self._inbox.qsize() < GATHERED_ENOUGH:
            sleep(GATHER_SECONDS)
        return first

    def _commit(self, group: Group) -> list[Group]:
        """Try one transaction. Returns the jobs that are to be sent again."""
        kind = group[0].lease.row.job_kind
        if monotonic() < self._unshared_until.get(kind, 0.0):
            return self._separate(group)
        if any(job.lease.finish is Finish.SENT for job in group):  # the answer to their commit was lost
            return [self._without_lost(group)]
        may_hurry = len(group) > 1 and not self._runtime.config.embedded  # the interval is the application's to set
        is_hurried = may_hurry and needs_short_interval(group, self._longest_run_seconds)
        with short_interval() if is_hurried else nullcontext():
            result = self._try(group)
        if isinstance(result, CommitFailure):
            if result.error.sqlstate in SLOW:
                self._note_slow(kind)
            return self._recover(group, result)
        if result.write_seconds > max(SLOW_SECONDS, SLOW_SECONDS_PER_JOB * len(group)):
            self._note_slow(kind)
        self._committed += len(group)
        self._runtime.reporter.note_stored([(job.lease.row, job.outcome) for job in group])
        self._runtime.leases.forget(job.lease for job in group)
        return []

    def _try(self, group: Group) -> Committed | CommitFailure:
        idle_seconds = self._runtime.kinds[group[0].lease.row.job_kind].stale_ttl_seconds
        self.session.connection()
        self._step = object()
        began = monotonic()
        self.session.begin(idle_seconds, is_shared=len(group) > 1)
        round_trip_seconds = monotonic() - began
        cancel_at = began + 2 * round_trip_seconds + QUICK_TIMEOUT_SECONDS
        return commit(
            self.session,
            {job.lease: job.outcome for job in group},
            [job.writes.statements for job in group],
            idle_seconds=idle_seconds,
            lock_seconds=QUICK_TIMEOUT_SECONDS,
            must_cancel=lambda: monotonic() > cancel_at,
        )

    def _recover(self, group: Group, failure: CommitFailure) -> list[Group]:
        """Take out the job that may have caused a failure, or else halve the group to find it."""
        if failure.cause is Cause.BAD_SESSION:
            raise failure.error
        if isinstance(failure.error, CancelIgnored):  # the culprit is unknown, and each halving would take as long
            self._unshared_until[group[0].lease.row.job_kind] = monotonic() + UNSHARED_SECONDS
            return self._separate(group)
        if failure.culprit is not None:
            self._alone.submit(group[failure.culprit])
            return [group[: failure.culprit], *_halves(group[failure.culprit + 1 :])]  # many of the rest may fail too
        if failure.cause is Cause.LEASE_LOST:
            valid = self._without_lost(group)
            if len(valid) < len(group):
                return [valid]
        return _halves(group) if len(group) > 1 else self._separate(group)

    def _without_lost(self, group: Group) -> Group:
        """Report the jobs whose leases are no longer valid, and return the others."""
        lost = self.session.run(extend_jobs(*keys(job.lease for job in group)))
        valid = []
        for job in group:
            if job.lease.row.lease_no in lost:
                self._alone.report_lost(job)
            else:
                job.lease.finish = Finish.NONE
                valid.append(job)
        return valid

    def _separate(self, group: Group) -> list[Group]:
        for job in group:
            self._alone.submit(job)
        return []

    def _note_slow(self, kind: str) -> None:
        now = monotonic()
        if now - self._slow_at.get(kind, -inf) < UNSHARED_SECONDS:
            self._unshared_until[kind] = now + UNSHARED_SECONDS
        self._slow_at[kind] = now


def _groups(jobs: Group) -> Iterator[Group]:
    """Cut jobs into groups that fit one transaction."""
    group: Group = []
    size_bytes = 0
    wait_characters = 0
    for job in jobs:
        if len(group) >= MAX_JOBS or size_bytes >= MAX_BYTES or wait_characters >= MAX_SHARED_WAIT:
            yield group
            group = []
            size_bytes = 0
            wait_characters = 0
        group.append(job)
        size_bytes += job.writes.size_bytes + len(job.outcome.result or "")
        wait_characters += sum(map(len, job.outcome.waits or ()))
    yield group


def _halves(group: Group) -> list[Group]:
    middle = len(group) // 2
    return [group[:middle], group[middle:]]
