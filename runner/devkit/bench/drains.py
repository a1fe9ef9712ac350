"""Times one drain of a backlog, until the last completion is stored, and what it costs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass
from time import monotonic, sleep
from typing import Final

import psycopg
from kit import Bench
from machine import Stopwatch, family_mb, wal_bytes
from queues import OURS, Queue, load, unfinished, worker
from tables import Connection, settle, together, wait_until

LONGEST_SECONDS: Final = 60.0
LOOK_SECONDS: Final = 0.2
WARM_UP_SHARE: Final = 0.2  # of the jobs; meanwhile, a new runner starts and opens its connections


@dataclass(frozen=True, slots=True)
class Drained:
    """The result of a drain. CPU is that of the whole machine, memory that of the largest worker with its children."""

    rate: float
    cpu_microseconds: float = 0.0
    wal_bytes: float = 0.0
    resident_mb: float = 0.0


def load_and_drain(bench: Bench, queue: Queue, dsn: str, jobs: int) -> Drained:
    """Enqueue so many jobs of ours, let the server come to rest, and drain them with a new runner."""
    load(queue, dsn, jobs)
    with psycopg.connect(dsn, autocommit=True) as conn:
        settle(conn)
        return drain_loaded(bench, queue, dsn, conn, jobs)


def drain_loaded(bench: Bench, queue: Queue, dsn: str, conn: Connection, jobs: int, commands: int = 1) -> Drained:
    """Drain so many due jobs of ours with new runners, which all begin together."""
    bench.forget()
    with unfinished(OURS, dsn) as left, ExitStack() as stack:

        def start() -> list[int]:
            with together(dsn, commands) if commands > 1 else nullcontext():
                return [stack.enter_context(worker(bench, queue, dsn)).pid for _ in range(commands)]

        return time_drain(bench, queue, conn, jobs, left, start, warm_up=int(WARM_UP_SHARE * jobs))


def time_drain(
    bench: Bench,
    queue: Queue,
    conn: Connection,
    jobs: int,
    left: Callable[[], int],
    start: Callable[[], Sequence[int]],
    warm_up: int = 0,
) -> Drained:
    """Call `start`, which lets the workers begin and returns their process IDs, and time the jobs.

    The clock starts once `warm_up` jobs have begun. That would be unfair between different queues, because each has
    claimed a different number of the other jobs by then.
    """
    wal = wal_bytes(conn)
    rest = int(queue.work.beside_computing)  # that job never ends
    stopwatch = Stopwatch()
    pids = start()
    if warm_up:
        wait_until(lambda: bench.started() > warm_up, LONGEST_SECONDS, f"the start of {queue.name} ({queue.work.name})")
        stopwatch = Stopwatch()
    resident = _watch(lambda: bench.started() >= jobs and left() <= rest, pids)
    seconds, cpu_seconds = stopwatch.read()
    done = (jobs if queue.driver else bench.started()) - (left() - rest)
    if done != jobs:
        raise SystemExit(f"bench: {queue.name} completed {done} of {jobs} jobs ({queue.work.name})")
    wal = wal_bytes(conn) - wal
    if queue.work.writes:
        _check_rows(conn, queue, jobs)
    timed = jobs - warm_up
    return Drained(timed / seconds, cpu_seconds / timed * 1e6, wal / jobs, resident)


def _check_rows(conn: Connection, queue: Queue, jobs: int) -> None:
    """End the run unless each job wrote exactly one row."""
    [(rows, writers)] = conn.execute("select count(*), count(distinct job_id) from bench_effect").fetchall()
    if not rows == writers == jobs:
        raise SystemExit(
            f"bench: {queue.name} completed {jobs} jobs, but wrote {rows} rows for {writers} jobs ({queue.work.name})"
        )


def _watch(over: Callable[[], bool], pids: Sequence[int]) -> float:
    """Wait until all is over, or for the longest time; return the memory of the largest process meanwhile."""
    resident, look_at, limit = 0.0, 0.0, monotonic() + LONGEST_SECONDS
    while True:
        if monotonic() > look_at:
            resident = max(resident, *map(family_mb, pids))
            look_at = monotonic() + LOOK_SECONDS
        if over() or monotonic() > limit:
            return resident
        sleep(0.005)
