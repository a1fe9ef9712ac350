"""customers: `jobs.find` and `jobs.purge_tenant` among a million jobs, and what their index costs other jobs."""

from collections.abc import Callable
from functools import partial
from statistics import median
from time import monotonic
from typing import Any, Final
from uuid import UUID

import psycopg
from kit import Bench
from tables import settle

from jobrunner import Jobs

SMALL: Final = UUID(int=1)
LARGE: Final = UUID(int=2)
INDEX: Final = "mdm.ix_aa_job_tenant_history"
# The small tenant has 50 jobs, evenly spread. The large one has a third of all, and 1,000 others share the rest.
# The newest 30% are pending.
FILL: Final = """
    select mdm.set_job_kind('kind_' || k) from generate_series(0, 10) k;
    select mdm.create_tenant(lpad(t::text, 32, '0')::uuid) from generate_series(1, 1002) t;

    insert into mdm.aa_job (job_kind, tenant_id, priority, max_attempts, status, completed_at)
    select 'kind_' || n / 7 % 10, lpad(tenant::text, 32, '0')::uuid, 100, 5, status::mdm.job_status,
      case when status <> 'pending' then now() end
    from generate_series(1, {jobs}) n,
      lateral (select case when n % ({jobs} / 50) = 1 then 1 when n % 3 = 0 then 2 else 3 + n % 1000 end,
        case when n > 0.7 * {jobs} then 'pending' when n % 997 = 0 then 'dlq' else 'done' end) j (tenant, status);

    insert into mdm.aa_audit_log (occurred_at, action, tenant_id, object_type, object_id)
    select created_at, 'job_enqueued', tenant_id, 'job', id from mdm.aa_job;
"""
PAGES: Final[dict[str, dict[str, Any]]] = {
    "small tenant": {"tenant_id": SMALL},
    "large tenant": {"tenant_id": LARGE},
    "large tenant, dead jobs": {"tenant_id": LARGE, "status": "dead"},
    "50 IDs": {"ids": range(1, 51)},
    "no tenant, no match": {"tenant_id": None},
}
# What a page would have to do without the index.
SCAN: Final = "select id from mdm.aa_job where tenant_id = %s order by id desc limit 50"
RUN: Final = """
    select count(*)
    from (select array_agg(id) ids, array_agg(lease_no) leases from mdm.claim_job('bench', '{kind_10}', null, 100)) c,
      mdm.finish_jobs(c.ids, c.leases)"""


def customers(bench: Bench) -> None:
    """Time the calls from Python."""
    jobs = Jobs()
    rounds = range(bench.options.runs)
    with bench.database() as dsn, psycopg.connect(dsn, autocommit=True) as conn:
        conn.execute(FILL.format(jobs=5000 if bench.quick else 1_000_000).encode())
        settle(conn)
        for label, wanted in PAGES.items():
            page = partial(jobs.find, conn, **wanted)
            _time_ms(page)  # compiles the functions
            bench.report("customers", f"find, {label}", [_time_ms(page) for _ in rounds], "ms")
        scans = [_time_ms(lambda: conn.execute(SCAN, [SMALL])) for _ in rounds]
        bench.report("customers", "scan for the small tenant", scans, "ms")
        _measure_index(bench, conn)
        for label, tenant in (("small", SMALL), ("large", LARGE)):
            purge = partial(jobs.purge_tenant, conn, tenant, reason="bench")
            bench.report("customers", f"purge, {label} tenant", [_time_ms(purge)], "ms")


def _measure_index(bench: Bench, conn: psycopg.Connection[Any]) -> None:
    [(create, size)] = conn.execute("select pg_get_indexdef(%s::regclass), pg_relation_size(%s)", [INDEX, INDEX])
    bench.report("customers", "size of the index", [size / 1e6], "MB")
    builds = []
    for label, tenants in (("no tenant", [None] * 100), ("100 tenants", [f"{n:032}" for n in range(3, 103)])):
        indexed, bare = [], []
        for _ in range(bench.options.runs):
            indexed.append(_batch_ms(bench, conn, tenants))
            conn.execute(f"drop index {INDEX}")
            bare.append(_batch_ms(bench, conn, tenants))
            builds.append(_time_ms(lambda: conn.execute(create)))
        bench.report("customers", f"enqueue and run 100 jobs, {label}", indexed, "ms", bare, "without the index")
    bench.report("customers", "build the index", builds, "ms")


def _batch_ms(bench: Bench, conn: psycopg.Connection[Any], tenants: list[Any]) -> float:
    def run() -> None:
        Jobs().enqueue_many(conn, [{"job_kind": "kind_10", "tenant_id": each} for each in tenants])
        conn.execute(RUN)

    return median(_time_ms(run) for _ in range(1 if bench.quick else 50))


def _time_ms(action: Callable[[], object]) -> float:
    began = monotonic()
    action()
    return (monotonic() - began) * 1000
