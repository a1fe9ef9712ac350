"""Compares the throughput of several systems on a machine whose speed changes within seconds.

Each system has a database and a worker for the whole comparison. In a round, each drains one small backlog, a slice,
while the other workers are suspended. Ratios are taken within a round, so that both sides have had the same machine.
A slice is timed whole, from the moment its worker resumes, so that every claim and every completion counts.

A worker is never suspended in the middle of a backlog: its timeouts would expire, and it would slow down afterwards.
"""

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP
from tempfile import TemporaryDirectory
from typing import Protocol

import psycopg
from drains import Drained, time_drain
from kit import Bench
from machine import signal_family
from queues import Queue, database, load, unfinished, worker
from tables import Connection, add_application_tables


class Contestant(Protocol):
    """Something that takes turns with the queues."""

    def load(self) -> None:
        """Prepare the backlog of the next slice."""

    def drain(self) -> Drained:
        """Work it off."""


@dataclass(slots=True)
class Slices:
    """What a contestant has reached in each round."""

    drains: list[Drained] = field(default_factory=list)

    @property
    def rates(self) -> list[float]:
        return [each.rate for each in self.drains]

    @property
    def cpu_microseconds(self) -> list[float]:
        return [each.cpu_microseconds for each in self.drains]


def measure_in_turn(
    bench: Bench, scenario: str, queues: Sequence[Queue], *others: Contestant
) -> dict[Queue | Contestant, Slices]:
    """Let the queues and others take turns, in this order and its reverse. Neighbors are compared most precisely.

    With --against, each queue of ours also runs as it was in those commits, and the ratios to them are reported.
    """
    earlier = {
        queue: [replace(queue, commit=commit) for commit in bench.options.against if not queue.driver]
        for queue in queues
    }
    with ExitStack() as stack:
        contestants: dict[Queue | Contestant, Contestant] = {
            each: stack.enter_context(_serving(bench, each)) for queue in queues for each in (queue, *earlier[queue])
        }
        results = _take_turns(bench, contestants | {other: other for other in others})
    for queue in queues:
        now = results[queue]
        for each in earlier[queue]:
            what = f"{queue.work.name}{f', --processes {queue.processes}' * (queue.processes > 1)}"
            then = results[each]
            bench.compare(scenario, what, now.rates, "jobs/s", then.rates, each.commit)
            cpu = f"{what}: CPU of the machine"
            bench.compare(scenario, cpu, now.cpu_microseconds, "µs/job", then.cpu_microseconds, each.commit)
    return results


def _take_turns(bench: Bench, contestants: dict[Queue | Contestant, Contestant]) -> dict[Queue | Contestant, Slices]:
    results = {key: Slices() for key in contestants}
    order = list(contestants)
    for finished in range(bench.options.slices):
        order = [key for key in order if not isinstance(key, Queue) or finished < key.max_slices]
        with ThreadPoolExecutor() as threads:  # all before the first drain, so that the drains follow closely
            list(threads.map(lambda key: contestants[key].load(), order))
        for key in order:
            results[key].drains.append(contestants[key].drain())
        order.reverse()
    return results


@dataclass(slots=True)
class _Served:
    """A queue with its database. Its worker starts for the first slice, and is suspended between slices."""

    bench: Bench
    queue: Queue
    dsn: str
    conn: Connection
    left: Callable[[], int]
    stack: ExitStack
    pid: int = 0

    @property
    def jobs(self) -> int:
        return slice_size(self.bench, min(self.queue.work.jobs, self.queue.max_jobs))

    def load(self) -> None:
        self.bench.rewind()
        if self.queue.on_redis:
            self.conn.execute("truncate bench_effect")
            load(self.queue, self.dsn, self.jobs)
        else:
            reload(self.queue, self.dsn, self.conn, self.jobs)
        if not self.queue.driver:  # an enqueue notifies only a runner that has lately announced that it waits
            self.conn.execute("select pg_notify('mdm_jobs', %s)", (self.queue.work.handler,))

    def drain(self) -> Drained:
        drained = time_drain(self.bench, self.queue, self.conn, self.jobs, self.left, self._resume)
        signal_family(self.pid, SIGSTOP)
        return drained

    def _resume(self) -> list[int]:
        if self.pid:
            signal_family(self.pid, SIGCONT)
        else:
            self.pid = self.stack.enter_context(worker(self.bench, self.queue, self.dsn)).pid
            self.stack.callback(signal_family, self.pid, SIGKILL)  # it is suspended, or has a job that never ends
        return [self.pid]


@contextmanager
def _serving(bench: Bench, queue: Queue) -> Iterator[Contestant]:
    """Set up a queue, and warm up its worker with a slice that does not count."""
    with ExitStack() as stack:
        log = stack.enter_context(TemporaryDirectory(prefix=bench.log.name, dir=bench.log.parent))
        bench = replace(bench, log=Path(log))
        dsn = stack.enter_context(database(bench, queue))
        conn_dsn = stack.enter_context(bench.empty_database()) if queue.on_redis else dsn
        conn = stack.enter_context(psycopg.connect(conn_dsn, autocommit=True))
        add_application_tables(conn)
        queue = replace(queue, application_dsn=conn_dsn)
        served = _Served(bench, queue, dsn, conn, stack.enter_context(unfinished(queue, dsn)), stack)
        served.load()
        served.drain()
        yield served


def slice_size(bench: Bench, jobs: int) -> int:
    """Return the number of jobs in a slice, which is smaller with --quick."""
    return jobs // 10 if bench.quick else jobs


def reload(queue: Queue, dsn: str, conn: Connection, jobs: int) -> None:
    """Replace the jobs and rows of the last slice with a new backlog, so that every slice begins in the same state."""
    conn.execute(f"delete from {queue.table} where {queue.finished}".encode())
    conn.execute("truncate bench_effect")
    load(queue, dsn, jobs)
    conn.execute(f"vacuum analyze {queue.table}".encode())
