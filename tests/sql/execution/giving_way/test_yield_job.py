"""yield_job: a long job gives way, and loses nothing but its worker."""

from datetime import UTC, datetime, timedelta

import pytest

from factories.jobs import (
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    ids,
    job,
    make_kind,
    make_tenant,
    release,
    status,
    value,
    violations,
)
from factories.limits import pass_time, share_limit


def give_way(conn, claimed):
    call(conn, "yield_job", job_id=claimed["id"], lease_no=claimed["lease_no"])


def test_job_goes_behind_the_due_jobs_of_its_priority(conn):
    long = enqueue(conn)
    claimed = claim_one(conn)
    other = enqueue(conn)
    lower = enqueue(conn, priority=500)
    give_way(conn, claimed)
    assert [claim_one(conn)["id"] for _ in range(3)] == [other, long, lower]
    assert job(conn, long)["attempts"] == 1


def test_job_looks_neither_restless_nor_overdue(conn):
    job_id = enqueue(conn, available_at=datetime.now(UTC) - timedelta(hours=1), lock_key="a")
    for _ in range(11):
        release(conn, claim_one(conn))
    for _ in range(11):
        claimed = claim_one(conn)
        give_way(conn, claimed)
        assert value(conn, "select mdm.count_jobs('reindex', 'restless', 10)") == 0
    assert job(conn, job_id)["available_at"] > claimed["claimed_at"]


@pytest.mark.parametrize("is_parked", [False, True])
@pytest.mark.parametrize("kind", ["long", "other"])
def test_job_stays_ahead_on_its_lock_key(conn, tenant, kind, is_parked):
    kinds = [make_kind(conn, name, fair=True) for name in ("long", "other")]
    first = enqueue(conn, "long", tenant_id=tenant, lock_key="a")
    claimed = claim_one(conn, *kinds)
    enqueue(conn, kind, tenant_id=tenant, lock_key="a")
    if is_parked:
        assert claim(conn, *kinds) == []
    for _ in range(3):
        give_way(conn, claimed)
        [claimed] = claim(conn, *kinds, limit=5)
        assert claimed["id"] == first
    assert violations(conn) == {}


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("rate", ["max_rate", "max_rate_per_tenant"])
def test_no_more_jobs_begin_than_the_rate_allows(conn, tenant, rate, is_shared):
    if is_shared:
        share_limit(conn, "provider", "long", **{rate: "1/h"})
    else:
        make_kind(conn, "long", **{rate: "1/h"})
    enqueue(conn, "long", tenant_id=tenant)
    claimed = claim_one(conn, "long")
    enqueue(conn, "long", tenant_id=tenant, priority=1)
    give_way(conn, claimed)
    assert claim(conn, "long", limit=5) == []


@pytest.mark.parametrize("is_parked", [False, True])
@pytest.mark.parametrize("rate", ["max_rate", "max_rate_per_tenant"])
def test_job_gets_the_next_token_of_a_slow_rate(conn, tenant, rate, is_parked):
    kind = make_kind(conn, "long", **{rate: "1/h"})
    first = enqueue(conn, kind, tenant_id=tenant)
    claimed = claim_one(conn, kind)
    enqueue(conn, kind, tenant_id=tenant)
    if is_parked:
        assert claim(conn, kind) == []
    for _ in range(3):
        give_way(conn, claimed)
        pass_time(conn, 3601)
        [claimed] = claim(conn, kind, limit=5)
        assert claimed["id"] == first


def limit_to_one(conn, tenant, sort):
    """Put the kind "long" under a limit of one. Returns the kind of the jobs that follow it."""
    scope, _, setting = sort.partition(" ")
    settings = {} if setting == "override" else {setting: 1}
    if scope == "own":
        name = follower = make_kind(conn, "long", **settings)
    else:
        name, follower = "provider", "member"
        share_limit(conn, name, "long", follower, **settings)
    if setting == "override":
        call(conn, "set_tenant_limit", tenant_id=tenant, job_kind=name, settings='{"max_running": 1}')
    return follower


LIMITS_OF_ONE = [
    f"{scope} {setting}"
    for scope in ("own", "shared")
    for setting in ("max_running", "max_running_per_tenant", "override")
]


@pytest.mark.parametrize("is_parked", [False, True])
@pytest.mark.parametrize("sort", LIMITS_OF_ONE)
def test_job_stays_ahead_under_a_limit_of_one(conn, tenant, sort, is_parked):
    kinds = ["long", limit_to_one(conn, tenant, sort), make_kind(conn, "plain")]
    first = enqueue(conn, "long", tenant_id=tenant)
    claimed = claim_one(conn, *kinds)
    plain = enqueue(conn, "plain")
    enqueue(conn, kinds[1], tenant_id=tenant)
    if is_parked:
        assert claim(conn, *kinds[:2]) == []
    give_way(conn, claimed)
    assert claim_one(conn, *kinds)["id"] == plain
    for _ in range(3):
        [claimed] = claim(conn, *kinds, limit=5)
        assert claimed["id"] == first
        give_way(conn, claimed)
    assert violations(conn) == {}


