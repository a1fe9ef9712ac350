"""The first part of the scenario sweep: how long jobs wait on a few busy lock keys, while many other keys wait."""

from random import Random
from time import monotonic, sleep, time
from typing import Final

import psycopg
from kit import Bench
from tables import Connection, number_of, settle, wait_until

BUSY_KEYS: Final = 20
JOBS_PER_SECOND: Final = 20
SECONDS: Final = 45
KINDS: Final = """select mdm.set_job_kind('ordered', '{"strict_order": true}'), mdm.set_job_kind('hold_key')"""
# Each key has a delayed job, and a second one that is parked behind it, as a claim would have left it.
FILL: Final = """
    insert into mdm.aa_job (job_kind, lock_key, priority, max_attempts, available_at)
    select 'ordered', 'customer:' || n, 100, 1, now() + interval '1 day' from generate_series(1, %s) n
"""
FILL_BEHIND: Final = """
    insert into mdm.aa_job (job_kind, lock_key, priority, max_attempts, available_at, due_at, limited_by)
    select job_kind, lock_key, 100, 1, mdm._parked(), now(), mdm._key_limit(null, lock_key) from mdm.aa_job
"""
ENQUEUE: Final = "select mdm.enqueue_job('hold_key', jsonb_build_object('t', %s::float8), p_lock_key => %s)"


def handovers(bench: Bench) -> None:
    """Enqueue jobs of 50 ms at random times, so that some arrive just as the job before them ends."""
    for keys in (0, 500) if bench.quick else (0, 100_000):
        with bench.database() as dsn, psycopg.connect(dsn, autocommit=True) as conn:
            conn.execute(KINDS)
            conn.execute(FILL, [keys])
            conn.execute(FILL_BEHIND)
            settle(conn)
            with bench.runner(dsn, kinds="hold_key"):
                waits = _measure_waits(bench, conn)
        bench.times("sweep", f"{keys:,} waiting keys: wait on {BUSY_KEYS} busy keys", waits, 50, 99, 100)


def _measure_waits(bench: Bench, conn: Connection) -> list[float]:
    """Return the seconds from each job's enqueue to its start."""
    wait_until(lambda: number_of(conn, "select count(*) from mdm.aa_job_runner") > 0, 60, "the start of the runner")
    random = Random(0)
    count = JOBS_PER_SECOND * (1 if bench.quick else SECONDS)
    enqueue_at = monotonic()
    for _ in range(count):
        enqueue_at += random.expovariate(JOBS_PER_SECOND)
        sleep(max(enqueue_at - monotonic(), 0))
        conn.execute(ENQUEUE, [time(), f"busy:{random.randrange(BUSY_KEYS)}"])
    wait_until(lambda: bench.started() >= count, 300, "the start of all jobs")
    return [at - enqueued_at for enqueued_at, at in bench.starts()]
