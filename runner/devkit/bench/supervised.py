"""The scenarios `processes` (CPU-bound jobs) and `databases` (one command for two slow servers)."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from time import monotonic, sleep
from typing import Final

import psycopg
from kit import HERE, Bench, durable_server
from machine import resident_mb
from tables import fill, together, wait_until

from devkit.devserver import Server
from devkit.processes import signal_all, signal_server

PERIOD_SECONDS: Final = 0.05
SERVER_SHARE: Final = 0.1  # of each period; the server is suspended for the rest
INSTANT_SECONDS: Final = 1e-6  # a no-op job records only one time
TIMEOUT_SECONDS: Final = 120


def processes(bench: Bench) -> None:
    """Compare one process, two processes and Celery's prefork pool of two, which runs one job in each process."""
    _compare(bench, "CPU-bound jobs", cpu_seconds=0)
    # The speed of a shared machine varies more than the systems differ. A fixed CPU time cancels that out.
    _compare(bench, "jobs of 50 ms CPU time", cpu_seconds=0.05)


def _compare(bench: Bench, what: str, *, cpu_seconds: float) -> None:
    jobs = 20 if bench.quick else 120
    environ = {"PYTHONPATH": str(HERE / "peers"), "BENCH_CPU_SECONDS": str(cpu_seconds)}
    memory: list[float] = []

    def ours(*arguments: str) -> float:
        with bench.database() as dsn:
            with psycopg.connect(dsn) as conn:
                conn.execute("select mdm.enqueue_job('noop') from generate_series(1, %s)", (jobs,))
            with bench.runner(dsn, *arguments, handlers="cpu_job", environ=environ) as process:
                rate = steady_rate(bench, jobs)
                if arguments:
                    memory.append(resident_mb(process.pid))
                return rate

    systems: dict[str, Callable[[], float]] = {"one process": ours, "two": partial(ours, "--processes", "2")}
    systems["two processes, --concurrency 1"] = partial(ours, "--processes", "2", "--concurrency", "1")
    python = os.environ.get("BENCH_PYTHON", sys.executable)
    if "celery" in bench.options.peers and _has_celery(bench, python):
        systems["Celery prefork"] = partial(_celery, bench, python, jobs, environ)
    rates = bench.alternate(systems)
    two = rates.pop("two")
    for name, baseline in rates.items():
        bench.report("processes", f"{what}, {name}", baseline, "jobs/s")
        bench.report("processes", f"{what}, --processes 2", two, "jobs/s", baseline, name)
    bench.report("processes", "memory of the supervisor", memory, "MB")


def databases(bench: Bench) -> None:
    """Drain one server, then two. Each is slowed down, so that the servers are the bottleneck and not this machine."""
    with durable_server(bench.options) as second:
        rates = bench.alternate({1: partial(_drain, [bench]), 2: partial(_drain, [bench, second])})
    bench.report("databases", "no-op jobs, one slow server", rates[1], "jobs/s")
    bench.report("databases", "no-op jobs, two slow servers", rates[2], "jobs/s", rates[1], "one server")


def _has_celery(bench: Bench, python: str) -> bool:
    probe = "import celery, redis, shutil; assert shutil.which('redis-server'); print(celery.__version__)"
    try:
        version = subprocess.check_output([python, "-c", probe], text=True, stderr=subprocess.DEVNULL)
    except (OSError, subprocess.CalledProcessError):
        print("bench: Celery is left out: it needs celery[redis] in BENCH_PYTHON, and redis-server", file=sys.stderr)
        return False
    bench.version("Celery", version.strip())
    return True


def _celery(bench: Bench, python: str, jobs: int, environ: Mapping[str, str]) -> float:
    bench.forget()
    driver = str(HERE / "peers" / "cpu_celery.py")
    with bench.redis() as url, bench.process([python, driver, url, str(jobs)], environ):
        return steady_rate(bench, jobs)


def _drain(benches: Sequence[Bench]) -> float:
    bench = benches[0]
    jobs = 2_000 if bench.quick else 4_000
    with ExitStack() as stack:
        dsns = [stack.enter_context(each.database()) for each in benches]
        with ExitStack() as gates:
            for dsn in dsns:
                fill(dsn, "noop", jobs)
                gates.enter_context(together(dsn, 1))
            stack.enter_context(bench.runner(dsns[0], *(f"--database=d{i}={dsn}" for i, dsn in enumerate(dsns))))
        for index, each in enumerate(benches):
            stack.enter_context(_slowed(each.server, phase=index / len(benches)))
        return steady_rate(bench, jobs * len(dsns))


def steady_rate(bench: Bench, jobs: int) -> float:
    """Wait for the jobs, and return their rate without the first and the last tenth."""

    def all_ran() -> bool:
        sleep(0.2)  # leave the CPU to the jobs
        return bench.started() >= jobs

    wait_until(all_ran, TIMEOUT_SECONDS, "the end of the jobs")
    runs = [(start or end - INSTANT_SECONDS, end) for start, end in bench.starts()]
    ends = sorted(end for _, end in runs)
    first = ends[jobs // 10]
    last = ends[-(jobs // 10)]
    # Threads finish their jobs in bunches, so a job counts by the share of its run that falls into the window.
    done = sum(max(0.0, min(end, last) - max(start, first)) / (end - start) for start, end in runs)
    return done / (last - first)


@contextmanager
def _slowed(server: Server, phase: float) -> Iterator[None]:
    """Let a server run for only a share of each period. Unlike a cgroup, this needs no privileges."""
    finished = threading.Event()

    def throttle() -> None:
        while not finished.is_set():
            pids = signal_server(server, signal.SIGSTOP)  # also finds new sessions
            sleep((phase * PERIOD_SECONDS - monotonic()) % PERIOD_SECONDS)
            signal_all(pids, signal.SIGCONT)
            sleep(SERVER_SHARE * PERIOD_SECONDS)
            signal_all(pids, signal.SIGSTOP)
        signal_server(server, signal.SIGCONT)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        finished.set()
        thread.join()
