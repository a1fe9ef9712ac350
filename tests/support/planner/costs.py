"""Counts what each step of a plain job costs. A real runner's parts take their turns in the test's thread."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from inspect import CO_GENERATOR
from pathlib import Path
from time import monotonic
from types import FrameType
from typing import Any, LiteralString, NamedTuple

import psycopg

import jobrunner
from jobrunner import Context, Jobs
from jobrunner.db.connect import Target
from jobrunner.deploy.registration import register
from jobrunner.worker.config import RunnerConfig
from jobrunner.worker.leases import Lease
from jobrunner.worker.runner import Runner
from planner.plans import NEITHER_SWEEP_NOR_SURVEY, Connection

WARM_UP_ROUNDS = 7  # the driver and PL/pgSQL each settle on their plans after five calls
ROUNDS = 3  # the cheapest counts, because now and then a row needs a new page
PACKAGE = str(Path(jobrunner.__file__).parent)
# The buffers of a statement include those of the statements inside it.
TOTALS: LiteralString = """
    select coalesce(sum(calls), 0)::int,
      coalesce(sum(shared_blks_hit + shared_blks_read) filter (where toplevel), 0)::int
    from pg_stat_statements(false)
"""
UNTRACKED = "-c pg_stat_statements.track=none"
SERVER_OPTIONS = {
    "shared_preload_libraries": "pg_stat_statements",
    "pg_stat_statements.track": "all",
    "autovacuum": "off",
}


class Cost(NamedTuple):
    statements: int  # those inside functions and triggers too
    buffers: int
    calls: int  # of the package's own Python functions


def python_calls(action: Callable[[], object]) -> int:
    """Generators do not count, because each resumption looks like a call, and some resume until the server answers."""
    calls = 0

    def count(frame: FrameType, event: str, _: object) -> None:
        nonlocal calls
        code = frame.f_code
        is_function = not code.co_flags & CO_GENERATOR
        calls += event == "call" and is_function and code.co_filename.startswith(PACKAGE)

    before = sys.getprofile()
    sys.setprofile(count)
    try:
        action()
    finally:
        sys.setprofile(before)
    return calls


def application(kind_count: int) -> tuple[Jobs, Any]:
    """Return the handlers, and the only kind that gets jobs. It writes a row if its job asks for that."""
    jobs = Jobs()

    def handler(ctx: Context, writes: bool = False) -> None:
        if writes:
            ctx.write("insert into effect values (%s)", [1])

    kinds = [jobs.handler(f"kind_{number}")(handler) for number in range(kind_count)]
    return jobs, kinds[0]


class Life:
    """Takes jobs through their life, `size` at a time."""

    def __init__(
        self, monitor: Connection, producer: Connection, jobs: Jobs, kind: Any, runner: Runner, size: int
    ) -> None:
        self._monitor = monitor
        self._producer = producer
        self._jobs = jobs
        self._kind = kind
        self._runner = runner
        self._size = size
        self._claimed: list[Lease] = []
        runner._workers.dispatch = self._claimed.extend

    def costs(self) -> dict[str, Cost]:
        """Return the cost of each step."""
        for _ in range(WARM_UP_ROUNDS):
            self._round()
        rounds = [self._round() for _ in range(ROUNDS)]
        return {step: Cost(*map(min, *(each[step] for each in rounds), strict=False)) for step in rounds[0]}

    def _round(self) -> dict[str, Cost]:
        runner, done = self._runner, self._runner.totals.done
        runner._heartbeat.announcer.announce(runner._heartbeat.session, force=True)  # so that enqueues notify
        costs = {"enqueue": self._cost(lambda: self._enqueue(writes=False)), "claim": self._claim()}
        costs["completion"] = self._cost(lambda: self._run(runner._completer.turn))
        self._enqueue(writes=True)
        self._claim()
        costs["write"] = self._cost(lambda: self._run(runner._committer.turn, runner._committer.turn))
        costs["empty_claim"] = self._claim()
        assert runner.totals.done == done + 2 * self._size
        return costs

    def _enqueue(self, *, writes: bool) -> None:
        if self._size == 1:
            self._kind.enqueue(self._producer, writes)
        else:
            self._jobs.enqueue_many(self._producer, [self._kind.new(writes) for _ in range(self._size)])

    def _claim(self) -> Cost:
        fetcher = self._runner._fetcher
        fetcher.session.connection().execute(NEITHER_SWEEP_NOR_SURVEY.replace("true", "false"))  # for the session
        fetcher._wakeups.claims.expect_jobs()
        return self._cost(lambda: fetcher._claim_and_dispatch(monotonic()))

    def _run(self, *turns: Callable[[], None]) -> None:
        """Run the handlers as a worker does, and then store their outcomes."""
        runner = self._runner
        assert len(self._claimed) == self._size
        for lease in self._claimed:
            runner._leases.start(lease, runner._maintenance.session)
            runner._workers._executor.run(lease, runner._maintenance.session)
        self._claimed.clear()
        for turn in turns:
            turn()

    def _cost(self, action: Callable[[], object]) -> Cost:
        [before] = self._monitor.execute(TOTALS)
        calls = python_calls(action)
        [after] = self._monitor.execute(TOTALS)
        return Cost(after[0] - before[0], after[1] - before[1], calls)


@contextmanager
def life(dsn: str, *, kind_count: int, size: int) -> Iterator[Life]:
    """The server needs SERVER_OPTIONS, and the database that extension and a table `effect`."""
    jobs, kind = application(kind_count)
    register(dsn, jobs)
    runner = Runner(RunnerConfig(Target(dsn), dict(jobs), concurrency=size + 1, listen=Target(dsn)))
    runner.prepare()
    try:
        with (
            psycopg.connect(dsn, autocommit=True, options=UNTRACKED) as monitor,
            psycopg.connect(dsn, autocommit=True) as producer,
        ):
            yield Life(monitor, producer, jobs, kind, runner, size)
    finally:
        for service in runner._services:
            service.close()
