"""Limits that several kinds share. Rates are hourly, so that only `pass_time` adds tokens."""

import json
from collections import Counter

import pytest

from factories.floors import old_snapshot, survey
from factories.jobs import (
    call,
    claim,
    claim_one,
    enqueue,
    enqueue_many,
    finish,
    heard,
    ids,
    make_kind,
    make_tenant,
    rows,
    value,
    violations,
)
from factories.limits import COMPLETIONS, ENDS, parked, pass_time, share_limit
from installed import bind_to_tenant

MEMBERS = ("a", "b", "c")
HOUR = 3601
ONE_SLOT = [{"max_running": 1}, {"max_running_per_tenant": 1}]
ONE_TOKEN = [{"max_rate": "1/h"}, {"max_rate_per_tenant": "1/h"}]


def first_key(settings):
    return next(iter(settings))


def share(conn, **settings):
    share_limit(conn, "provider", *MEMBERS, **settings)


def poll(conn, *kinds, limit=10, **parameters):
    """Claim as a worker that keeps polling, whose claims neither sweep nor serve requests."""
    conn.execute("select mdm._set_sweep_timer(clock_timestamp() + '9 s', false)")
    return claim(conn, *kinds, limit=limit, floor={}, **parameters)


def serve(conn, *kinds):
    for kind in kinds:
        call(conn, "announce_runner", runner_id=kind, kinds=[kind])


def ask(conn, *kinds, **parameters):
    """Claim, and keep the member's entry in the queue alive however slowly the test runs."""
    claimed = poll(conn, *kinds, **parameters)
    conn.execute("update mdm.aa_job_member_turn set expires_at = 'infinity' where expires_at > asked_at")
    return claimed


def kinds_of(claimed):
    return [row["job_kind"] for row in claimed]


def rates(conn, *kinds):
    with conn.transaction():
        claim(conn, *kinds, limit=10)
        return json.loads(value(conn, "select current_setting('mdm.claim_rates')"))


@pytest.mark.parametrize(
    "settings",
    [
        {"max_running": 4},
        {"max_running_per_tenant": 4},
        {"max_rate": "1/h", "burst": 4},
        {"max_rate_per_tenant": "1/h", "burst_per_tenant": 4},
    ],
    ids=first_key,
)
def test_members_count_together_and_other_kinds_do_not(conn, settings):
    share(conn, **settings)
    make_kind(conn, "other")
    jobs = [enqueue(conn, kind) for kind in MEMBERS * 3]
    other = enqueue(conn, "other")
    assert ids(claim(conn, "c")) == [jobs[2]]
    assert ids(claim(conn, *MEMBERS, "other", limit=100)) == [jobs[0], jobs[1], jobs[3], other]
    assert claim(conn, *MEMBERS, limit=100) == []
    assert violations(conn) == {}


@pytest.mark.parametrize("settings", [ONE_SLOT[1], ONE_TOKEN[1]], ids=first_key)
def test_each_tenant_has_its_own_share(conn, settings):
    share(conn, **settings)
    tenants = [make_tenant(conn), make_tenant(conn), None]
    for kind in MEMBERS:
        for tenant in tenants:
            enqueue(conn, kind, tenant_id=tenant)
    assert Counter(row["tenant_id"] for row in claim(conn, *MEMBERS, limit=100)) == Counter(tenants)


@pytest.mark.parametrize("own", ONE_SLOT + ONE_TOKEN, ids=first_key)
@pytest.mark.parametrize(
    "together", [{"max_running": 3}, {"max_rate_per_tenant": "1/h", "burst_per_tenant": 3}], ids=first_key
)
def test_member_keeps_its_own_limit_and_leaves_the_rest_to_the_others(conn, own, together):
    share(conn, **together)
    make_kind(conn, "a", **own)
    enqueue_many(conn, "a", 5)
    enqueue_many(conn, "b", 5)
    assert kinds_of(claim(conn, *MEMBERS, limit=100)) == ["a", "b", "b"]


