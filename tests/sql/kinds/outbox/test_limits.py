"""Rates and holds count the posts of webhooks, not their jobs."""

import json
from collections import Counter
from datetime import timedelta

import pytest

from factories.jobs import call, claim, claim_one, cool_down, enqueue, finish, make_kind, rows, value
from factories.outbox import (
    all_due,
    due_jobs,
    limit_webhooks,
    make_endpoint,
    make_event,
    make_events,
    make_subscriber,
    store,
    take,
)

KIND = "outbox_dispatch"
SLOW = 0.001  # no token grows during a test


def tenants_of(taken):
    return Counter(json.loads(one["body"])["tenant_id"] for one in taken)


def dispatch(conn, **outcome):
    """Run the due jobs as a runner would, and count the posts of each tenant."""
    posts = Counter()
    while jobs := claim(conn, KIND):
        while taken := take(conn, jobs[0], 1000, 100):
            posts += tenants_of(taken)
            store(conn, jobs[0], taken, **outcome)
        next_run(conn, jobs[0])
        finish(conn, jobs[0])
    return posts


def next_run(conn, job):
    return value(conn, "select mdm.enqueue_next_dispatch(%s, %s)", job["id"], job["lease_no"])


def share(conn, **settings):
    call(conn, "set_shared_limit", name="egress", settings=settings)
    make_kind(conn, KIND, shared_limit="egress")


def backlogs(conn):
    found = rows(conn, "select * from mdm.job_warnings() where job_kind = %s and name ~ '_deliveries$'", KIND)
    return {(one["name"], one["tenant_id"]): one["amount"] for one in found}


def test_tenants_rate_counts_the_posts_to_all_its_endpoints_and_spares_other_tenants(conn):
    slow = make_subscriber(conn, "slow", rps=SLOW, burst=5)
    make_endpoint(conn, slow)
    free = make_subscriber(conn, "free")
    make_events(conn, slow, 20)
    make_events(conn, free, 20)
    assert dispatch(conn) == {str(slow): 5, str(free): 20}
    assert backlogs(conn) == {("paced_deliveries", slow): 35}
    assert call(conn, "rate_limits", kinds=[KIND]) == []
    limit_webhooks(conn, slow, rps=None)
    assert dispatch(conn) == {str(slow): 35}
    assert backlogs(conn) == {}


def test_retries_cost_tokens(conn):
    tenant = make_subscriber(conn, "acme", rps=SLOW, burst=3)
    make_events(conn, tenant, 2)
    assert dispatch(conn, status=500, error="down") == {str(tenant): 2}
    all_due(conn)
    enqueue(conn, KIND)
    assert dispatch(conn) == {str(tenant): 1}


@pytest.mark.parametrize("name", [KIND, "egress"])
@pytest.mark.parametrize("setting", ["max_running", "rps"])
def test_held_tenant_gets_no_post_until_the_hold_is_lifted(conn, name, setting):
    if name != KIND:
        share(conn)
    held = make_subscriber(conn, "held")
    free = make_subscriber(conn, "free")
    limit_webhooks(conn, held, name, **{setting: 0})
    make_events(conn, held, 3)
    make_event(conn, free)
    assert dispatch(conn) == {str(free): 1}
    conn.execute("update mdm.aa_webhook_delivery set available_at = now() - interval '1 hour'")
    assert value(conn, "select mdm.wake_outbox()") == 0
    assert due_jobs(conn) == 0
    assert backlogs(conn) == {("held_deliveries", held): 3}
    limit_webhooks(conn, held, name, **{setting: None})
    assert dispatch(conn) == {str(held): 3}


def change(conn, tenant, owner, settings):
    if owner == "kind":
        make_kind(conn, KIND, **settings)
    elif owner == "shared limit":
        call(conn, "set_shared_limit", name="egress", settings=settings)
    else:
        limit_webhooks(conn, tenant, KIND if owner == "tenant" else "egress", **settings)


RATES = {"max_rate": "burst", "max_rate_per_tenant": "burst_per_tenant"}
# Who has the limit, its settings, and those that lift it.
LIFTS = [
    *[
        (owner, {rate: "1/h", burst: 1}, lifted)
        for owner in ("kind", "shared limit")
        for rate, burst in RATES.items()
        for lifted in ({rate: None, burst: None}, {rate: "1/s"})
    ],
    *[
        (owner, limit, lifted)
        for owner in ("tenant", "tenant in shared limit")
        for limit, lifted in (
            ({"max_running": 0}, {"max_running": None}),
            ({"max_running": 0}, {"max_running": 1}),
            ({"rps": 0}, {"rps": None}),
            ({"rps": 0}, {"rps": 1}),
            ({"rps": SLOW, "burst": 1}, {"rps": None}),
            ({"rps": SLOW, "burst": 1}, {"rps": 1}),
        )
    ],
]


@pytest.fixture
def limited(conn):
    """A tenant with a backlog, in a kind that has a shared limit."""
    share(conn)
    tenant = make_subscriber(conn, "acme")
    make_events(conn, tenant, 30)
    return tenant


