"""A runner of some tenants posts their events and no others, and leaves nothing stranded."""

import json
from uuid import uuid4

from factories.jobs import call, claim, enqueue, finish, rows, value
from factories.outbox import due_jobs, limit_webhooks, make_event, make_events, make_subscriber, store, take

KIND = "outbox_dispatch"


def register(conn, *tenant_ids):
    """Register a runner of these tenants, or of all, and return the arguments of its claims."""
    worker = {"worker_id": f"host/1/{uuid4()}", "tenant_ids": list(tenant_ids) or None}
    call(conn, "announce_runner", runner_id=worker["worker_id"], kinds=[KIND], tenant_ids=worker["tenant_ids"])
    return worker


def drain(conn, worker, **outcome):
    """Return the tenant of each post."""
    posted = []
    while jobs := claim(conn, KIND, **worker):
        while taken := take(conn, jobs[0]):
            posted += [json.loads(one["body"])["tenant_id"] for one in taken]
            store(conn, jobs[0], taken, **outcome)
        call(conn, "enqueue_next_dispatch", job_id=jobs[0]["id"], lease_no=jobs[0]["lease_no"])
        finish(conn, jobs[0])
    return posted


def pending_tenants(conn):
    return [one["tenant_id"] for one in rows(conn, "select tenant_id from mdm.aa_job where status = 'pending'")]


def test_runners_post_only_for_their_tenants_and_leave_no_job(conn):
    first, second = make_subscriber(conn, "first"), make_subscriber(conn, "second")
    workers = [register(conn, uuid4(), first), register(conn, second)]
    for tenant in (first, second, first):
        make_event(conn, tenant)
    assert drain(conn, workers[0]) == [str(first)] * 2
    assert drain(conn, workers[1]) == [str(second)]
    assert due_jobs(conn) == 0


def test_one_job_stays_for_a_tenant_without_a_runner(conn):
    served, unserved = make_subscriber(conn, "served"), make_subscriber(conn, "unserved")
    for tenant in (unserved, served, unserved):
        make_event(conn, tenant)
    assert drain(conn, register(conn, served)) == [str(served)]
    assert pending_tenants(conn) == [None]
    assert drain(conn, register(conn)) == [str(unserved)] * 2


def test_writers_jobs_stay_for_a_runner_of_all_tenants(conn):
    tenant = make_subscriber(conn, "acme")
    register(conn)
    make_event(conn, tenant)
    drain(conn, register(conn, tenant))
    assert pending_tenants(conn) == [None]


def test_maintenance_deletes_the_jobs_that_no_runner_needs(conn):
    register(conn, make_subscriber(conn, "acme"))
    enqueue(conn, KIND)
    call(conn, "settle_outbox")
    assert due_jobs(conn) == 0


def test_job_that_was_meant_for_another_tenant_is_passed_on(conn):
    served, other = make_subscriber(conn, "served"), make_subscriber(conn, "other")
    make_event(conn, other)
    conn.execute("delete from mdm.aa_job")
    enqueue(conn, KIND, tenant_id=served)
    general = register(conn)
    assert drain(conn, register(conn, served)) == []
    assert drain(conn, general) == [str(other)]


def test_retry_gets_a_job_of_its_tenant(conn):
    tenant = make_subscriber(conn, "acme")
    make_event(conn, tenant)
    drain(conn, register(conn, tenant), status=500, error="down")
    assert pending_tenants(conn) == [tenant]


def test_held_tenants_runner_waits_without_jobs_and_resumes(conn):
    tenant = make_subscriber(conn, "acme", max_running=0)
    worker = register(conn, tenant)
    make_event(conn, tenant)
    assert drain(conn, worker) == []
    assert due_jobs(conn) == 0
    limit_webhooks(conn, tenant, max_running=None)
    assert drain(conn, worker) == [str(tenant)]


def test_runner_gets_no_job_for_an_endpoint_that_another_job_serves(conn):
    tenant = make_subscriber(conn, "acme")
    for _ in range(2):
        make_event(conn, tenant)
    take(conn, claim(conn, KIND, **register(conn))[0], 1)
    assert claim(conn, KIND, **register(conn, tenant)) == []


def test_worker_that_has_not_registered_gets_no_job_because_it_would_post_for_all(conn):
    tenant = make_subscriber(conn, "acme")
    make_event(conn, tenant)
    assert claim(conn, KIND, tenant_ids=[tenant]) == []


