"""find_jobs_to_yield names a long job only if another job would get its worker, and its limits let it resume."""

import pytest

from factories.floors import old_snapshot, report_old_snapshot, survey
from factories.jobs import (
    call,
    claim,
    claim_one,
    cool_down,
    enqueue,
    enqueue_many,
    finish,
    heard,
    make_kind,
    make_tenant,
    status,
    value,
)
from factories.limits import parked, pass_time, share_limit
from installed import bind_to_tenant

KINDS = ["long", "other"]


@pytest.fixture(autouse=True)
def kinds(conn):
    for kind in KINDS:
        make_kind(conn, kind)


def start(conn, kind="long", **options):
    enqueue(conn, kind, **options)
    return claim_one(conn, kind)["id"]


def found(conn, *job_ids, kinds=KINDS, **parameters):
    [row] = call(conn, "find_jobs_to_yield", job_ids=list(job_ids), kinds=kinds, **parameters)
    return row["find_jobs_to_yield"]["job_ids"]


def test_jobs_yield_to_their_own_priority_or_a_higher_one(conn):
    jobs = [start(conn, priority=priority) for priority in (1, 2, 3)]
    assert found(conn, *jobs) == []
    assert found(conn, *jobs, kinds=None) == jobs[::-1]
    waiting = enqueue(conn, "other", priority=2)
    assert found(conn, *jobs, waiting) == [jobs[2], jobs[1]]
    assert found(conn, *jobs, kinds=["long"]) == []
    assert found(conn, *jobs, tenant_ids=[make_tenant(conn)]) == []


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("limit", ["max_rate", "max_rate_per_tenant", "max_running", "max_running_per_tenant"])
def test_job_does_not_yield_to_one_that_its_limit_holds_back(conn, tenant, limit, is_shared):
    settings = {limit: "1/h" if "rate" in limit else 1}
    if is_shared:
        share_limit(conn, "provider", "other", **settings)
    else:
        make_kind(conn, "other", **settings)
    long = start(conn, tenant_id=tenant)
    enqueue(conn, "other", tenant_id=tenant)
    holder = claim_one(conn, "other")
    enqueue(conn, "other", tenant_id=tenant, priority=1)
    assert found(conn, long) == []
    finish(conn, holder)
    pass_time(conn, 3601)
    assert found(conn, long) == [long]


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("rate", ["max_rate_per_tenant", "max_rate_per_lock_key"])
def test_job_yields_to_a_parked_one_once_its_token_has_arrived(conn, tenant, rate, is_shared):
    if is_shared:
        share_limit(conn, "provider", "other", **{rate: "1/h"})
    else:
        make_kind(conn, "other", **{rate: "1/h"})
    long = start(conn)
    first, second = (enqueue(conn, "other", tenant_id=tenant, lock_key="a", priority=1) for _ in range(2))
    finish(conn, claim_one(conn, "other"))
    assert claim(conn, "other") == []
    assert parked(conn) == [second]
    assert found(conn, long) == []
    pass_time(conn, 3601)
    assert found(conn, long) == [long]
    assert claim_one(conn, "other")["id"] == second
    assert status(conn, first) == "done"


@pytest.mark.parametrize("remedy", ["end the cool-down", "raise the limit", "cancel the blocker"])
def test_job_yields_to_a_parked_one_that_an_operator_has_freed(conn, tenant, remedy):
    make_kind(conn, "other", strict_order=True, max_running_per_tenant=1)
    long = start(conn)
    key = "a" if remedy == "cancel the blocker" else None
    first = enqueue(conn, "other", tenant_id=tenant, lock_key=key, priority=200)
    claimed = claim_one(conn, "other")
    if remedy == "end the cool-down":
        cool_down(conn, claimed, delay="1 hour", per_tenant=True)
    elif remedy == "cancel the blocker":
        call(conn, "release_job", job_id=first, lease_no=claimed["lease_no"], retry_after="1 hour")
    urgent = enqueue(conn, "other", tenant_id=tenant, lock_key=key, priority=1)
    assert found(conn, long) == []
    assert parked(conn) == [urgent]

    if remedy == "end the cool-down":
        call(conn, "end_cool_down", name="other")
    elif remedy == "raise the limit":
        call(conn, "set_tenant_limit", tenant_id=tenant, job_kind="other", settings={"max_running": 2})
    else:
        call(conn, "cancel_job", job_id=first)
    conn.execute("reset mdm.sweep_at")  # as it is half a second later
    assert found(conn, long) == [long]