def assert_posting_continues(conn):
    """A rate that was only raised may need a moment for its next token. Runners claim at least once a second."""
    query = "select min(available_at) < clock_timestamp() + '4 s' from mdm.aa_job where status = 'pending'"
    assert dispatch(conn) or value(conn, query)


def test_every_rate_has_a_test_of_lifting_it(conn):
    """The others limit jobs, which no post waits for, or lock keys, which these jobs do not have."""
    share(conn)
    [columns] = rows(conn, "select * from mdm.aa_job_shared_limit")
    assert {each for each in columns if "rate" in each and "lock_key" not in each} == set(RATES)


@pytest.mark.parametrize(("owner", "limit", "lifted"), LIFTS, ids=str)
def test_lifting_a_limit_needs_no_maintenance(conn, limited, owner, limit, lifted):
    change(conn, limited, owner, limit)
    assert dispatch(conn).total() <= 1
    change(conn, limited, owner, lifted)
    assert_posting_continues(conn)


def test_leaving_a_shared_limit_needs_no_maintenance(conn, limited):
    limit_webhooks(conn, limited, "egress", max_running=0)
    assert not dispatch(conn)
    make_kind(conn, KIND, shared_limit=None)
    assert dispatch(conn).total() == 30


def test_ending_a_cool_down_of_the_shared_limit_needs_no_maintenance(conn, limited):
    make_kind(conn, "crm", shared_limit="egress")
    enqueue(conn, "crm")
    job = claim_one(conn, KIND)
    cool_down(conn, claim_one(conn, "crm"), delay=timedelta(hours=1))
    assert take(conn, job) == []
    next_run(conn, job)
    finish(conn, job)
    call(conn, "end_cool_down", name="egress")
    assert dispatch(conn).total() == 30


@pytest.mark.parametrize("is_running", [True, False])
def test_resuming_the_kind_needs_no_maintenance(conn, limited, is_running):
    jobs = claim(conn, KIND) if is_running else []
    call(conn, "pause_kind", job_kind=KIND)
    for job in jobs:
        assert take(conn, job) == []
        finish(conn, job)
    assert not dispatch(conn)
    call(conn, "resume_kind", job_kind=KIND)
    assert dispatch(conn).total() == 30


def test_enabling_the_kind_needs_no_maintenance(conn):
    make_kind(conn, KIND, enabled=False)
    make_events(conn, make_subscriber(conn, "acme"), 3)
    make_kind(conn, KIND, enabled=True)
    assert dispatch(conn).total() == 3


def test_resuming_an_endpoint_needs_no_maintenance(conn, limited):
    endpoint_id = value(conn, "update mdm.aa_webhook_endpoint set paused_until = 'infinity' returning id")
    assert not dispatch(conn)
    call(conn, "enable_webhook_endpoint", endpoint_id=endpoint_id)
    assert dispatch(conn).total() == 30


def test_lifting_a_hold_plans_a_retry_that_is_not_due_yet(conn, limited):
    dispatch(conn, status=500, error="down")
    limit_webhooks(conn, limited, max_running=0)
    conn.execute("update mdm.aa_webhook_delivery set available_at = now() + '1 hour'")
    conn.execute("update mdm.aa_job set available_at = now() where status = 'pending'")
    dispatch(conn)
    assert due_jobs(conn) == 0
    limit_webhooks(conn, limited, max_running=None)
    dispatch(conn)
    assert due_jobs(conn) == 1


def test_job_that_runs_before_a_lift_commits_is_not_the_last(conn, connect, limited):
    limit_webhooks(conn, limited, rps=0)
    operator = connect()
    with operator.transaction():
        limit_webhooks(operator, limited, rps=None)
        assert not dispatch(conn)
    assert dispatch(conn).total() == 30


def test_changing_a_limit_enqueues_nothing_without_work(conn):
    share(conn, max_rate="1/s")
    make_subscriber(conn, "acme", rps=1)
    assert due_jobs(conn) == 0


def test_hold_stops_a_running_job_at_its_next_claim(conn):
    tenant = make_subscriber(conn, "acme")
    make_events(conn, tenant, 3)
    job = claim_one(conn, KIND)
    store(conn, job, take(conn, job, 1))
    limit_webhooks(conn, tenant, max_running=0)
    assert take(conn, job) == []


@pytest.mark.parametrize("limit", [{"max_running": 0}, {"rps": 0}])
def test_job_of_a_limited_tenant_still_posts_for_the_others(conn, limit):
    """A login that is bound to several tenants gives all its jobs the first of them."""
    make_kind(conn, KIND, max_rate_per_tenant="1000/s")
    held = make_subscriber(conn, "held", **limit)
    free = make_subscriber(conn, "free")
    make_event(conn, free)
    conn.execute("delete from mdm.aa_job")
    enqueue(conn, KIND, tenant_id=held)
    assert dispatch(conn) == {str(free): 1}


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize(
    ("settings", "posts"),
    [({"max_rate": "1/h", "burst": 6}, 3), ({"max_rate_per_tenant": "1/h", "burst_per_tenant": 4}, 4)],
)
def test_kinds_rates_count_posts_and_tenants_share_them(conn, is_shared, settings, posts):
    if is_shared:
        share(conn, **settings)
    else:
        make_kind(conn, KIND, **settings)
    tenants = [make_subscriber(conn, name) for name in ("early", "late")]
    for tenant in tenants:
        for _ in range(10):
            make_event(conn, tenant)
    assert dispatch(conn) == {str(tenant): posts for tenant in tenants}
    assert backlogs(conn) == {("paced_deliveries", tenant): 10 - posts for tenant in tenants}


