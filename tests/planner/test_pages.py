"""The pages of the desk cost as much in a large table as in a small one: no list, group or overview walks over it."""

from collections.abc import Callable, Iterator
from typing import Any, LiteralString

import psycopg
import pytest
from psycopg.types.json import Jsonb

from factories.jobs import claim_one, enqueue, make_kind
from installed import bind_to_tenant
from planner.life import KIND, TENANTS, TWIN
from planner.loads import fill, isolate_tenants
from planner.plans import Connection, Open, buffers
from servers.cluster import PgServer, database

ROWS = 200_000
LIST: LiteralString = "select * from mdm.list_jobs(%s, 50, %s)"
WHO: LiteralString = "select tenant_id::text, pending from mdm.job_tenants()"
ENDED: LiteralString = """
    insert into mdm.aa_job (tenant_id, job_kind, priority, max_attempts, status, completed_at, last_error)
    select null, '{kind}', 100, 1, '{status}', clock_timestamp() - g * interval '10 ms', 'no order ' || g
    from generate_series(1, {rows}) g
"""
PAGES: list[dict[str, Any]] = [
    {},
    *({"status": status} for status in ("pending", "running", "done", "failed", "dlq")),
    {"status": "pending", "job_kind": KIND},
    {"status": "pending", "tenant_id": TENANTS[5]},
    {"status": "done", "tenant_id": TENANTS[5]},
    {"tenant_id": TENANTS[5]},
    {"status": "done", "job_kind": TWIN},
    {"status": "done", "completed_before": "2020-01-01Z"},
]