def test_job_keeps_to_its_tenants_after_a_crash_has_emptied_the_registry(conn):
    served, other = make_subscriber(conn, "served"), make_subscriber(conn, "other")
    worker = register(conn, other)
    call(conn, "announce_runner", runner_id=worker["worker_id"], kinds=[KIND], tenant_ids=[served])
    conn.execute("delete from mdm.aa_job_runner")
    make_event(conn, other)
    make_event(conn, served)
    assert drain(conn, worker | {"tenant_ids": [served]}) == [str(served)]


def test_locked_outbox_does_not_stop_the_claims_of_other_kinds(conn, connect):
    tenant = make_subscriber(conn, "acme")
    job_id = enqueue(conn, "reindex", tenant_id=tenant)
    worker = register(conn, tenant)
    other = connect()
    with other.transaction():
        other.execute("lock table mdm.aa_outbox_event")
        assert [one["id"] for one in claim(conn, KIND, "reindex", **worker)] == [job_id]


def test_worker_that_keeps_polling_does_not_search_at_every_claim(conn):
    tenant = make_subscriber(conn, "acme")
    worker = register(conn, tenant)
    assert claim(conn, KIND, floor={}, **worker) == []
    make_event(conn, tenant)
    conn.execute("select set_config('mdm.shared_work_at', (extract(epoch from now()) + 9)::text, false)")
    assert claim(conn, KIND, floor={}, **worker) == []
    assert value(conn, "select count(*) from mdm.aa_job where tenant_id is not null") == 0
    assert len(claim(conn, KIND, **worker)) == 1


def test_workers_that_share_a_poolers_session_each_get_their_search(conn):
    idle, busy = make_subscriber(conn, "idle"), make_subscriber(conn, "busy")
    make_event(conn, busy)
    assert claim(conn, KIND, floor={}, **register(conn, idle)) == []
    assert len(claim(conn, KIND, floor={}, **register(conn, busy))) == 1


def test_worker_gets_no_second_job_for_the_work_of_its_first(conn):
    tenant = make_subscriber(conn, "acme")
    worker = register(conn, tenant)
    make_event(conn, tenant)
    assert len(claim(conn, KIND, **worker)) == 1
    assert claim(conn, KIND, **worker) == []


def test_worker_gets_no_job_while_it_waits_for_its_cap_but_another_does(conn):
    tenants = [make_subscriber(conn, name) for name in ("first", "second")]
    for tenant in tenants:
        make_event(conn, tenant)
    capped = register(conn, *tenants)
    [job] = claim(conn, KIND, **capped)
    with conn.transaction():
        conn.execute("select set_config('mdm.webhook_cap_seconds', '1000', true)")
        call(conn, "enqueue_next_dispatch", job_id=job["id"], lease_no=job["lease_no"])
    finish(conn, job)
    assert claim(conn, KIND, **capped) == []
    assert len(drain(conn, register(conn, *tenants))) == 2


def test_wait_for_one_tenants_token_does_not_delay_the_workers_other_tenant(conn):
    paced, free = make_subscriber(conn, "paced", rps=0.001, burst=1), make_subscriber(conn, "free")
    worker = register(conn, paced, free)
    make_events(conn, paced, 2)
    assert drain(conn, worker) == [str(paced)]
    make_event(conn, free)
    assert drain(conn, worker) == [str(free)]


def test_events_for_an_endpoint_that_is_being_deleted_cause_no_loop(conn, connect):
    tenant = make_subscriber(conn, "acme")
    worker = register(conn, tenant)
    make_event(conn, tenant)
    other = connect()
    with other.transaction():
        other.execute("delete from mdm.aa_webhook_endpoint")
        [job] = claim(conn, KIND, **worker)
        assert take(conn, job) == []
        call(conn, "enqueue_next_dispatch", job_id=job["id"], lease_no=job["lease_no"])
        finish(conn, job)
        conn.execute("update mdm.aa_job set available_at = now() + interval '1 minute' where payload ? 'waits_for'")
        assert claim(conn, KIND, **worker) == []


def test_runner_of_all_tenants_finds_the_events_of_a_runner_that_has_died(conn):
    orphan, served = make_subscriber(conn, "orphan"), make_subscriber(conn, "served")
    register(conn, orphan)
    for tenant in (orphan, served):
        make_event(conn, tenant)
    assert drain(conn, register(conn, served)) == [str(served)]
    assert due_jobs(conn) == 0
    assert drain(conn, register(conn)) == [str(orphan)]
