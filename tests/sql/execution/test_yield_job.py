"""yield_job: a long job gives way, and loses nothing but its worker."""

from datetime import UTC, datetime, timedelta

import pytest

from factories.jobs import call, claim, claim_one, enqueue, job, make_kind, release, value, violations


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


@pytest.mark.parametrize("is_parked", [False, True])
@pytest.mark.parametrize("rate", ["max_rate", "max_rate_per_tenant"])
def test_job_resumes_with_its_own_token(conn, tenant, rate, is_parked):
    kind = make_kind(conn, "long", **{rate: "1/h"})
    first = enqueue(conn, kind, tenant_id=tenant)
    claimed = claim_one(conn, kind)
    enqueue(conn, kind, tenant_id=tenant)
    if is_parked:
        assert claim(conn, kind) == []
    for _ in range(3):
        give_way(conn, claimed)
        [claimed] = claim(conn, kind, limit=5)
        assert claimed["id"] == first
