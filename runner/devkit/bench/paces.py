"""Follows a runner through one long piece of work: its progress, its memory, and the CPU of its backends."""

import subprocess
from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass
from time import monotonic, sleep
from typing import Final

import psycopg
from machine import peak_mb, precise_seconds
from tables import Connection

SAMPLE_SECONDS: Final = 0.1
OWN_NAME: Final = "bench"  # the application_name of the benchmark's own connections
BACKENDS: Final = """
    select a.pid, coalesce(extract(epoch from clock_timestamp() - a.xact_start), 0)::float8
    from pg_stat_activity a
    where a.backend_type = 'client backend' and a.application_name <> %s and a.datname = current_database()
"""


@dataclass(frozen=True, slots=True)
class Pace:
    """What was seen of one run."""

    times: list[float]  # at which the progress had changed
    progress: list[int]
    cpu_seconds: float  # of the runner's backends
    peak_mb: float
    longest_transaction_seconds: float

    def rate(self, start: float = 0.0, end: float = 1.0) -> float:
        """Return the items a second between two shares of the work. The first share counts from the first progress."""
        first = bisect_left(self.progress, start * self.progress[-1])
        last = bisect_left(self.progress, end * self.progress[-1])
        if first == last:  # one step covered the whole part
            first, last = (first - 1, last) if first else (0, 1)
        return (self.progress[last] - self.progress[first]) / (self.times[last] - self.times[first])


def connect(dsn: str) -> Connection:
    """Open a connection that `follow` does not take for a runner's."""
    return psycopg.connect(dsn, autocommit=True, application_name=OWN_NAME)


def follow(conn: Connection, runner: subprocess.Popen[bytes], progress: Callable[[], int], total: int) -> Pace:
    """Sample a runner until its progress has reached `total`. The runner must stay up, so that its backends do."""
    times: list[float] = []
    counts: list[int] = []
    cpu_by_backend: dict[int, float] = {}
    longest = 0.0
    count = 0
    while count < total:
        if runner.poll() is not None:
            raise SystemExit(f"bench: the runner has ended at {count} of {total}")
        sleep(SAMPLE_SECONDS)
        before = count
        count = progress()
        if count > before:
            times.append(monotonic())
            counts.append(count)
        for pid, age in conn.execute(BACKENDS, (OWN_NAME,)):
            cpu_by_backend[pid] = max(cpu_by_backend.get(pid, 0.0), precise_seconds(pid))
            longest = max(longest, age)
        if conn.execute("select from mdm.aa_job where status = 'dlq'").rowcount:
            raise SystemExit(f"bench: a job has died at {count} of {total}")
    return Pace(times, counts, sum(cpu_by_backend.values()), peak_mb(runner.pid), longest)
