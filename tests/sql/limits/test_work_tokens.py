"""A job pays for further units of its work from the buckets that claims use."""

from datetime import timedelta
from math import inf

import pytest

from factories.jobs import KIND, call, claim, claim_one, enqueue, job, make_kind, make_tenant, refused, rows, value
from factories.limits import pass_time, share_limit

HOUR = 3600
THREE = {"rps": 1 / HOUR, "burst": 3}


def take_token(conn, claimed):
    return value(conn, "select mdm.take_token(%s, %s)", claimed["id"], claimed["lease_no"])


def request_token(conn, claimed):
    return value(conn, "select mdm.request_token(%s, %s)", claimed["id"], claimed["lease_no"])


def take_tokens(conn, *tenants):
    return value(conn, "select mdm.take_tokens(%s, %s::uuid[])", KIND, list(tenants))


def tokens(conn, *tenants):
    found = rows(conn, "select scope, tenant_id, tokens from mdm.get_tokens(%s, %s::uuid[])", KIND, list(tenants))
    return {row["tenant_id"] or row["scope"]: row["tokens"] for row in found}


@pytest.mark.parametrize("is_shared", [False, True], ids=["kind", "shared"])
@pytest.mark.parametrize("scope", ["", "_per_tenant", "_per_lock_key"])
def test_claim_and_further_calls_take_from_one_bucket(conn, scope, is_shared):
    rate = {f"max_rate{scope}": "1/h", f"burst{scope}": 3}
    if is_shared:
        share_limit(conn, "provider", KIND, **rate)
    else:
        make_kind(conn, KIND, **rate)
    job_id = enqueue(conn, tenant_id=make_tenant(conn), lock_key="shop")
    claimed = claim_one(conn)
    assert [take_token(conn, claimed) for _ in range(4)] == [True, True, False, False]
    call(conn, "yield_job", job_id=job_id, lease_no=claimed["lease_no"])
    assert claim(conn) == []
    pass_time(conn, HOUR + 1)
    resumed = claim_one(conn)
    assert resumed["attempts"] == 1
    assert take_token(conn, resumed) is False


def test_call_without_the_token_of_one_rate_takes_none_of_another(conn):
    make_kind(conn, KIND, max_rate="1/h", burst=5, max_rate_per_tenant="1/h")
    enqueue(conn, tenant_id=make_tenant(conn))
    assert take_token(conn, claim_one(conn)) is False
    assert tokens(conn) == {"kind": 4}


def test_work_without_a_rate_writes_nothing(conn):
    tenant = make_tenant(conn)
    enqueue(conn, make_kind(conn, KIND), tenant_id=tenant)
    claimed = claim_one(conn)
    assert take_token(conn, claimed) is None
    assert request_token(conn, claimed) is None
    assert take_tokens(conn, tenant, None) is None
    assert tokens(conn, tenant) == {}
    assert rows(conn, "select from mdm.aa_job_bucket") == []


def test_token_is_refused_in_an_old_snapshot(conn):
    enqueue(conn, make_kind(conn, KIND, max_rate="1/h", burst=3))
    claimed = claim_one(conn)
    with refused("MJ005"), conn.transaction():
        conn.execute("set transaction isolation level repeatable read")
        take_token(conn, claimed)
    with refused("MJ005"), conn.transaction():
        conn.execute("set transaction isolation level repeatable read")
        request_token(conn, claimed)
    with refused("MJ005"), conn.transaction():
        conn.execute("set transaction isolation level repeatable read")
        conn.execute("select mdm.take_tokens(%s, '{null}')", [KIND])


def test_tenants_without_tokens_leave_those_of_the_kind_to_others(conn):
    make_kind(conn, KIND, max_rate="1/h", burst=5)
    paced = make_tenant(conn, metadata={"rate_limit": {KIND: THREE}})
    held = make_tenant(conn, metadata={"rate_limit": {KIND: {"rps": 0}}})
    free = make_tenant(conn)
    assert tokens(conn, paced, held, free, paced) == {"kind": 5, paced: 3, held: 0}
    assert take_tokens(conn, held, *[paced] * 5, *[free] * 3) == [1, 5, 6, 9]
    assert tokens(conn, paced, held, free) == {"kind": 0, paced: 0, held: 0}
    query = "select ready_at = 'infinity' from mdm.get_tokens(%s, %s) where scope = 'tenant'"
    assert value(conn, query, KIND, [held]) is True
    assert value(conn, query, KIND, [paced]) is False


def test_work_counts_against_the_shared_limit_of_other_kinds(conn):
    share_limit(conn, "provider", KIND, "other", max_rate_per_tenant="1/h", burst_per_tenant=2)
    tenant = make_tenant(conn)
    assert take_tokens(conn, tenant, tenant) == []
    enqueue(conn, "other", tenant_id=tenant)
    assert claim(conn, "other") == []


def test_maintenance_keeps_a_bucket_that_only_work_has_emptied(conn):
    make_kind(conn, KIND)
    tenant = make_tenant(conn, metadata={"rate_limit": {KIND: THREE}})
    take_tokens(conn, *[tenant] * 3)
    pass_time(conn, 1.5 * HOUR)
    assert value(conn, "select mdm._drop_full_buckets(10)") == 0
    assert tokens(conn, tenant) == {tenant: 1}


def test_job_that_yields_for_a_while_resumes_beside_a_newer_one(conn):
    job_id = enqueue(conn, make_kind(conn, KIND, max_running_per_tenant=1), idempotency_key="news")
    claimed = claim_one(conn)
    enqueue(conn, KIND, {"new": True}, idempotency_key="news", on_conflict="update")
    call(conn, "yield_job_for", job_id=job_id, lease_no=claimed["lease_no"], delay=timedelta(minutes=1))
    waiting = job(conn, job_id)
    assert (waiting["status"], waiting["attempts"]) == ("pending", 0)
    assert value(conn, "select %s > now() + '50 s'", waiting["available_at"])


