"""Times one drain of a backlog, until the last completion is stored, and what it costs."""

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from time import monotonic, sleep
from typing import Final

import psycopg
from kit import Bench
from machine import Stopwatch, family_mb, wal_bytes
from queues import OURS, Queue, load, unfinished, worker
from tables import Connection, settle

LONGEST_SECONDS: Final = 60.0
LOOK_SECONDS: Final = 0.2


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
    with psycopg.connect(dsn, autocommit=True) as conn, unfinished(OURS, dsn) as left, ExitStack() as stack:
        settle(conn)
        bench.forget()

        def start() -> list[int]:
            return [stack.enter_context(worker(bench, queue, dsn)).pid]

        return time_drain(bench, queue, conn, jobs, left, start)


def time_drain(
    bench: Bench,
    queue: Queue,
    conn: Connection,
    jobs: int,
    left: Callable[[], int],
    start: Callable[[], Sequence[int]],
) -> Drained:
    """Call `start`, which lets the workers begin and returns their process IDs, and time the jobs."""
    wal = wal_bytes(conn)
    rest = int(queue.work.beside_computing)  # that job never ends
    stopwatch = Stopwatch()
    pids = start()
    resident = _watch(lambda: bench.started() >= jobs and left() <= rest, pids)
    seconds, cpu_seconds = stopwatch.read()
    done = (jobs if queue.driver else bench.started()) - (left() - rest)
    if done != jobs:
        raise SystemExit(f"bench: {queue.name} completed {done} of {jobs} jobs ({queue.work.name})")
    wal = wal_bytes(conn) - wal
    if queue.work.writes:
        _check_rows(conn, queue, jobs)
    return Drained(jobs / seconds, cpu_seconds / jobs * 1e6, wal / jobs, resident)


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
