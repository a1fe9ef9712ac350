"""A step of outbox_dispatch costs what its own events and deliveries cost."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import claim_one, enqueue, finish, value
from factories.outbox import make_delivered, make_endpoint, make_events, store, take
from planner.growth import STATISTICS, Work, assert_flat, loading, measuring
from planner.life import TENANTS

TABLES = ("aa_outbox_event", "aa_webhook_delivery", "aa_webhook_endpoint")
OURS, OTHER, THIRD = TENANTS[:3]
ENDPOINTS = """
    insert into mdm.aa_webhook_endpoint (tenant_id, url, secret)
    select %s, w.url, w.secret from generate_series(1, %s), (select * from mdm.aa_webhook_endpoint limit 1) w
"""

pytestmark = pytest.mark.parametrize("statistics", STATISTICS)


def dispatch_job(conn):
    enqueue(conn, "outbox_dispatch")
    return claim_one(conn, "outbox_dispatch")


def record(conn, job, taken):
    results = [{"event_id": one["event_id"], "endpoint_id": str(one["endpoint_id"]), "status": 204} for one in taken]
    with measuring(conn) as work:
        recorded = value(conn, "select mdm.record_webhooks(%s, %s, %s)", job["id"], job["lease_no"], Jsonb(results))
    assert recorded["recorded"] == len(taken)
    return work


def cheapest(works):
    """A job's first claim and one in each second search everything, and now and then a row needs a new page."""
    return Work(min(work.buffers for work in works), min(work.rows for work in works))


def single_steps(conn, job):
    """Return what it costs to claim one delivery, and to record it."""
    claims, records = [], []
    for _ in range(5):
        with measuring(conn) as work:
            [one] = take(conn, job, limit=1)
        claims.append(work)
        records.append(record(conn, job, [one]))
    return cheapest(claims), cheapest(records)


def test_delivery_costs_the_same_late_in_a_large_job_and_beside_idle_endpoints(make_database, statistics):
    conn = make_database()()
    with loading(conn, statistics, *TABLES):
        make_endpoint(conn, OURS)
        make_events(conn, OURS, 20)
    job = dispatch_job(conn)
    small = single_steps(conn, job)

    with loading(conn, statistics, *TABLES):
        conn.execute(ENDPOINTS, (OTHER, 2000))
        make_events(conn, OURS, 10_000)
    for _ in range(10):
        assert store(conn, job, take(conn, job, 1000, 1000)) == 1000
    finish(conn, job)
    late = single_steps(conn, dispatch_job(conn))
    for before, after in zip(small, late, strict=True):
        assert_flat(small=before, late=after)


def test_batch_of_results_costs_what_its_rows_cost(make_database, statistics):
    conn = make_database()()
    works = {}
    for tenant, endpoints in ((OURS, 4), (OTHER, 40)):
        with loading(conn, statistics, *TABLES):
            make_endpoint(conn, tenant)
            conn.execute(ENDPOINTS, (tenant, endpoints - 1))
            make_events(conn, tenant, 20)
            job = dispatch_job(conn)
            store(conn, job, take(conn, job, 1))
        with measuring(conn) as claim:
            taken = take(conn, job, 1000, 1000)
        works[endpoints] = [
            Work(work.buffers * 10 // len(taken), work.rows * 10 // len(taken))
            for work in (claim, record(conn, job, taken))
        ]
    for few, many in zip(*works.values(), strict=True):
        assert_flat(few=few, many=many)


def test_listing_and_resending_cost_the_same_beside_many_deliveries(make_database, statistics):
    conn = make_database()()

    def cost(query, *arguments):
        value(conn, query, *arguments)
        with measuring(conn) as work:
            assert value(conn, query, *arguments) == 20
        return work

    def steps():
        listing = "select count(*) from mdm.list_webhook_deliveries(%s, p_limit => 20)"
        resending = """select (mdm.resend_deliveries(%s, null, '-infinity', '{"limit": 20}') -> 'resent')::int"""
        with conn.transaction(force_rollback=True):
            return cost(listing, quiet), cost(listing, busy), cost(resending, busy)

    with loading(conn, statistics, *TABLES):
        quiet, busy = make_endpoint(conn, OURS), make_endpoint(conn, OTHER)
        make_delivered(conn, quiet, 20)
        make_delivered(conn, busy, 2500)
    small = steps()
    with loading(conn, statistics, *TABLES):
        make_delivered(conn, busy, 30_000)
    for before, after in zip(small, steps(), strict=True):
        assert_flat(small=before, large=after)


def test_claim_costs_the_same_in_any_backlog_that_nobody_subscribes_to(make_database, statistics):
    conn = make_database()()

    def claim():
        job = dispatch_job(conn)
        with measuring(conn) as work:
            assert take(conn, job) == []
        finish(conn, job)
        return work

    claim()
    with loading(conn, statistics, *TABLES):
        make_events(conn, THIRD, 10_000)
    small = claim()
    with loading(conn, statistics, *TABLES):
        make_events(conn, THIRD, 20_000)
    early = claim()
    conn.execute("update mdm.aa_outbox_event set planned_at = now() where planned_at is null and id <= 20000")
    value(conn, "select mdm.wake_outbox()")  # the first scan to pass a dead index entry marks it
    assert_flat(small=small, early=early, late=claim())


def test_claim_costs_the_same_beside_any_backlog_of_an_endpoint_that_is_being_deleted(make_database, statistics):
    connect = make_database()
    conn, deleter = connect(), connect()
    with loading(conn, statistics, *TABLES):
        make_endpoint(conn, OURS)
        doomed = make_endpoint(conn, OTHER)
    works = []
    for backlog in (1000, 9000):
        with loading(conn, statistics, *TABLES):
            make_events(conn, OTHER, backlog)
        job = dispatch_job(conn)
        for _ in range(backlog // 1000):
            take(conn, job, limit=1, per_endpoint=1000)
        finish(conn, job)
        make_events(conn, OURS, 5)
        with deleter.transaction(force_rollback=True):
            deleter.execute("delete from mdm.aa_webhook_endpoint where id = %s", (doomed,))
            job = dispatch_job(conn)
            works.append(single_steps(conn, job)[0])
        finish(conn, job)
    assert_flat(small=works[0], large=works[1])