@pytest.mark.parametrize("name", ["provider", "a"])
def test_tenants_own_rate_holds_for_the_shared_limit_and_for_a_member(conn, name):
    """Neither has a max_rate_per_tenant, so without the shared limit only Python runners would enforce it."""
    share(conn, max_running=100)
    tenant = make_tenant(conn, metadata={"rate_limit": {name: {"rps": 0.001, "burst": 2}}})
    for kind in "aaab":
        enqueue(conn, kind, tenant_id=tenant)
    assert kinds_of(poll(conn, *MEMBERS)) == {"provider": ["a", "a"], "a": ["a", "a", "b"]}[name]
    assert call(conn, "rate_limits", kinds=list(MEMBERS)) == []
    pass_time(conn, 1001)
    assert kinds_of(poll(conn, *MEMBERS)) == ["a"]


@pytest.mark.parametrize("how", COMPLETIONS)
@pytest.mark.parametrize("settings", ONE_SLOT, ids=first_key)
def test_end_of_a_job_passes_its_slot_to_another_member(conn, connect, settings, how):
    share(conn, **settings)
    serve(conn, "b")
    enqueue(conn, "a")
    running = claim_one(conn, "a")
    waiting = enqueue(conn, "b")
    assert poll(conn, "b") == []
    listener = connect()
    listener.execute("listen mdm_jobs")
    ENDS[how](conn, running)
    assert "b" in heard(conn, listener)
    assert ids(poll(conn, "b")) == [waiting]


def test_cancelled_job_passes_its_tenants_slot_on_without_a_sweep(conn):
    share(conn, max_running_per_tenant=1)
    enqueue(conn, "a")
    running = claim_one(conn, "a")
    waiting = enqueue(conn, "b")
    assert claim(conn, "b") == []
    conn.execute("delete from mdm.aa_job_wake_up")
    conn.execute("insert into mdm.aa_job_sweep (paused_until) values (clock_timestamp() + '10 s')")
    call(conn, "stop_job", job_id=running["id"])
    conn.execute("reset mdm.sweep_at")
    assert ids(claim(conn, "b", floor={})) == [waiting]


@pytest.mark.parametrize("settings", ONE_SLOT + ONE_TOKEN, ids=first_key)
def test_quick_worker_does_not_starve_the_member_of_another(conn, settings):
    """The worker of `a` has the older jobs, and is always the first to ask for a slot that has become free."""
    share(conn, **settings)
    serve(conn, "a", "b")
    enqueue_many(conn, "a", 60)
    enqueue_many(conn, "b", 60)
    conn.execute("select setseed(0)")
    started = Counter()
    for _ in range(40):
        [claimed] = ask(conn, "a") + ask(conn, "b")
        assert ask(conn, "a") + ask(conn, "b") == []
        started[claimed["job_kind"]] += 1
        finish(conn, claimed)
        conn.execute("update mdm.aa_job_bucket set tokens_at = tokens_at - interval '2 h', wake_at = now()")
        conn.execute("update mdm.aa_job_member_turn set waits_since = waits_since - interval '1 minute'")
    assert min(started["a"], started["b"]) >= 12


@pytest.mark.parametrize("b_is", ["younger", "less urgent", "urgent and stopped"])
def test_worker_of_two_members_does_not_starve_a_third(conn, b_is):
    """The quick worker never gets to its jobs of `b`, which must not keep it at the front of the queue."""
    share(conn, max_running=1)
    if b_is == "urgent and stopped":
        make_kind(conn, "b", max_rate="0.001/h")
        enqueue(conn, "b")
        finish(conn, claim_one(conn, "b"))
    enqueue_many(conn, "a", 12)
    enqueue(conn, "b", priority={"younger": None, "less urgent": 1000, "urgent and stopped": 1}[b_is])
    enqueue_many(conn, "c", 12)
    started = []
    for _ in range(8):
        [claimed] = ask(conn, "a", "b") + ask(conn, "c")
        assert ask(conn, "a", "b") + ask(conn, "c") == []
        started.append(claimed["job_kind"])
        finish(conn, claimed)
        conn.execute("update mdm.aa_job_member_turn set waits_since = waits_since - interval '1 minute'")
    assert min(started.count("a"), started.count("c")) >= 3


