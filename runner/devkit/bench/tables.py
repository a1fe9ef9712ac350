"""What is done to a database for a measurement: fill it, let it come to rest, hold the runners at the start."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import monotonic, sleep
from typing import Any, Final
from uuid import UUID

import psycopg
from psycopg.types.json import Jsonb
from work import Work

WAITING: Final = "select count(*) from pg_locks where relation = 'mdm.aa_job'::regclass and not granted"
ADD_TENANTS: Final = """
    insert into mdm.aa_tenant (id, name) select t::uuid, t from unnest(%s::text[]) t on conflict do nothing
"""
ENSURE_COMPUTING: Final = """
    select mdm.enqueue_job('compute', '{}', p_priority => 1)
    where not exists (select from mdm.aa_job where job_kind = 'compute')
"""
Connection = psycopg.Connection[Any]


def fill_with(dsn: str, work: Work, jobs: int) -> None:
    """Register the kind and the tenants of a workload, and enqueue its jobs."""
    names = ("max_running", "max_running_per_tenant", "max_rate", "max_rate_per_tenant", "fair", "audit_level")
    settings = {name: getattr(work, name) for name in names}
    requests = [
        {
            "job_kind": work.handler,
            "payload": {"n": n},
            "max_attempts": 1,
            "lock_key": str(n // work.jobs_per_lock_key) if work.jobs_per_lock_key else None,
            "tenant_id": str(UUID(int=1 + n // work.jobs_per_tenant)) if work.jobs_per_tenant else None,
            "idempotency_key": str(n) if work.idempotency_keys else None,
        }
        for n in range(jobs)
    ]
    tenants = list({request["tenant_id"] for request in requests} - {None})
    with psycopg.connect(dsn, autocommit=True) as conn:
        conn.execute("select mdm.set_job_kind(%s, %s)", (work.handler, Jsonb(settings)))
        conn.execute(ADD_TENANTS, (tenants,))
        if work.beside_computing:
            conn.execute("select mdm.set_job_kind('compute')")
            conn.execute(ENSURE_COMPUTING)
        for first in range(0, jobs, 1000):
            conn.execute("select count(*) from mdm.enqueue_jobs(%s)", (Jsonb(requests[first : first + 1000]),))


def add_application_tables(conn: Connection) -> None:
    """Create the table that jobs write to, and the one that an ORM reads."""
    conn.execute("create table if not exists bench_effect (job_id bigint)")
    conn.execute("create table bench_customer (id bigint primary key, name text)")
    conn.execute("insert into bench_customer select n, 'customer ' || n from generate_series(0, 999) n")
    conn.execute("analyze bench_customer")


def settle(conn: Connection) -> None:
    """Give the planner statistics, and let nothing be left to write when the measurement begins."""
    conn.execute("vacuum analyze")
    conn.execute("checkpoint")


@contextmanager
def together(dsn: str, processes: int) -> Iterator[None]:
    """Let runners that are started here wait at their first look at the jobs until all of them are there."""
    with psycopg.connect(dsn) as gate:
        gate.execute("lock table mdm.aa_job in access exclusive mode")
        yield
        wait_until(lambda: number_of(gate, WAITING) >= processes, 60, "the start of all processes")


def number_of(conn: Connection, query: str) -> int:
    """Return the one number that a query gives."""
    [(found,)] = conn.execute(query.encode()).fetchall()
    return int(found)


def wait_until(condition: Callable[[], bool], seconds: float, what: str, poll_seconds: float = 0.002) -> None:
    """Wait for a condition with a deadline."""
    deadline = monotonic() + seconds
    while not condition():
        if monotonic() > deadline:
            raise SystemExit(f"bench: {what} did not happen within {seconds:.0f} s")
        sleep(poll_seconds)
