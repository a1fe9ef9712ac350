"""What the cases of the scenario `fleet` share: a hosted database, its runners, an application, and what is counted."""

import random
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from subprocess import Popen
from tempfile import TemporaryDirectory
from time import sleep, time
from typing import Final

import psycopg
from hosting import delay_proxy, synchronous_standby
from kit import Bench
from machine import CORES, Stopwatch
from psycopg.types.json import Jsonb
from queues import Queue, database, worker
from tables import Connection, number_of, wait_until

# These four are multiplied by the stretch.
ROUND_TRIP_SECONDS: Final = 0.0015
COMMIT_SECONDS: Final = 0.005
JOB_SECONDS: Final = 0.2  # on average
APPLICATION_WORK_SECONDS: Final = 0.003

WORKERS: Final = 4  # of a runner with a backlog
BATCH_SIZE: Final = 100
# An application with little traffic has few connections, so that each has planned its statements after the warm-up.
CLIENTS: Final = 16
FEW_CLIENTS: Final = 4
LITTLE_TRAFFIC: Final = 50  # transactions a second
INSERT: Final = "insert into bench_effect values (0)"
RUNNERS: Final = "select count(*) from mdm.aa_job_runner where kinds <> '{}'"
CALLS: Final = "select coalesce(sum(calls), 0) from pg_stat_user_functions where schemaname = 'mdm' and funcname = '{}'"


@dataclass(frozen=True, slots=True)
class Window:
    """The measured part of a case, by the wall clock, and what was counted in it."""

    began: float
    ended: float
    busy: float  # part of all cores
    claims: int
    schedule_runs: int

    @property
    def seconds(self) -> float:
        return self.ended - self.began

    def __contains__(self, at: float) -> bool:
        return self.began <= at < self.ended