def test_urgent_jobs_of_a_tenant_without_a_worker_hold_up_no_member(conn):
    share(conn, max_running=1)
    served, unserved = make_tenant(conn), make_tenant(conn)
    for kind in "aab":
        enqueue(conn, kind, tenant_id=served)
        enqueue(conn, kind, tenant_id=unserved, priority=1)
    [running] = ask(conn, "a", tenant_ids=[served])
    assert ask(conn, "b", tenant_ids=[served]) + ask(conn, "a", tenant_ids=[served]) == []
    finish(conn, running)
    assert kinds_of(ask(conn, "a", tenant_ids=[served]) + ask(conn, "b", tenant_ids=[served])) == ["b"]


def test_job_that_has_not_waited_leaves_a_tenants_slot_to_a_woken_one(conn):
    share(conn, max_running_per_tenant=1)
    serve(conn, "a", "b")
    enqueue_many(conn, "a", 3)
    running = claim_one(conn, "a")
    waiting = enqueue(conn, "b")
    assert poll(conn, "b") == []
    finish(conn, running)
    assert poll(conn, "a", limit=1) == []
    assert ids(poll(conn, "b")) == [waiting]


@pytest.mark.parametrize("settings", ONE_SLOT, ids=first_key)
def test_more_urgent_member_gets_every_slot(conn, settings):
    share(conn, **settings)
    serve(conn, "a", "b")
    enqueue_many(conn, "a", 5)
    running = claim_one(conn, "a")
    urgent = [enqueue(conn, "b", priority=1) for _ in range(4)]
    for job_id in urgent:
        assert ask(conn, "a") + ask(conn, "b") == []
        finish(conn, running)
        assert ask(conn, "a") == []
        [running] = ask(conn, "b")
        assert running["id"] == job_id


@pytest.mark.parametrize("obstacle", ["paused", "unserved", "full", "cancelled"])
@pytest.mark.parametrize("settings", ONE_SLOT + ONE_TOKEN, ids=first_key)
def test_member_that_cannot_start_holds_up_nobody(conn, settings, obstacle):
    share(conn, **settings)
    serve(conn, "a", *["b"] * (obstacle != "unserved"))
    make_kind(conn, "b", max_rate="0.001/h" if obstacle == "full" else None)
    enqueue(conn, "b")
    running = claim_one(conn, "b")
    stuck = [enqueue(conn, "b", priority=1) for _ in range(3)]
    mine = [enqueue(conn, "a") for _ in range(4)]
    assert ask(conn, "b") + ask(conn, "a") == []
    if obstacle == "paused":
        call(conn, "pause_kind", job_kind="b")
    elif obstacle == "unserved":
        conn.execute("update mdm.aa_job_member_turn set expires_at = clock_timestamp()")
    elif obstacle == "cancelled":
        for job_id in stuck:
            call(conn, "stop_job", job_id=job_id)
    for job_id in mine:
        finish(conn, running)
        conn.execute("update mdm.aa_job_bucket set tokens_at = tokens_at - interval '2 h', wake_at = now()")
        [running] = poll(conn, "a")
        assert running["id"] == job_id


def test_claim_that_gives_way_does_not_lock_the_limit(conn, connect):
    share(conn, max_running=1)
    make_kind(conn, "a", max_running=5)
    enqueue_many(conn, "a", 2)
    enqueue(conn, "b")
    running = claim_one(conn, "a")
    assert ask(conn, "b") == []
    finish(conn, running)
    still_open = connect(autocommit=False)
    assert claim(still_open, "a") == []
    assert kinds_of(claim(conn, "b")) == ["b"]