def start_one_of_two(conn, **rate):
    """Return a running job, behind which another one waits for the same rates."""
    make_kind(conn, KIND, max_running_per_lock_key=2, **rate)
    tenant = make_tenant(conn)
    for _ in range(2):
        enqueue(conn, tenant_id=tenant, lock_key="shop")
    return claim_one(conn)


def pass_until_token(conn, claimed):
    seconds = request_token(conn, claimed)
    assert HOUR - 60 < seconds < HOUR + 1
    pass_time(conn, seconds + 0.01)


@pytest.mark.parametrize("scope", ["", "_per_tenant", "_per_lock_key"])
def test_job_that_waits_gets_its_token_before_any_claim(conn, scope):
    claimed = start_one_of_two(conn, **{f"max_rate{scope}": "1/h"})
    for _ in range(2):
        pass_until_token(conn, claimed)
        assert claim(conn) == []
        assert take_token(conn, claimed) is False
        assert request_token(conn, claimed) == 0
    assert claim(conn) == []
    pass_time(conn, HOUR + 1)
    assert len(claim(conn)) == 1


@pytest.mark.parametrize("scope", ["", "_per_tenant", "_per_lock_key"])
def test_token_that_its_job_does_not_fetch_goes_to_a_claim(conn, scope):
    pass_until_token(conn, start_one_of_two(conn, **{f"max_rate{scope}": "1/h"}))
    assert claim(conn) == []
    pass_time(conn, 6)
    assert len(claim(conn)) == 1


def test_refunded_token_goes_to_the_job_that_waits(conn):
    make_kind(conn, KIND, max_rate="1/h", burst=2)
    for _ in range(2):
        enqueue(conn)
    waiting, unstarted = claim(conn, limit=2)
    assert request_token(conn, waiting) > 0
    call(conn, "release_unstarted_jobs", job_ids=[unstarted["id"]], lease_nos=[unstarted["lease_no"]])
    assert claim(conn) == []
    assert request_token(conn, waiting) < 1


def test_job_that_waits_for_its_tenants_token_leaves_those_of_the_kind_to_others(conn):
    claimed = start_one_of_two(conn, max_rate="1/m", max_rate_per_tenant="1/h")
    other = enqueue(conn, tenant_id=make_tenant(conn))
    pass_time(conn, 61)
    assert request_token(conn, claimed) > 60
    assert claim_one(conn)["id"] == other


def test_job_that_waits_for_two_rates_gets_both_tokens(conn):
    claimed = start_one_of_two(conn, max_rate="1/h", max_rate_per_tenant="1/h")
    enqueue(conn, tenant_id=make_tenant(conn))
    pass_until_token(conn, claimed)
    assert claim(conn) == []
    assert request_token(conn, claimed) == 0


def test_job_that_waits_obeys_a_changed_rate_and_a_cool_down(conn):
    claimed = start_one_of_two(conn, max_rate="100/s", max_rate_per_tenant="1/h")
    limit = {"tenant_id": claimed["tenant_id"], "job_kind": KIND}
    assert request_token(conn, claimed) > 60
    call(conn, "set_tenant_limit", **limit, settings={"rps": 0})
    assert request_token(conn, claimed) == inf
    call(conn, "set_tenant_limit", **limit, settings={"rps": 100})
    pass_time(conn, 1)
    assert request_token(conn, claimed) == 0
    other = claim_one(conn)
    conn.execute("select mdm.start_cool_down(%s, %s, interval '10 minutes')", [other["id"], other["lease_no"]])
    assert 500 < request_token(conn, claimed) <= 600


@pytest.mark.parametrize("stop", ["pause", "hold", "shared hold"])
def test_pause_or_hold_stops_only_the_job_that_can_restart(conn, stop):
    make_kind(conn, KIND)
    if stop == "shared hold":
        share_limit(conn, "provider", KIND)
    tenant = make_tenant(conn)
    enqueue(conn, tenant_id=tenant)
    enqueue(conn, tenant_id=make_tenant(conn))
    claimed, neighbour = sorted(claim(conn, limit=2), key=lambda row: row["id"])
    if stop == "pause":
        call(conn, "pause_kind", job_kind=KIND)
    else:
        name = KIND if stop == "hold" else "provider"
        call(conn, "set_tenant_limit", tenant_id=tenant, job_kind=name, settings={"max_running": 0})
        assert take_token(conn, neighbour) is not False
    assert take_token(conn, claimed) is False
    assert not request_token(conn, claimed)


@pytest.mark.parametrize("scope", ["", "_per_tenant", "_per_lock_key"])
def test_job_keeps_its_place_for_each_token(conn, scope):
    claimed = start_one_of_two(conn, **{f"max_rate{scope}": "10/m"})
    first = claimed["id"]
    for _ in range(3):
        call(conn, "yield_job_for_token", job_id=first, lease_no=claimed["lease_no"])
        pass_time(conn, 7)
        [claimed] = claim(conn, limit=5)
        assert claimed["id"] == first


def test_other_tenants_get_their_turns_between_a_jobs_tokens(conn):
    claimed = start_one_of_two(conn, max_rate="10/m", fair=True)
    first = claimed["id"]
    other = enqueue(conn, tenant_id=make_tenant(conn))
    call(conn, "yield_job_for_token", job_id=first, lease_no=claimed["lease_no"])
    for expected in (other, first):
        pass_time(conn, 7)
        assert claim_one(conn)["id"] == expected
