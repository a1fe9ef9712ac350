"""The fetcher: claims jobs for all workers, a little ahead of them."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from math import inf
from time import monotonic
from typing import Final

import psycopg

from jobrunner.db.backoff import Database, passes
from jobrunner.db.call import first_line
from jobrunner.db.queries.producer import count_open, count_waiting
from jobrunner.db.queries.upkeep import run_schedules
from jobrunner.db.queries.worker import claim_job, release_claims
from jobrunner.job import ClaimedRow
from jobrunner.logs import event
from jobrunner.metrics.meter import Meter
from jobrunner.worker.completer import Completer
from jobrunner.worker.floor import Floor
from jobrunner.worker.heartbeat import Heartbeat
from jobrunner.worker.leases import Lease, Leases
from jobrunner.worker.listener import Listener
from jobrunner.worker.plan import Mode, Plan
from jobrunner.worker.rate_limits import RateLimits
from jobrunner.worker.service import Service

AHEAD_SECONDS: Final = 0.1  # about so much work waits for the workers
MAX_JOBS: Final = 500  # of one claim
MAX_HELD: Final = 5000  # of the process, with those whose end is not told yet
UNTAKEN_SECONDS: Final = 1.0  # what no worker takes for so long is given back: another process may be free
UNTOLD_SECONDS: Final = 0.01  # how often to look whether the completer is through with what keeps a claim waiting
FIRST_POLL_SECONDS: Final = 0.05  # after work; doubled up to the longest
LONGEST_POLL_SECONDS: Final = 1.0
THROTTLED_POLL_SECONDS: Final = 0.1  # while jobs wait for tokens: nobody notifies when one is there
SOONEST_SECONDS: Final = 0.1  # between two looks at the schedules: at the moment of the next slot, not before this
LOOK_SECONDS: Final = 0.9  # and not after this,
HEARD_SECONDS: Final = 10.0  # or this, where a notification tells of new ones
FAULTY_SECONDS: Final = 60.0  # when a look is refused
ALONE_SECONDS: Final = 10.0  # that a job runs alone
THROTTLE_GROWTH: Final = 4  # a claim of which nothing may run is followed by one so many times larger


class Fetcher(Service):
    """Claims for all workers of the process."""

    def __init__(
        self, plan: Plan, leases: Leases, completer: Completer, heartbeat: Heartbeat, limits: RateLimits,
        meter: Meter, database: Database,
    ) -> None:  # fmt: skip
        super().__init__("fetcher", plan, database)
        self._listener = Listener(plan, self.session, database)
        self.sessions += self._listener.sessions
        self.claiming = False  # a claim is under way, or its answer got lost: its jobs are not held yet
        self.through = False  # it claims no more: it was told to stop, or nothing is left for a pool that ends itself
        self._plan, self._leases, self._completer = plan, leases, completer
        self._heartbeat, self._limits, self._meter, self._database = heartbeat, limits, meter, database
        self._floor = Floor(exact_only=plan.mode is not Mode.SERVE)
        self._suspect: Lease | None = None  # a job that is to have the process to itself
        self._claim_at = 0.0  # not before
        self._schedules_at = 0.0
        self._pause = FIRST_POLL_SECONDS
        self._stride, self._waiting = 0, 0  # a claim is at least so large; so many jobs waited for a limit
        self._ahead = 0  # how many jobs may wait for the workers
        self._low = 1  # so many workers have to be free for a claim; below 0: so few jobs may wait for them
        self._measured_at, self._turns = monotonic(), 0

    def wake(self) -> None:
        self._listener.wake()

    def turn(self) -> None:
        """Claim what the workers need next, or sleep until they do."""
        now = monotonic()
        if self.claiming:
            self._return_unheard()
        if self._suspect is not None:
            self._isolate(self._suspect, now)
        if now - self._leases.handed_at >= UNTAKEN_SECONDS:
            self._leases.handed_at = inf
            handed_out = [lease for lease in self._leases.held if lease.handed_at]
            self._completer.give_back(handed_out, "behind a long handler")
        self._measure(now)
        if self.through:
            self._schedules_at = inf
        elif now >= self._schedules_at:
            self._run_schedules()
        # Said before the look at what there is room for: a worker that becomes free after that wakes this thread.
        self._leases.low = self._low if now >= self._claim_at else inf
        self.claiming = True  # before the look at the stop
        if (limit := self._limit(now)) > 0:
            idle = not self._leases.count  # before the claim: what ends during it may have to come again
            self._accept(self._claim(limit), limit, idle=idle)
        self.claiming = False
        if limit <= 0:
            self._sleep(now)

    def _run_schedules(self) -> int:
        """Let jobs of schedules and batches start, and find out when to look again; a fault there holds up no claim."""
        jobs, pause = 0, FAULTY_SECONDS
        try:
            jobs, has_batches, next_seconds = self.session.run(run_schedules())
            longest = HEARD_SECONDS if self._listener.hears and not has_batches else LOOK_SECONDS
            pause = min(max(SOONEST_SECONDS, next_seconds), longest)
        except psycopg.Error as error:
            if passes(error):
                raise
            event(logging.ERROR, "schedules_refused", error=first_line(error), sqlstate=error.sqlstate)
        self._schedules_at = monotonic() + pause
        if jobs:
            self._claim_at = 0.0
        return jobs

    def _measure(self, now: float) -> None:
        """See how many jobs the workers do in AHEAD_SECONDS; nothing waits behind handlers that take longer."""
        seconds, turns = now - self._measured_at, self._leases.turns - self._turns
        if seconds > AHEAD_SECONDS / 2:
            quick = turns > self._plan.concurrency
            self._ahead = min(3 * MAX_JOBS, int(turns * AHEAD_SECONDS / seconds)) if quick else 0
            self._low = -(self._ahead * 2 // 3) if self._ahead else 1
            self._measured_at, self._turns = now, self._leases.turns

    def _limit(self, now: float) -> int:
        """How many jobs to claim: one for each free worker, and some ahead; 0 = not now."""
        free = self._leases.free
        if now < self._claim_at or self._suspect or self.through:
            return 0
        if self._plan.mode is Mode.ONCE:
            return 1
        limit = min(max(free + self._ahead, self._stride), MAX_JOBS, MAX_HELD - self._leases.count)
        return limit if free >= self._low else 0

    def _claim(self, limit: int) -> Sequence[ClaimedRow]:
        plan, began = self._plan, monotonic()
        claim = claim_job(
            worker_id=plan.runner_id, kinds=plan.kinds, tenant_ids=plan.tenant_ids, limit=limit,
            floor=self._floor.next(began), durable=not self._database.trusted,
        )  # fmt: skip
        rows = self.session.run(claim)
        self._floor.claimed(rows, began, monotonic())
        return rows

    def _return_unheard(self) -> None:
        """Give back what was claimed by a call whose answer got lost: nobody else would before the stale TTL."""
        known = [lease.row.id for lease in self._leases.held]
        try:
            found = self.session.run(release_claims(worker_id=self._plan.runner_id, known_ids=known))
        except psycopg.Error as error:
            self.claiming = passes(error)  # else they are left to recovery
            raise
        self.claiming = False
        if found:
            event(logging.WARNING, "jobs_released", count=len(found), reason="the answer to their claim was lost")

    def _accept(self, rows: Sequence[ClaimedRow], limit: int, *, idle: bool) -> None:
        """Hand out what may run, put off what has no token (S7.4), and say when to claim again."""
        now, full = monotonic(), len(rows) >= limit
        allowed, refused = self._limits.sort(rows)
        leases = [Lease(row, now) for row in allowed]
        self._leases.add(leases)
        for row, seconds in refused:
            self._leases.add([lease := Lease(row, now)])
            self._completer.give_back([lease], "rate limit", seconds)
        if leases and leases[0].row.run_alone:
            self._suspect = leases[0]
        elif leases:
            self._leases.hand_out(leases)
        self._meter.claimed(allowed)
        self._meter.throttled([row for row, _ in refused])
        self._heartbeat.claimed(full=full)
        self._stride = min(MAX_JOBS, THROTTLE_GROWTH * len(rows)) if refused and not allowed else 0
        took_all = not (full or refused or self._suspect)
        self._claim_at = now + self._pause if not rows or (took_all and self._listener.hears) else 0.0
        longest = THROTTLED_POLL_SECONDS if self._limits.awaited else LONGEST_POLL_SECONDS
        self._pause = FIRST_POLL_SECONDS if rows else min(self._pause * 2, longest)
        if self._plan.mode is Mode.ONCE or (not rows and idle and self._is_nothing_left()):
            self.through = True

    def _is_nothing_left(self) -> bool:
        """Whether a claim that found nothing was the last: with --drain-all when no job will become due either."""
        plan = self._plan
        # the last job of a batch may just have ended
        if plan.mode is Mode.SERVE or self._run_schedules():
            return False
        if plan.mode is Mode.DRAIN:  # a claim that finds only jobs which have to wait stops after some thousands
            before, self._waiting = self._waiting, self.session.run(count_waiting(kinds=plan.kinds))
            return self._waiting <= before
        return not self.session.run(count_open(kinds=plan.kinds, tenant_ids=plan.tenant_ids))

    def _isolate(self, suspect: Lease, now: float) -> None:
        """Give a job that runs alone (D3) the process to itself for a while, since it may have killed another one.

        It is handed out once nothing else is new at work. A killer mostly kills soon: after ALONE_SECONDS others
        follow, or they would stand still for as long as a long job runs.
        """
        if suspect.ending or (suspect.handed_at and now - suspect.handed_at > ALONE_SECONDS):
            self._suspect = None
        elif not suspect.handed_at:
            others = [lease for lease in self._leases.held if lease is not suspect]
            if suspect.row.recoveries > 1 and any(each.row.run_alone and each.row.recoveries > 1 for each in others):
                # two that were in more than one crash never run at the same time
                self._completer.give_back([suspect], "another job runs alone", ALONE_SECONDS)
            elif all(lease.started_at and now - lease.started_at > ALONE_SECONDS for lease in others):
                self._leases.hand_out([suspect])

    def _sleep(self, now: float) -> None:
        """Sleep until a worker needs a job, a notification comes, or something is due."""
        seconds = LONGEST_POLL_SECONDS if now >= self._claim_at else self._claim_at - now
        seconds = min(seconds, max(0.0, min(self._schedules_at, self._leases.handed_at + UNTAKEN_SECONDS) - now))
        if self._suspect or self._leases.count >= MAX_HELD or self._plan.mode is Mode.DRAIN:
            seconds = UNTOLD_SECONDS
        heard = self._listener.wait(seconds)
        if not heard.isdisjoint(self._plan.handlers) or (self._plan.mode is Mode.DRAIN and not self._leases.count):
            self._claim_at, self._pause = 0.0, FIRST_POLL_SECONDS
        if "schedules" in heard:
            self._schedules_at = 0.0
        # The first is what the listener sends itself when it has connected: a stop may have come before.
        if not heard.isdisjoint((self._plan.runner_id, f"stop {self._plan.runner_id}")):
            self._heartbeat.wake()