@pytest.mark.parametrize("is_parked", [False, True])
@pytest.mark.parametrize("limit", ["lock key", "max_running", "max_running_per_tenant"])
def test_job_yields_to_an_urgent_one_that_waits_for_what_it_holds(conn, connect, tenant, limit, is_parked):
    """The login is bound, and an old snapshot is open."""
    options = {"tenant_id": tenant, "lock_key": "a" if limit == "lock key" else None}
    if limit != "lock key":
        make_kind(conn, "long", **{limit: 1})
    bind_to_tenant(conn, "test_mdm_worker", tenant)
    worker = connect(user="test_mdm_worker")
    with old_snapshot(connect()):
        long = start(conn, **options)
        report_old_snapshot(conn)
        survey(conn, every_line=True)
        enqueue(conn, "other", tenant_id=make_tenant(conn), priority=1)
        assert found(worker, long) == []
        urgent = enqueue(conn, "long", priority=1, **options)
        if is_parked:
            assert claim(conn, "long") == []
        assert found(worker, long) == [long]
    assert (status(conn, long), status(conn, urgent)) == ("running", "pending")


def test_job_keeps_its_lock_key_from_an_urgent_one_that_has_no_token(conn):
    make_kind(conn, "other", max_rate_per_lock_key="1/h")
    enqueue(conn, "other", lock_key="a")
    finish(conn, claim_one(conn, "other"))
    long = start(conn, lock_key="a")
    enqueue(conn, "other", lock_key="a", priority=1)
    assert found(conn, long) == []
    pass_time(conn, 3601)
    assert found(conn, long) == [long]


def test_job_does_not_yield_to_the_blocked_backlog_of_another_tenant(conn, tenant):
    share_limit(conn, "provider", *KINDS, max_running_per_tenant=2)
    for kind in KINDS:
        make_kind(conn, kind, fair=True)
    long = start(conn, tenant_id=make_tenant(conn))
    for _ in range(2):
        start(conn, "other", tenant_id=tenant)
    for _ in range(60):
        enqueue(conn, "other", tenant_id=tenant)
    assert found(conn, long) == []
    enqueue(conn, "other", tenant_id=make_tenant(conn))
    assert found(conn, long) == [long]


def test_jobs_that_wait_for_a_lock_key_neither_count_nor_hide_others(conn):
    long = start(conn)
    start(conn, "other", lock_key="a")
    enqueue(conn, "other", lock_key="a", priority=1)
    assert found(conn, long) == []
    enqueue(conn, "other", priority=2)
    assert found(conn, long) == [long]


def test_blocked_backlog_is_parked_and_no_job_yields_to_it(conn):
    long = start(conn)
    start(conn, "other", lock_key="a")
    for _ in range(60):
        enqueue(conn, "other", lock_key="a")
    assert found(conn, long) == []
    assert len(parked(conn)) == 60


def test_blocked_backlog_behind_the_last_free_slot_of_a_tenant_is_parked(conn, tenant):
    make_kind(conn, "other", fair=True, max_running_per_tenant=1)
    long = start(conn)
    _, *behind = (enqueue(conn, "other", tenant_id=tenant) for _ in range(60))
    assert found(conn, long) == [long]
    assert parked(conn) == behind


@pytest.mark.slow
def test_many_blocked_jobs_hide_none_that_waits_for_the_slot_of_a_long_job(conn):
    keys = [str(number) for number in range(400)]
    for key in keys:
        enqueue(conn, "other", lock_key=key)
    claim(conn, "other", limit=len(keys))
    make_kind(conn, "long", max_running=2)
    long, _ = start(conn), start(conn)
    blocked = [enqueue(conn, "long", lock_key=key) for key in keys]
    enqueue(conn, "long")
    assert [long] in (found(conn, long) for _ in range(5))
    assert parked(conn) == blocked