def test_worker_whose_isolation_level_keeps_it_from_claiming_holds_up_nobody(conn, connect):
    share(conn, max_running=1)
    enqueue(conn, "b")
    mine = enqueue(conn, "a")
    misconfigured = connect()
    misconfigured.execute("set default_transaction_isolation = 'repeatable read'")
    assert ask(misconfigured, "b") == []
    assert ids(poll(conn, "a")) == [mine]


def test_entry_of_a_worker_that_has_gone_expires_soon(conn):
    share(conn, max_running=1)
    enqueue_many(conn, "a", 2)
    enqueue(conn, "b")
    running = claim_one(conn, "a")
    assert claim(conn, "b") == []
    finish(conn, running)
    pass_time(conn, 1.5)
    assert kinds_of(claim(conn, "a")) == ["a"]


def test_member_that_kept_the_others_waiting_lets_them_go_first_for_as_long(conn):
    share(conn, max_running=1)
    enqueue_many(conn, "a", 9)
    enqueue_many(conn, "b", 9)
    running = claim_one(conn, "a")
    assert ask(conn, "b") == []
    finish(conn, running)
    assert ask(conn, "a") == []
    pass_time(conn, 6)
    [running] = ask(conn, "b")
    for _ in range(3):
        assert ask(conn, "b") == []
        finish(conn, running)
        [running] = ask(conn, "a")
    pass_time(conn, 7)
    conn.execute("delete from mdm.aa_job_member_turn where job_kind = 'a'")
    finish(conn, running)
    assert ask(conn, "a") == []


def test_token_goes_to_another_member_if_no_worker_comes_for_the_woken_job(conn):
    share(conn, max_rate_per_tenant="1/h")
    serve(conn, "a", "b")
    enqueue(conn, "a")
    claim_one(conn, "a")
    urgent, mine = enqueue(conn, "b", priority=1), enqueue(conn, "a")
    assert poll(conn, "b") + poll(conn, "a") == []
    pass_time(conn, HOUR)
    assert poll(conn, "a") == []
    assert parked(conn) == [mine], "only the job that won the token is woken"
    pass_time(conn, 1)
    assert ids(poll(conn, "a")) == [mine]
    assert poll(conn, "b") == []
    assert parked(conn) == [urgent]


@pytest.mark.parametrize("settings", ONE_TOKEN, ids=first_key)
def test_rate_is_reported_under_each_members_name(conn, settings):
    share(conn, **settings)
    for kind in "aab":
        enqueue(conn, kind)
    first = rates(conn, "a", "b")
    assert first["a"]["start_within"] == 0.5
    assert "provider" not in first
    assert rates(conn, "b")["b"]["claim_in"] == pytest.approx(3600, abs=60)


@pytest.mark.parametrize("settings", ONE_TOKEN, ids=first_key)
def test_unstarted_job_returns_the_shared_token(conn, settings):
    share(conn, **settings)
    enqueue(conn, "a")
    claimed = claim_one(conn, "a")
    waiting = enqueue(conn, "b")
    assert poll(conn, "b") == []
    call(conn, "release_unstarted_jobs", job_ids=[claimed["id"]], lease_nos=[claimed["lease_no"]])
    assert ids(poll(conn, "b")) == [waiting]


@pytest.mark.parametrize("settings", ONE_SLOT + ONE_TOKEN, ids=first_key)
def test_open_claim_of_another_member_is_neither_waited_for_nor_exceeded(conn, connect, settings):
    share(conn, **settings)
    enqueue(conn, "a")
    waiting = enqueue(conn, "b")
    conn.execute("set lock_timeout = '5s'")
    other = connect(autocommit=False)
    claim_one(other, "a")
    assert claim(conn, "b") == []
    other.rollback()
    assert ids(claim(conn, "b")) == [waiting]