@dataclass(frozen=True, slots=True)
class Fleet:
    """The database and runners of one case. Rates and times are given at full size, and stretched here."""

    bench: Bench
    queue: Queue
    stretch: float
    dsn: str  # without the proxy
    conn: Connection
    stack: ExitStack

    @property
    def distant_dsn(self) -> str:
        return self.dsn.replace(f"port={self.bench.server.port}", f"port={self.queue.worker_port}")

    @property
    def warm_up_seconds(self) -> int:
        return 1 if self.bench.quick else 5

    @property
    def seconds(self) -> int:
        """The usual length of a window."""
        minutes = self.bench.options.minutes
        return max(1, round(60 * minutes)) if minutes else 2 if self.bench.quick else 12

    def add_idle_runners(self, count: int) -> None:
        """Start workers of the queue for no-op jobs."""
        self._start([worker(self.bench, self.queue, self.dsn) for _ in range(count)])

    def add_busy_runners(self, count: int, kind: str, settings: Mapping[str, object], *, batches: bool) -> None:
        """Start runners, and give them more sleeping jobs than they can finish during the case."""
        self.conn.execute("select mdm.set_job_kind(%s, %s), mdm.set_job_kind('callback')", (kind, Jsonb(settings)))
        dsn, kinds, flag = self.distant_dsn, f"{kind},callback", f"--concurrency={WORKERS}"
        self._start(
            [
                self.bench.runner(dsn, flag, kinds=kinds, handlers="fleethandlers", commit=self.queue.commit)
                for _ in range(count)
            ]
        )
        job_seconds = JOB_SECONDS * self.stretch
        needed = count * WORKERS * (2 * self.warm_up_seconds + self.seconds + 10) / job_seconds
        lengths = random.Random(0)  # the same jobs for every version
        enqueue = """mdm.enqueue_batch(%s, '{"job_kind": "callback"}')""" if batches else "mdm.enqueue_jobs(%s)"
        with self.conn.transaction():
            for _ in range(int(needed / BATCH_SIZE) + 1):
                payloads = [{"seconds": job_seconds * lengths.uniform(0.5, 1.5)} for _ in range(BATCH_SIZE)]
                jobs = Jsonb([{"job_kind": kind, "payload": payload} for payload in payloads])
                self.conn.execute(f"select count(*) from {enqueue}".encode(), (jobs,))
            self.conn.execute("analyze")

    def _start(self, runners: Sequence[AbstractContextManager[Popen[bytes]]]) -> None:
        expected = 0 if self.queue.driver else number_of(self.conn, RUNNERS) + len(runners)
        for runner in runners:
            self.stack.callback(self.stack.enter_context(runner).kill)  # a graceful end would wait for sleeping jobs
        if expected:
            wait_until(lambda: number_of(self.conn, RUNNERS) >= expected, 120, "the runners' start", poll_seconds=0.1)
        else:
            sleep(self.warm_up_seconds)  # a peer does not announce itself, and its start would slow the baseline

    def watch(self, seconds: int) -> Window:
        """Let the fleet warm up, and then count for this long.

        Sessions report their calls about a second late. That is so at both ends of the window, and cancels out.
        """
        sleep(self.warm_up_seconds)
        claims, schedule_runs = self._calls()
        began, stopwatch = time(), Stopwatch()
        sleep(seconds)
        ended, (own_seconds, cpu_seconds) = time(), stopwatch.read()
        all_claims, all_schedule_runs = self._calls()
        busy = cpu_seconds / own_seconds / CORES
        return Window(began, ended, busy, all_claims - claims, all_schedule_runs - schedule_runs)

    def _calls(self) -> list[int]:
        return [number_of(self.conn, CALLS.format(function)) for function in ("claim_job", "run_schedules")]

    def transaction(self, statement: str) -> str:
        """Return an application's transaction for pgbench: an insert, the statement, some work, and the commit."""
        microseconds = APPLICATION_WORK_SECONDS * self.stretch * 1e6
        return f"begin;\n{INSERT};\n{statement};\n\\sleep {microseconds:.0f} us\ncommit;\n"

    def run_application(self, script: str, rate: float, seconds: int) -> list[tuple[float, float]]:
        """Offer transactions at a rate. Return when each ended, and its duration without the wait for a connection."""
        clients = CLIENTS if rate > LITTLE_TRAFFIC else FEW_CLIENTS
        with TemporaryDirectory(dir=self.bench.server.base) as folder:
            log = Path(folder, "log")
            self.bench.pgbench(
                self.distant_dsn, script, clients=clients, seconds=seconds, rate=rate / self.stretch, log=log
            )
            rows = [line.split() for file in Path(folder).iterdir() for line in file.read_text().splitlines()]
        return [
            (int(epoch) + int(fraction) / 1e6, (int(total) - int(lag)) / 1e6)
            for _, _, total, _, epoch, fraction, lag in rows
        ]

    def watch_application(self, script: str, rate: float, seconds: int) -> tuple[Window, list[float]]:
        """Like `watch`, while each transaction of an application enqueues a job. Waits until all have started.

        Also returns the durations of the transactions in the window.
        """
        began = time()
        with ThreadPoolExecutor() as pool:
            application = pool.submit(self.run_application, script, rate, self.warm_up_seconds + seconds + 1)
            window = self.watch(seconds)
            transactions = application.result()
        wait_until(
            lambda: sum(enqueued > began for enqueued, _ in self.bench.starts()) >= len(transactions),
            60,
            "the start of the application's jobs",
            poll_seconds=0.1,
        )
        return window, [duration for ended, duration in transactions if ended in window]


@contextmanager
def open_fleet(bench: Bench, queue: Queue, stretch: float) -> Iterator[Fleet]:
    """Create a database for the queue, behind the proxy and with a standby. It has no runners yet."""
    with (
        database(bench, queue) as dsn,
        psycopg.connect(dsn, autocommit=True) as conn,
        synchronous_standby(bench, COMMIT_SECONDS * stretch),
        delay_proxy(bench, ROUND_TRIP_SECONDS * stretch) as proxy,
        ExitStack() as stack,
    ):
        conn.execute(f"alter database {conn.info.dbname} set track_functions = 'pl'".encode())
        yield Fleet(bench, replace(queue, worker_port=proxy.port), stretch, dsn, conn, stack)