@pytest.mark.parametrize("sort", LIMITS_OF_ONE)
def test_more_urgent_job_gets_the_only_slot(conn, tenant, sort):
    kinds = ["long", limit_to_one(conn, tenant, sort)]
    first = enqueue(conn, "long", tenant_id=tenant)
    claimed = claim_one(conn, *kinds)
    urgent = enqueue(conn, kinds[1], tenant_id=tenant, priority=1)
    enqueue(conn, "long", tenant_id=tenant)
    assert call(conn, "find_jobs_to_yield", job_ids=[first], kinds=kinds)[0]["find_jobs_to_yield"]["job_ids"] == [first]
    give_way(conn, claimed)
    [claimed] = claim(conn, *kinds, limit=5)
    assert claimed["id"] == urgent
    finish(conn, claimed)
    assert ids(claim(conn, *kinds, limit=5)) == [first]


def test_next_job_of_the_tenant_waits_while_another_claim_has_locked_the_job(conn, connect, tenant):
    make_kind(conn, "long", max_running_per_tenant=1)
    first = enqueue(conn, "long", tenant_id=tenant)
    claimed = claim_one(conn, "long")
    enqueue(conn, "long", tenant_id=tenant)
    give_way(conn, claimed)
    with (other := connect()).transaction():
        other.execute("select from mdm.aa_job where id = %s for update", [first])
        assert claim(conn, "long") == []
    assert claim_one(conn, "long")["id"] == first


def test_other_tenants_go_first_under_a_limit_of_one_for_each(conn, tenant):
    make_kind(conn, "long", max_running_per_tenant=1)
    enqueue(conn, "long", tenant_id=tenant)
    claimed = claim_one(conn, "long")
    other = enqueue(conn, "long", tenant_id=make_tenant(conn))
    give_way(conn, claimed)
    assert claim_one(conn, "long")["id"] == other


def request(conn, tenant_id=None):
    return enqueue(conn, tenant_id=tenant_id, idempotency_key="k", on_conflict="update")


@pytest.mark.parametrize("has_tenant", [False, True])
def test_update_gets_a_new_job_and_only_the_oldest_goes_on_beside_it(conn, tenant, has_tenant):
    tenant_id = tenant if has_tenant else None
    first = request(conn, tenant_id)
    give_way(conn, claim_one(conn))
    second = request(conn, tenant_id)
    assert second != first
    running = claim(conn, limit=5)
    assert ids(running) == [first, second]
    third = request(conn, tenant_id)
    for claimed in running:
        give_way(conn, claimed)
    assert sorted(ids(claim(conn, limit=5))) == [first, third]
    assert job(conn, second)["last_error"] == f"superseded by {third}"
    assert violations(conn) == {}


@pytest.mark.parametrize("end", [release, fail])
def test_update_is_not_merged_after_a_later_run_has_stopped(conn, end):
    first = request(conn)
    give_way(conn, claim_one(conn))
    end(conn, claim_one(conn))
    assert request(conn) != first


def test_job_does_not_resume_after_the_newer_one_is_done(conn):
    first = request(conn)
    claimed = claim_one(conn)
    second = request(conn)
    give_way(conn, claimed)
    finish(conn, claim_one(conn))
    assert claim(conn) == []
    assert job(conn, first)["last_error"] == f"superseded by {second}"


@pytest.mark.parametrize("is_urgent", [False, True])
def test_job_does_not_resume_after_the_newer_one_has_had_their_lock_key(conn, is_urgent):
    options = {"idempotency_key": "k", "on_conflict": "update", "lock_key": "a"}
    first = enqueue(conn, **options)
    claimed = claim_one(conn)
    second = enqueue(conn, **options, priority=1 if is_urgent else None)
    give_way(conn, claimed)
    claimed = claim_one(conn)
    assert claimed["id"] == (second if is_urgent else first)
    end = fail if is_urgent else finish
    end(conn, claimed)
    assert ids(claim(conn)) == ([] if is_urgent else [second])
    assert status(conn, first) == "done"


def test_job_that_fails_after_resuming_is_superseded(conn):
    first = request(conn)
    give_way(conn, claim_one(conn))
    claimed = claim_one(conn)
    request(conn)
    fail(conn, claimed)
    assert status(conn, first) == "done"


@pytest.mark.parametrize("obstacle", ["can expire", "another job waits"])
def test_newer_job_keeps_its_due_time(conn, obstacle):
    kind = make_kind(conn, "long", **({"expires_after": "1 hour"} if obstacle == "can expire" else {}))
    options = {"idempotency_key": "k", "on_conflict": "update", "lock_key": "a"}
    first = enqueue(conn, kind, **options)
    claimed = claim_one(conn, kind)
    newer = job(conn, enqueue(conn, kind, **options))
    if obstacle == "another job waits":
        enqueue(conn, kind, lock_key="a")
    give_way(conn, claimed)
    assert job(conn, newer["id"]) == newer
    assert claim_one(conn, kind)["id"] == first