@pytest.mark.parametrize("settings", ONE_SLOT, ids=first_key)
def test_cancelled_job_holds_the_shared_slot_while_its_handler_runs(conn, settings):
    share(conn, **settings)
    call(conn, "announce_runner", runner_id="w1", kinds=["a"])
    enqueue(conn, "a")
    running = claim_one(conn, "a")
    call(conn, "sync_holds", runner_id="w1", stopped_lease_nos=[])
    call(conn, "stop_job", job_id=running["id"])
    waiting = enqueue(conn, "b")
    assert claim(conn, "b") == []
    call(conn, "sync_holds", runner_id="w1", stopped_lease_nos=[running["lease_no"]])
    assert ids(claim(conn, "b")) == [waiting]


def test_bound_worker_counts_the_jobs_that_it_cannot_see(conn, connect):
    share(conn, max_running=2, max_running_per_tenant=1)
    mine, theirs = make_tenant(conn), make_tenant(conn)
    for tenant in (theirs, None):
        enqueue(conn, "a", tenant_id=tenant)
    running = claim(conn, "a", limit=10)
    bind_to_tenant(conn, "test_mdm_worker", mine)
    bound = connect(role="mdm_worker")
    for kind in "bc":
        enqueue(conn, kind, tenant_id=mine)
    assert claim(bound, *MEMBERS, limit=10) == []
    for row in running:
        finish(conn, row)
    first = claim_one(bound, *MEMBERS, limit=10)
    finish(bound, first)
    assert kinds_of([first, claim_one(bound, *MEMBERS, limit=10)]) == ["b", "c"]


@pytest.mark.parametrize("settings", ONE_SLOT + ONE_TOKEN, ids=first_key)
def test_every_job_runs_under_an_old_snapshot(conn, connect, settings):
    share(conn, **settings)
    serve(conn, *MEMBERS)
    with old_snapshot(connect()):
        jobs = {enqueue(conn, kind) for kind in MEMBERS * 2}
        while jobs:
            survey(conn, every_line=True)
            claimed = claim_one(conn, *MEMBERS, limit=10)
            assert claim(conn, *MEMBERS) == []
            finish(conn, claimed)
            jobs.remove(claimed["id"])
            pass_time(conn, HOUR)


@pytest.mark.parametrize("settings", ONE_SLOT + ONE_TOKEN, ids=first_key)
def test_kind_that_leaves_is_free_at_once(conn, settings):
    share(conn, **settings)
    enqueue_many(conn, "a", 3)
    claim_one(conn, "a", limit=10)
    make_kind(conn, "a", shared_limit=None)
    assert len(claim(conn, "a", limit=10)) == 2


def test_shared_rate_per_tenant_makes_its_members_fair(conn):
    share(conn, max_rate_per_tenant="1000/s")
    busy, quiet = make_tenant(conn), make_tenant(conn)
    for tenant in [busy] * 5 + [quiet]:
        enqueue(conn, "a", tenant_id=tenant)
    assert {row["tenant_id"] for row in claim(conn, "a", limit=2)} == {busy, quiet}


def test_full_tenant_has_the_backlogs_of_all_served_members_parked_at_once(conn):
    share(conn, max_rate_per_tenant="1/h")
    tenant = make_tenant(conn)
    jobs = [enqueue(conn, kind, tenant_id=tenant) for kind in "aa" + "b" * 30 + "c"]
    assert ids(poll(conn, "a", "b", limit=2)) == jobs[:1]
    assert parked(conn) == jobs[1:-1]
    pass_time(conn, HOUR)
    assert len(poll(conn, "b")) == 1


def test_maintenance_keeps_a_shared_bucket_that_is_not_full(conn):
    share(conn, max_rate="0.1/h", max_rate_per_tenant="1/h")
    enqueue(conn, "a")
    claim_one(conn, "a")
    pass_time(conn, 2 * HOUR)
    conn.execute("select mdm._drop_full_buckets(10)")
    assert rows(conn, "select name from mdm.aa_job_bucket") == [{"name": "kind provider"}]
