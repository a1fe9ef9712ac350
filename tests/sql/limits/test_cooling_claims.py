"""What claims do during and after a cool-down."""

import json

import pytest

from factories.floors import old_snapshot, survey
from factories.jobs import (
    call,
    claim,
    claim_one,
    cool_down,
    enqueue,
    enqueue_many,
    ids,
    make_kind,
    make_tenant,
    value,
    violations,
)
from factories.limits import parked, pass_time, share_limit
from installed import bind_to_tenant

HOUR = 3600


def refuse(conn, kind, *, tenant=None, delay="10 minutes", per_tenant=False):
    """Run a job that starts a cool-down, and cancel it."""
    enqueue(conn, kind, tenant_id=tenant, priority=0)
    claimed = claim_one(conn, kind)
    cool_down(conn, claimed, delay=delay, per_tenant=per_tenant)
    call(conn, "stop_job", job_id=claimed["id"])


def poll(conn, *kinds):
    """Claim without sweeping, and return the jobs and mdm.claim_rates."""
    with conn.transaction():
        conn.execute("select mdm._set_sweep_timer(clock_timestamp() + '9 s', false)")
        claimed = claim(conn, *kinds, limit=100, floor={})
        return ids(claimed), json.loads(value(conn, "select current_setting('mdm.claim_rates')"))


@pytest.mark.parametrize("is_shared", [False, True], ids=["kind", "shared"])
@pytest.mark.parametrize("per_tenant", [False, True], ids=["whole", "tenant"])
def test_only_the_jobs_in_its_scope_wait_until_it_ends(conn, per_tenant, is_shared):
    for kind in "abc":
        make_kind(conn, kind)
    if is_shared:
        share_limit(conn, "provider", "a", "b")
    mine, theirs = make_tenant(conn), make_tenant(conn)
    refuse(conn, "a", tenant=mine, per_tenant=per_tenant)
    jobs = {enqueue(conn, kind, tenant_id=tenant): (kind, tenant) for kind in "abc" for tenant in (mine, theirs, None)}
    cooling = [
        job_id
        for job_id, (kind, tenant) in jobs.items()
        if kind in ("ab" if is_shared else "a") and (tenant == mine or not per_tenant)
    ]

    claimed, rates = poll(conn, *"abc")
    assert claimed == [job_id for job_id in jobs if job_id not in cooling]
    assert parked(conn) == (cooling if per_tenant else [])
    assert rates["a"]["claim_in"] == pytest.approx(600, abs=60)
    pass_time(conn, 500)
    assert poll(conn, *"abc")[0] == []
    pass_time(conn, 101)
    assert poll(conn, *"abc")[0] == cooling
    assert violations(conn) == {}


def test_jobs_without_a_tenant_cool_down_as_one_tenant(conn):
    make_kind(conn, "a")
    refuse(conn, "a", per_tenant=True)
    waiting = enqueue(conn, "a")
    other = enqueue(conn, "a", tenant_id=make_tenant(conn))
    assert poll(conn, "a")[0] == [other]
    reasons = [row["reason"] for row in call(conn, "explain_job", job_id=waiting)]
    assert "cooling down" in reasons
    assert "behind others" not in reasons


@pytest.mark.parametrize("owner", ["kind", "shared limit", "member"])
@pytest.mark.parametrize(("suffix", "per_tenant"), [("", False), ("_per_tenant", False), ("_per_tenant", True)])
@pytest.mark.parametrize(("burst", "at_once"), [(4, 1), (40, 9)], ids=["short-term", "long-term"])
def test_only_a_long_term_allowance_resumes_with_a_burst(conn, owner, suffix, per_tenant, burst, at_once):
    rate = {f"max_rate{suffix}": "4/m", f"burst{suffix}": burst}
    if owner != "kind":
        share_limit(conn, "provider", "a", **(rate if owner == "shared limit" else {}))
    make_kind(conn, "a", **({} if owner == "shared limit" else rate))
    refuse(conn, "a", delay="5 hours", per_tenant=per_tenant)
    jobs = [enqueue(conn, "a") for _ in range(9)]
    assert poll(conn, "a")[0] == []
    pass_time(conn, 5 * HOUR + 1)
    assert poll(conn, "a")[0] == jobs[:at_once]
    assert poll(conn, "a")[0] == []
    pass_time(conn, 30)
    assert poll(conn, "a")[0] == jobs[at_once:3]


