"""The backlog of one tenant in a fair kind: how long the jobs of a small tenant wait beside it."""

from time import sleep

import psycopg
from kit import Bench
from tables import settle

EVERY_SECONDS = 0.02  # a job of the small tenant
LARGE, SMALL = (f"5d1a9c1e-0000-4000-8000-00000000000{n}" for n in (1, 2))
FILL = """
    insert into mdm.aa_job (job_kind, tenant_id, turn_of, priority, max_attempts)
    select 'noop', '{0}', '{0}', 100, 10 from generate_series(1, {1})
"""
ONE = f"select mdm.enqueue_job('noop', jsonb_build_object('t', extract(epoch from clock_timestamp())), '{SMALL}')"


def fair(bench: Bench) -> None:
    """The wait of the small tenant without the backlog, and beside it while it lasts."""
    rows, jobs = (20_000, 20) if bench.quick else (100_000, 150)
    alone = _waits(bench, 0, jobs)
    bench.times("fair", "jobs of a small tenant, enqueue to start", alone, 50, 95)
    what = f"the same beside {rows:,} due jobs of another tenant"
    bench.times("fair", what, _waits(bench, rows, jobs), 50, 95, of=alone, limit="without them")


def _waits(bench: Bench, rows: int, jobs: int) -> list[float]:
    """Enqueue for the small tenant beside so many jobs of the large one; the seconds from each enqueue to the start."""
    with bench.database() as dsn, psycopg.connect(dsn, autocommit=True) as conn:
        conn.execute("select mdm.set_job_kind('noop', '{\"fair\": true}')")
        conn.execute(f"insert into mdm.aa_tenant (id) values ('{LARGE}'), ('{SMALL}')".encode())
        conn.execute(FILL.format(LARGE, rows).encode())
        settle(conn)
        with bench.runner(dsn):
            conn.execute(FILL.format(LARGE, 1).encode())
            while not bench.started():
                sleep(0.01)
            for _ in range(jobs):
                conn.execute(ONE.encode())
                sleep(EVERY_SECONDS)
            sleep(2)
            return [at - asked for asked, at in bench.starts() if asked]
