"""What the cases of the scenario `incidents` share: a database with runners, and jobs that probe the wait."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from time import monotonic, sleep
from typing import Final
from uuid import UUID

import psycopg
from kit import HERE, Bench
from psycopg.types.json import Jsonb
from tables import Connection, number_of, wait_until

TENANTS: Final = [UUID(int=1 + number) for number in range(32)]
RUNNERS: Final = "select count(*) from mdm.aa_job_runner"
# A job that has not ended counts with its wait so far.
LONGEST_WAIT: Final = """
    select max(date_part('epoch', coalesce(completed_at, clock_timestamp()) - created_at))
    from mdm.aa_job
    where id = any (%s)
"""
Figures = dict[tuple[str, str], float]  # by measure and unit


@dataclass(frozen=True, slots=True)
class Site:
    """The database and runners of one case. An empty `commit` is the working tree."""

    bench: Bench
    commit: str
    dsn: str
    conn: Connection
    stack: ExitStack

    @property
    def work_log(self) -> Path:
        return self.bench.server.base / f"{self.conn.info.dbname}.work"

    def start_runner(self, kinds: str, *arguments: str, **environ: str) -> subprocess.Popen[bytes]:
        """Start a runner, and wait until it has registered."""
        before = number_of(self.conn, RUNNERS)
        environ["BENCH_WORK"] = str(self.work_log)
        runner = self.bench.runner(
            self.dsn, *arguments, kinds=kinds, handlers="incidenthandlers", environ=environ, commit=self.commit
        )
        process = self.stack.enter_context(runner)
        self.stack.callback(process.kill)  # a graceful end would wait for the sleeping jobs
        wait_until(lambda: number_of(self.conn, RUNNERS) > before, 120, "the start of a runner", poll_seconds=0.2)
        return process

    def enqueue(self, jobs: Iterable[Mapping[str, object]]) -> list[int]:
        rows = self.conn.execute("select job_id from mdm.enqueue_jobs(%s)", (Jsonb(list(jobs)),))
        return [job_id for (job_id,) in rows]

    def longest_wait(self, probe: Callable[[], Iterable[int]], seconds: float) -> float:
        """Let `probe` enqueue instant jobs once a second. Return the longest time that any of them took."""
        job_ids: list[int] = []
        until = monotonic() + seconds
        while monotonic() < until:
            job_ids += probe()
            sleep(1)
        [(longest,)] = self.conn.execute(LONGEST_WAIT, (job_ids,)).fetchall()
        return float(longest)


@contextmanager
def open_site(bench: Bench, commit: str) -> Iterator[Site]:
    with bench.database(commit) as dsn, psycopg.connect(dsn, autocommit=True) as conn, ExitStack() as stack:
        conn.execute("insert into mdm.aa_tenant (id) select unnest(%s)", (TENANTS,))
        subprocess.run(
            [sys.executable, "-m", "jobrunner", "kinds", "--register", "--handlers", "incidenthandlers"],
            env={**os.environ, "JOBRUNNER_DSN": dsn, "PYTHONPATH": f"{bench.sources(commit)}:{HERE}"},
            stdout=subprocess.DEVNULL,
            check=True,
        )
        yield Site(bench, commit, dsn, conn, stack)