@pytest.mark.slow
def test_many_expired_jobs_hide_no_other(conn):
    make_kind(conn, "other", expires_after="1 minute")
    long = start(conn)
    enqueue_many(conn, "other", 1200)
    conn.execute("update mdm.aa_job set available_at = now() - interval '1 hour' where job_kind = 'other'")
    conn.execute("update mdm.aa_job set created_at = available_at where job_kind = 'other'")
    enqueue(conn, "other")
    assert [long] in (found(conn, long) for _ in range(4))


def test_later_job_of_its_own_tenant_hides_no_other_tenant(conn):
    make_kind(conn, "long", fair=True)
    tenants = [make_tenant(conn), make_tenant(conn)]
    long = start(conn, tenant_id=tenants[0], lock_key="a")
    enqueue(conn, "long", tenant_id=tenants[1])
    finish(conn, claim_one(conn, "long"))  # so the first tenant has the next turn
    enqueue(conn, "long", tenant_id=tenants[0], lock_key="a")
    enqueue(conn, "long", tenant_id=tenants[0])
    assert found(conn, long) == []
    enqueue(conn, "long", tenant_id=tenants[1])
    assert found(conn, long) == [long]


def test_job_does_not_yield_to_one_that_it_would_stay_ahead_of(conn):
    long = start(conn, lock_key="a")
    for _ in range(60):
        enqueue(conn, "long", lock_key="a")
    enqueue(conn, "other")
    assert found(conn, long) == []
    enqueue(conn, "other", lock_key="a", priority=1)
    assert found(conn, long) == [long]


def test_own_backlog_in_a_fair_kind_hides_no_other_tenant(conn, tenant):
    make_kind(conn, "long", fair=True, max_running_per_tenant=1)
    long = start(conn, tenant_id=tenant)
    for _ in range(60):
        enqueue(conn, "long", tenant_id=tenant)
    assert found(conn, long) == []
    enqueue(conn, "long", tenant_id=make_tenant(conn))
    assert found(conn, long) == [long]


@pytest.mark.parametrize(("per_time", "yields"), [("10/s", True), ("6/m", True), ("5/m", False)])
@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("rate", ["max_rate", "max_rate_per_tenant", "max_rate_per_lock_key"])
def test_job_does_not_yield_under_a_slow_rate(conn, tenant, rate, is_shared, per_time, yields):
    if is_shared:
        share_limit(conn, "provider", "long", **{rate: per_time})
    else:
        make_kind(conn, "long", **{rate: per_time})
    long = start(conn, tenant_id=tenant, lock_key="a" if rate == "max_rate_per_lock_key" else None)
    enqueue(conn, "other")
    assert found(conn, long) == found(conn, long, kinds=None) == [long] * yields


def test_own_rate_of_a_tenant_decides(conn):
    make_kind(conn, "long", max_rate_per_tenant="10/s")
    slow = start(conn, tenant_id=make_tenant(conn, metadata={"rate_limit": {"long": {"rps": 0.01, "burst": 1}}}))
    fast = start(conn, tenant_id=make_tenant(conn))
    assert found(conn, slow, fast, kinds=None) == [fast]


@pytest.mark.parametrize("cause", ["fair", "own rate", "runner of another member", "runner of another tenant"])
def test_job_keeps_the_only_slot_if_it_could_be_overtaken(conn, tenant, cause):
    share_limit(conn, "provider", *KINDS, max_running=1, max_rate="10/s")
    long = start(conn, tenant_id=tenant)
    call(conn, "announce_runner", runner_id="all", kinds=KINDS)
    assert found(conn, long, kinds=None) == [long]
    if cause == "fair":
        make_kind(conn, "other", fair=True)
    elif cause == "own rate":
        make_kind(conn, "long", max_rate="10/s")
    elif cause == "runner of another member":
        call(conn, "announce_runner", runner_id="some", kinds=["other"])
    else:
        call(conn, "announce_runner", runner_id="some", kinds=KINDS, tenant_ids=[make_tenant(conn)])
    assert found(conn, long, kinds=None) == []