@pytest.fixture(scope="module")
def filled(make_module_database: Callable[[], Open]) -> Open:
    """Connects to a database with jobs of all sorts and no statistics."""
    connect = make_module_database()
    conn = connect()
    fill(conn, "tenants", ROWS)
    fill(conn, "not-due", ROWS // 2, kind=TWIN)
    for kind in (KIND, TWIN):
        conn.execute(ENDED.format(kind=kind, status="done", rows=ROWS).encode())
    conn.execute(ENDED.format(kind=KIND, status="dlq", rows=5_000).encode())
    return connect


@pytest.fixture(scope="module", params=["analyzed", "never"])
def desk(filled: Open, pg_server: PgServer, request: pytest.FixtureRequest) -> Iterator[Connection]:
    """The jobs as a monitor sees them; with true statistics and with none."""
    if request.param == "never":
        yield filled(user="test_mdm_monitor")
        return
    with database(pg_server, filled().info.dbname) as copy:
        with psycopg.connect(copy, autocommit=True) as conn:
            conn.execute("vacuum analyze mdm.aa_job")
        with psycopg.connect(copy, autocommit=True, user="test_mdm_monitor") as monitor:
            yield monitor


@pytest.mark.parametrize("job_filter", PAGES, ids=str)
def test_page_cost_is_proportional_to_the_jobs_shown(desk: Connection, job_filter: dict[str, Any]) -> None:
    """The first page, and one in the middle of the list."""
    before = None
    for _ in range(2):
        buffers(desk, LIST, Jsonb(job_filter), before)  # loads catalogs
        assert buffers(desk, LIST, Jsonb(job_filter), before) <= 1_500
        found = desk.execute("select key from mdm.list_jobs(%s, 5000) offset 4999", (Jsonb(job_filter),)).fetchone()
        before = Jsonb(found[0]) if found else None


@pytest.mark.parametrize("isolated", [False, True])
def test_page_of_a_tenant_costs_no_more_beside_a_long_history(make_database, isolated):
    conn = make_database()()
    history = """insert into mdm.aa_job (tenant_id, job_kind, priority, max_attempts, status, completed_at)
                 select %s, %s, 100, 1, %s, now() from generate_series(1, %s)"""
    small, large = TENANTS[:2]
    for tenant, status, jobs in ((small, "done", 5), (large, "dlq", 5), (large, "done", 50_000)):
        conn.execute(history, (tenant, KIND, status, jobs))
    conn.execute("analyze mdm.aa_job")
    if isolated:
        isolate_tenants(conn)
    page = "select mdm.get_jobs(%s, 5)"
    for wanted in ({"tenant_id": small}, {}, {"statuses": ["dlq"]}, {"before": 100}):
        job_filter = Jsonb({"tenant_id": large} | wanted)
        assert conn.execute(page, [job_filter]).rowcount == 5
        assert buffers(conn, page, job_filter) <= 300, wanted


@pytest.mark.parametrize("status", [None, "pending", "done", "dlq"])
def test_list_of_a_bound_login_does_not_read_the_jobs_of_other_tenants(make_database, status):
    connect = make_database()
    conn = connect()
    jobs = """insert into mdm.aa_job (tenant_id, job_kind, priority, max_attempts, status, completed_at)
              select %(tenant)s, %(kind)s, 100, 1, %(status)s::mdm.job_status,
                case when %(status)s <> 'pending' then clock_timestamp() end
              from generate_series(1, %(count)s)"""
    small, large = TENANTS[1:3]
    for tenant, count in ((large, 10_000), (small, 20), (large, 10_000)):
        conn.execute(jobs, {"tenant": tenant, "kind": KIND, "status": status or "done", "count": count})
    conn.execute("analyze mdm.aa_job")
    bind_to_tenant(conn, "test_mdm_monitor", small)
    monitor = connect(user="test_mdm_monitor")
    job_filter = {"status": status} if status else {}
    expected = conn.execute(LIST, (Jsonb(job_filter | {"tenant_id": small}), None)).fetchall()
    assert len(expected) == 20
    assert monitor.execute(LIST, (Jsonb(job_filter), None)).fetchall() == expected
    named = buffers(monitor, LIST, Jsonb(job_filter | {"tenant_id": small}), None)
    unnamed = buffers(monitor, LIST, Jsonb(job_filter), None)
    assert unnamed <= 1.2 * named


def test_overview_stops_counting_at_its_limit(desk: Connection) -> None:
    buffers(desk, "select * from mdm.job_overview(1000)")
    assert buffers(desk, "select * from mdm.job_overview(1000)") <= 6_000


@pytest.mark.parametrize("key_rate", [None, "2/s"])
def test_summaries_do_not_grow_with_the_due_jobs(make_database, key_rate):
    connect = make_database()
    conn, monitor = connect(), connect(user="test_mdm_monitor")
    if key_rate:
        make_kind(conn, KIND, max_rate_per_lock_key=key_rate)
    due = """insert into mdm.aa_job (job_kind, priority, max_attempts, created_at, available_at, lock_key)
             select %s, 100, 5, now() - interval '2 hours', now() - interval '2 hours', %s::text || n %% 1000
             from generate_series(1, %s) n"""
    summaries = ("job_overview(1000)", "job_backlog()", "job_forecast()", "job_warnings()", "job_incidents()")
    costs = []
    for jobs in (40_000, 80_000):
        conn.execute(due, (KIND, "shop:" if key_rate else None, jobs))
        for _ in range(2):  # the first loads catalogs
            cost = {summary: buffers(monitor, f"select * from mdm.{summary}") for summary in summaries}
        costs.append(cost)
    few, many = costs
    assert {name: (few[name], many[name]) for name in summaries if many[name] > 1.2 * few[name] + 100} == {}


def test_health_check_cost_does_not_grow_with_the_queue(desk: Connection) -> None:
    """Beside 300,000 pending jobs; the dead ones are counted."""
    buffers(desk, "select * from mdm.v_job_health")
    assert buffers(desk, "select * from mdm.v_job_health") <= 15_000


def test_incidents_are_found_at_a_bounded_cost(make_database: Callable[[], Open]) -> None:
    connect = make_database()
    conn, monitor = connect(), connect(user="test_mdm_monitor")
    query = "select name from mdm.job_warnings() order by name"
    monitor.execute(query)  # caches the plans while the tables are empty
    conn.execute(
        """with job as (
             insert into mdm.aa_job (job_kind, priority, max_attempts, attempts, last_error, created_at, available_at)
             select %s, 100, 5, 1, repeat('down ', 100), now() - interval '1 hour', now() - interval '1 hour'
             from generate_series(1, 100000)
             returning id)
           insert into mdm.aa_job_step (job_id, name, value) select id, 'attempt 1', '{}' from job""",
        (KIND,),
    )
    conn.execute(ENDED.format(kind=TWIN, status="done", rows=100_000).encode())
    claim_one(conn, KIND, worker_id="gone")
    conn.execute("update mdm.aa_job set claimed_at = now() - interval '2 minutes' where status = 'running'")
    conn.execute("insert into mdm.aa_job_runner (runner_id, kinds, expires_at) values ('gone', %s, now())", ([KIND],))
    assert monitor.execute(query).fetchall() == [("no_runner",), ("retrying",), ("vanished_runner",)]
    buffers(monitor, "select * from mdm.oldest_transaction()")  # loads catalogs
    assert buffers(monitor, "select * from mdm.oldest_transaction()") <= 500
    assert buffers(monitor, query) <= 5_000


def test_long_waits_are_explained_at_a_bounded_cost(make_database: Callable[[], Open]) -> None:
    """Behind a key that moves and one that hangs, with ten times the backlog in the second round."""
    connect = make_database()
    conn, monitor = connect(), connect(user="test_mdm_monitor")
    query = "select cause from mdm.job_incidents() order by cause"
    monitor.execute(query)  # caches the plans while the tables are empty
    conn.execute("select mdm.announce_runner('w1', %s, p_free => 1)", ([KIND],))
    for key in ("hung", "moving"):
        enqueue(conn, KIND, lock_key=key)
        job = claim_one(conn, KIND)
        if key == "hung":
            conn.execute("update mdm.aa_job set claimed_at = now() - interval '1 hour' where id = %s", (job["id"],))
    conn.execute(ENDED.format(kind=KIND, status="done", rows=5_000).encode())
    costs = []
    for jobs in (20_000, 180_000):
        conn.execute(
            """insert into mdm.aa_job (
                 job_kind, priority, max_attempts, lock_key, limited_by, available_at, created_at, due_at)
               select %s, 100, 5, k.key, mdm._key_limit(null, k.key), 'infinity', k.at, k.at
               from generate_series(1, %s) g
               cross join lateral (
                 select case g when 5000 then 'hung' else 'moving' end, now() - interval '2 hours' + g * interval '1 ms'
               ) k (key, at)""",
            (KIND, jobs),
        )
        assert monitor.execute(query).fetchall() == [("running job",)]
        costs.append(buffers(monitor, query))
    assert max(costs) <= 10_000, costs


def test_open_waits_are_monitored_at_a_bounded_cost(make_database: Callable[[], Open]) -> None:
    """100,000 jobs wait for a signal each, and one job waits for them all."""
    connect = make_database()
    conn, monitor = connect(), connect(user="test_mdm_monitor")
    parent = enqueue(conn, KIND)
    limits = {
        "select * from mdm.job_incidents()": 2_000,
        "select * from mdm.job_metrics()": 15_000,
        "select * from mdm.v_job_health": 15_000,
        f"select * from mdm.explain_job({parent})": 10_000,
        f"select * from mdm.job_workflow({parent})": 500_000,  # it counts the children
    }
    for query in limits:
        monitor.execute(query.encode())  # caches the plans while the tables are empty
    conn.execute(
        """with child as (
             insert into mdm.aa_job (job_kind, priority, max_attempts, available_at)
             select %(kind)s, 100, 5, mdm._waiting_time() from generate_series(1, 100000)
             returning id),
           wait as (
             insert into mdm.aa_job_wait (job_id, wait_no, name, state, size)
             select id, 1, 'review', 'open', 1 from child
             union all
             select %(parent)s, 1, 'all', 'open', 100000)
           insert into mdm.aa_job_wait_item (job_id, wait_no, place, child_id, signal)
           select id, 1, 1, null, 'review-' || id from child
           union all
           select %(parent)s, 1, row_number() over (order by id), id, null from child""",
        {"kind": KIND, "parent": parent},
    )
    conn.execute("update mdm.aa_job set available_at = mdm._waiting_time() where id = %s", (parent,))
    costs = {query: buffers(monitor, query) for query in limits}
    assert {query: cost for query, cost in costs.items() if cost > limits[query]} == {}
    tree = monitor.execute("select counts, omitted from mdm.job_workflow(%s)", (parent + 50_000,)).fetchall()
    assert (len(tree), tree[1]) == (2 + 11 * 3, ({"pending": 100_000}, 100_000 - 11))


def test_tenant_ranking_stops_counting_at_its_limit(make_database: Callable[[], Open]) -> None:
    """A tenant with 100,000 pending jobs, then 200,000, and 30,000 dead ones; as when the table was never vacuumed."""
    connect = make_database()
    conn, monitor = connect(), connect(user="test_mdm_monitor")
    fill(conn, "tenants", 998)
    fill(conn, "tenants", 100_000, tenant=f"'{TENANTS[5]}'")
    bind = """
        with p as (insert into mdm.aa_principal (name, role_name) values ('monitor', 'test_mdm_monitor') returning id)
        insert into mdm.aa_principal_tenant select p.id, %s from p"""
    conn.execute(bind, (TENANTS[7],))
    assert monitor.execute(WHO).fetchall() == [(TENANTS[7], 1)], "a bound login sees its own"
    assert buffers(monitor, WHO) <= 200
    conn.execute("delete from mdm.aa_principal_tenant")
    conn.execute(ENDED.format(kind=KIND, status="dlq", rows=30_000).encode())
    for page, most in ((WHO, 60_000), ("select * from mdm.group_dead_jobs()", 40_000)):
        buffers(monitor, page)
        assert buffers(monitor, page) <= most
    fill(conn, "tenants", 100_000, tenant=f"'{TENANTS[5]}'")
    assert buffers(monitor, WHO) <= 60_000
    (first, pending), *_ = monitor.execute(WHO).fetchall()
    assert first == TENANTS[5]
    assert 180_000 < pending < 220_000


def test_unindexed_filter_scans_a_limited_number_of_jobs(desk: Connection) -> None:
    job_filter = Jsonb({"status": "done", "last_error": "nothing has this"})
    buffers(desk, LIST, job_filter, None)
    assert buffers(desk, LIST, job_filter, None) <= 20_000 * 5


@pytest.mark.parametrize("function", ["list_jobs", "search_jobs"])
def test_jobs_are_read_by_id_when_the_statistics_say_that_there_are_none(make_database, function):
    """A join would compare every candidate with every job."""
    conn = make_database()()
    insert = ENDED.format(kind=KIND, status="done", rows=500).encode()
    conn.execute(insert)
    conn.execute("delete from mdm.aa_job")
    conn.execute("vacuum (truncate false) mdm.aa_job")
    conn.execute(insert)
    probes = "select pg_stat_get_xact_numscans('mdm.aa_job_pkey'::regclass)"
    with conn.transaction():
        [before] = conn.execute(probes).fetchone()
        conn.execute(f"select from mdm.{function}(%s)".encode(), (Jsonb({"last_error": "absent"}),))
        [after] = conn.execute(probes).fetchone()
    assert after - before >= 500