def test_single_tokens_of_a_cap_go_to_every_tenant(conn):
    flood = make_subscriber(conn, "flood")
    late = make_subscriber(conn, "late")
    make_events(conn, flood, 50)
    make_event(conn, late)
    job = claim_one(conn, KIND)
    served = Counter()
    with conn.transaction():
        conn.execute("select set_config('mdm.webhook_cap_seconds', '0', true)")
        while str(late) not in served:
            taken = take(conn, job, 1)
            served += tenants_of(taken)
            store(conn, job, taken)
    assert served[str(flood)] < 50


def test_claims_say_when_the_next_token_comes(conn):
    tenant = make_subscriber(conn, "acme", rps=0.01, burst=1)
    make_events(conn, tenant, 2)
    job = claim_one(conn, KIND)
    with conn.transaction():
        store(conn, job, take(conn, job))
        assert 50 < float(value(conn, "select current_setting('mdm.webhook_wait_seconds')")) < 102
    conn.execute("listen mdm_jobs")
    assert next_run(conn, job) == next_run(conn, job)
    assert {one.payload for one in conn.notifies(timeout=0)} == {KIND}
    finish(conn, job)
    with conn.transaction():
        assert claim(conn, KIND) == []
        assert 50 < value(conn, "select current_setting('mdm.claim_rates')::jsonb")[KIND]["claim_in"] < 102


def test_distant_token_is_not_reported_so_that_no_drain_waits_for_it(conn):
    make_events(conn, make_subscriber(conn, "acme", rps=SLOW, burst=1), 2)
    dispatch(conn)
    assert due_jobs(conn) == 1
    with conn.transaction():
        assert claim(conn, KIND) == []
        assert not value(conn, "select current_setting('mdm.claim_rates', true)")


def test_endpoint_that_is_being_deleted_causes_no_loop_under_a_rate(conn, connect):
    make_events(conn, make_subscriber(conn, "acme", rps=100), 2)
    job = claim_one(conn, KIND)
    store(conn, job, take(conn, job, 1))
    other = connect()
    with other.transaction():
        other.execute("delete from mdm.aa_webhook_endpoint")
        assert take(conn, job) == []
        before = value(conn, "select clock_timestamp()")
        assert (next_run(conn, job) - before).total_seconds() >= 1


def test_retry_is_not_reported_as_waiting_for_a_rate(conn):
    make_event(conn, make_subscriber(conn, "acme", rps=10))
    dispatch(conn, status=500, error="down")
    with conn.transaction():
        assert claim(conn, KIND) == []
        assert not value(conn, "select current_setting('mdm.claim_rates', true)")


def test_event_that_commits_late_does_not_wait_for_another_tenants_token(conn, connect):
    paced = make_subscriber(conn, "paced", rps=1.1, burst=1)
    free = make_subscriber(conn, "free")
    writer = connect()
    with writer.transaction():
        make_event(writer, free)
        make_events(conn, paced, 5)
        job = claim_one(conn, KIND)
        assert tenants_of(take(conn, job)) == {str(paced): 1}
        take(conn, job)
    assert tenants_of(take(conn, job) + take(conn, job))[str(free)] == 1


def test_endpoints_of_a_paced_tenant_do_not_crowd_out_the_others(conn):
    paced = make_subscriber(conn, "paced", rps=SLOW, burst=1)
    conn.execute(
        """insert into mdm.aa_webhook_endpoint (tenant_id, url, secret)
           select tenant_id, url, secret from mdm.aa_webhook_endpoint, generate_series(2, 600)"""
    )
    free = make_subscriber(conn, "free")
    make_event(conn, paced)
    make_event(conn, free)
    assert tenants_of(take(conn, claim_one(conn, KIND))) == {str(paced): 1, str(free): 1}
    assert str(free) in value(conn, "select current_setting('mdm.outbox_scan')::jsonb")["tenant_ids"]


def test_maintenance_notices_a_rate_that_the_platform_has_removed(conn):
    tenant = make_subscriber(conn, "acme", rps=0)
    make_event(conn, tenant)
    assert dispatch(conn) == {}
    conn.execute("update mdm.aa_tenant set metadata = '{}'")
    conn.execute("update mdm.aa_webhook_delivery set available_at = now() - interval '1 minute'")
    assert value(conn, "select mdm.wake_outbox()") == 1
    assert dispatch(conn) == {str(tenant): 1}


def test_backlog_that_was_not_counted_to_its_end_says_so(conn):
    make_events(conn, make_subscriber(conn, "acme", max_running=0), 1001)
    dispatch(conn)
    said = value(conn, "select value from mdm.job_warnings() where name = 'held_deliveries'")
    assert said == "1000 or more waiting for tenant acme"
