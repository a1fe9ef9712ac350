"""A claim does a bounded amount of work, and leaves nothing behind."""

import pytest

from factories.jobs import call, claim, claim_one, finish, make_kind, make_tenant, value
from factories.outbox import deliveries, due_jobs, make_endpoint, make_event, make_events, store, take, undispatched
from installed import bind_to_tenant


def events_of(taken):
    return [one["event_id"] for one in taken]


def test_worker_that_stops_at_an_empty_claim_is_followed_by_another_job(conn, tenant):
    make_endpoint(conn, tenant, "http://127.0.0.1/", "wanted")
    make_events(conn, tenant, 9000)
    event_id = make_event(conn, tenant, "wanted")
    conn.execute("delete from mdm.aa_job where id > (select min(id) from mdm.aa_job)")
    posted, left = [], []
    while jobs := claim(conn, "outbox_dispatch"):
        while taken := take(conn, jobs[0]):
            posted += events_of(taken)
            store(conn, jobs[0], taken)
        finish(conn, jobs[0])
        left.append(undispatched(conn))
    assert left == [5001, 1001, 0]
    assert posted == [event_id]


def test_busy_job_keeps_one_successor_and_is_told_of_the_rest(conn, tenant):
    make_events(conn, tenant, 8001)
    job = claim_one(conn, "outbox_dispatch")
    assert take(conn, job) == take(conn, job) == []
    assert due_jobs(conn) == 1
    assert value(conn, "select mdm.enqueue_next_dispatch(%s, %s)", job["id"], job["lease_no"]) is not None


def test_cut_claim_works_for_a_bound_login_and_a_disabled_kind(conn, connect, tenant):
    make_events(conn, make_tenant(conn, "other"), 8001)
    bind_to_tenant(conn, "test_mdm_worker", tenant)
    worker = connect(role="mdm_worker")
    call(worker, "enqueue_job", job_kind="outbox_dispatch", tenant_id=tenant)
    assert take(worker, claim_one(worker, "outbox_dispatch")) == []
    successor = claim_one(worker, "outbox_dispatch")
    conn.execute("delete from mdm.aa_job where status = 'pending'")
    make_kind(conn, "outbox_dispatch", enabled=False)
    assert take(worker, successor) == []
    assert due_jobs(conn) == 0


@pytest.mark.parametrize(("events_behind", "claims"), [(0, 1), (2000, 2)])
def test_event_of_another_tenant_passes_a_long_backlog(conn, tenant, events_behind, claims):
    busy = make_tenant(conn, "busy")
    make_endpoint(conn, busy)
    make_endpoint(conn, tenant)
    make_events(conn, busy, 9000)
    event_id = make_event(conn, tenant)
    make_events(conn, busy, events_behind)
    job = claim_one(conn, "outbox_dispatch")
    taken = []
    for _ in range(claims):
        taken = take(conn, job)
        store(conn, job, taken)
    assert event_id in events_of(taken)


def test_busy_job_finds_an_event_that_committed_late_before_it_ends(conn, connect, tenant):
    other = make_tenant(conn, "other")
    make_endpoint(conn, tenant)
    make_endpoint(conn, other)
    slow = connect(autocommit=False)
    event_id = make_event(slow, other)
    make_events(conn, tenant, 6)
    job = claim_one(conn, "outbox_dispatch")
    store(conn, job, take(conn, job))
    slow.commit()
    posted = []
    while taken := take(conn, job):
        posted += events_of(taken)
        store(conn, job, taken)
    assert event_id in posted
    assert undispatched(conn) == 0


def test_claim_creates_a_bounded_number_of_deliveries_and_tenants_take_turns(conn, tenant):
    wide = make_tenant(conn, "wide")
    for _ in range(50):
        make_endpoint(conn, wide)
    make_endpoint(conn, tenant)
    make_events(conn, wide, 210)
    event_id = make_event(conn, tenant)
    job = claim_one(conn, "outbox_dispatch")
    take(conn, job)
    assert value(conn, "select count(*) from mdm.aa_webhook_delivery") == 10_001
    assert value(conn, "select planned_at is not null from mdm.aa_outbox_event where id = %s", event_id)
    take(conn, job)
    assert len(deliveries(conn)) == 10_501


def test_session_remembers_few_of_many_waiting_endpoints_and_serves_all(conn, tenant):
    make_endpoint(conn, tenant)
    conn.execute(
        """insert into mdm.aa_webhook_endpoint (tenant_id, url, secret)
           select tenant_id, url, secret from mdm.aa_webhook_endpoint, generate_series(2, 700)"""
    )
    make_event(conn, tenant)
    job = claim_one(conn, "outbox_dispatch")
    posted = []
    while taken := take(conn, job, 200):
        assert value(conn, "select jsonb_array_length(current_setting('mdm.outbox_scan')::jsonb -> 'starts')") <= 500
        posted += [one["endpoint_id"] for one in taken]
        store(conn, job, taken)
    assert len(posted) == len(set(posted)) == 700