def test_job_keeps_the_only_slot_of_its_tenant_while_another_member_waits_for_it(conn, tenant):
    share_limit(conn, "provider", *KINDS, max_running_per_tenant=1)
    long = start(conn, tenant_id=tenant)
    enqueue(conn, "long", tenant_id=tenant)
    enqueue(conn, "other", tenant_id=make_tenant(conn))
    assert found(conn, long, kinds=None) == [long]
    enqueue(conn, "other", tenant_id=tenant)
    assert found(conn, long, kinds=None) == []


def test_job_keeps_the_only_slot_of_its_tenant_if_its_lock_key_has_a_rate(conn, tenant):
    make_kind(conn, "long", max_running_per_tenant=1, max_rate_per_lock_key="1/s")
    with_key = start(conn, tenant_id=tenant, lock_key="a")
    without_key = start(conn, tenant_id=make_tenant(conn))
    assert found(conn, with_key, without_key, kinds=None) == [without_key]


def check_and_count_writes(conn, job_id):
    """Return the whole answer, and how many rows of jobs it has updated, even if that was rolled back."""
    updated = "select pg_stat_get_xact_tuples_updated('mdm.aa_job'::regclass)"
    with conn.transaction():
        before = value(conn, updated)
        [row] = call(conn, "find_jobs_to_yield", job_ids=[job_id], kinds=KINDS)
        return row["find_jobs_to_yield"], value(conn, updated) - before


def test_skipped_trial_writes_nothing_and_hides_no_job_that_only_lacks_a_worker(conn):
    long = start(conn, lock_key="a")
    enqueue(conn, "other", lock_key="a", priority=1)
    answer, writes = check_and_count_writes(conn, long)
    assert answer == {"job_ids": [long], "tried_ids": [long], "skipped_ids": []}
    assert writes > 0
    conn.execute(f"set mdm.skip_trials = '{{{long}}}'")
    answer, writes = check_and_count_writes(conn, long)
    assert answer == {"job_ids": [], "tried_ids": [], "skipped_ids": [long]}
    assert writes == 0
    enqueue(conn, "other", priority=1)
    assert found(conn, long) == [long]


@pytest.mark.parametrize("obstacle", ["pause", "cool-down"])
@pytest.mark.parametrize("limit", ["lock key", "max_running", "max_running_per_tenant"])
def test_waiting_job_that_is_paused_or_throttled_costs_no_write(conn, tenant, limit, obstacle):
    if limit != "lock key":
        make_kind(conn, "long", **{limit: 2})
    options = {"tenant_id": tenant, "lock_key": "a" if limit == "lock key" else None}
    long = start(conn, **options)
    enqueue(conn, "long", tenant_id=tenant)
    second = claim_one(conn, "long")
    enqueue(conn, "long", priority=1, **options)
    enqueue(conn, "long", priority=1, **options)
    assert found(conn, long) == [long]
    if obstacle == "pause":
        call(conn, "pause_kind", job_kind="long")
    else:
        cool_down(conn, second, delay="1 hour")
    assert found(conn, long) == []
    assert check_and_count_writes(conn, long)[1] == 0


@pytest.mark.parametrize("serves", ["all tenants", "its tenant", "another tenant"])
def test_check_notifies_only_for_a_runner_that_could_take_the_job(conn, connect, tenant, serves):
    long = start(conn)
    enqueue(conn, "other", tenant_id=tenant)
    tenant_ids = {"all tenants": None, "its tenant": [tenant], "another tenant": [make_tenant(conn)]}[serves]
    call(conn, "announce_runner", runner_id="idle", kinds=KINDS, tenant_ids=tenant_ids, hungry=True)
    listener = connect()
    listener.execute("listen mdm_jobs")
    assert found(conn, long) == [long]
    assert heard(conn, listener) == ([] if serves == "another tenant" else ["other"])