def test_unused_allowance_of_another_member_stays_whole(conn):
    make_kind(conn, "b", max_rate_per_tenant="1/h", burst_per_tenant=5)
    share_limit(conn, "provider", "a", "b")
    refuse(conn, "a", per_tenant=True)
    jobs = [enqueue(conn, "b") for _ in range(9)]
    assert poll(conn, "b")[0] == []
    pass_time(conn, 601)
    assert poll(conn, "b")[0] == jobs[:5]


def test_time_to_drain_counts_the_allowance_that_outlasts_a_cool_down(conn):
    make_kind(conn, "a", max_rate="1000/h", burst=26000)
    refuse(conn, "a")
    seconds = value(conn, """select o_seconds from mdm._seconds_at_rate('a', '{"a": 20000}', 1)""")
    assert seconds == pytest.approx(600, abs=60)


@pytest.mark.parametrize("per_tenant", [False, True], ids=["whole", "tenant"])
def test_end_of_a_cool_down_brings_no_token_early(conn, per_tenant):
    make_kind(conn, "a", max_rate_per_tenant="1/h")
    refuse(conn, "a", per_tenant=per_tenant)
    waiting = enqueue(conn, "a")
    for _ in range(2):
        assert poll(conn, "a")[0] == []
        pass_time(conn, HOUR / 2 + 1)
    assert poll(conn, "a")[0] == [waiting]


def test_kind_that_joins_a_shared_limit_keeps_its_cool_down_to_itself(conn):
    make_kind(conn, "a")
    refuse(conn, "a")
    share_limit(conn, "provider", "a", "b")
    enqueue(conn, "a")
    other = enqueue(conn, "b")
    assert poll(conn, "a", "b")[0] == [other]


def test_member_without_a_cap_keeps_no_turn_after_a_cool_down(conn):
    make_kind(conn, "free")
    make_kind(conn, "capped", max_running=5)
    share_limit(conn, "provider", "free", "capped")
    refuse(conn, "free")
    enqueue_many(conn, "free", 3)
    job_id = enqueue(conn, "capped")
    assert claim(conn, "free") == []
    assert claim(conn, "capped") == []
    call(conn, "end_cool_down", name="provider")
    assert ids(claim(conn, "capped")) == [job_id]


def test_timer_of_a_long_cool_down_outlasts_maintenance(conn):
    make_kind(conn, "a")
    refuse(conn, "a", delay="5 hours", per_tenant=True)
    waiting = enqueue(conn, "a")
    assert poll(conn, "a")[0] == []
    pass_time(conn, 4 * HOUR)
    conn.execute("select mdm._drop_full_buckets(10)")
    pass_time(conn, HOUR + 1)
    assert poll(conn, "a")[0] == [waiting]


def test_bound_worker_obeys_it_under_an_old_snapshot(conn, connect):
    make_kind(conn, "a")
    tenant = make_tenant(conn)
    bind_to_tenant(conn, "test_mdm_worker", tenant)
    bound = connect(role="mdm_worker")
    with old_snapshot(connect()):
        refuse(conn, "a", tenant=tenant, per_tenant=True)
        waiting = enqueue(conn, "a", tenant_id=tenant)
        assert claim(bound, "a") == []
        survey(conn, every_line=True)
        pass_time(conn, HOUR / 2)
        assert ids(claim(bound, "a")) == [waiting]


@pytest.mark.slow
def test_long_backlog_that_cools_down_does_not_change_another_tenants_order(conn):
    make_kind(conn, "a")
    other = make_tenant(conn)
    refuse(conn, "a", per_tenant=True)
    enqueue_many(conn, "a", 3000)
    buried = enqueue(conn, "a", tenant_id=other)
    enqueue_many(conn, "a", 2500)
    newest = enqueue(conn, "a", tenant_id=other)
    assert ids(claim(conn, "a", floor={})) == [buried]
    assert len(parked(conn)) < 1000
    assert ids(claim(conn, "a", floor={})) == [newest]
