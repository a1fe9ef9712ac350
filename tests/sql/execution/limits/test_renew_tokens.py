"""A job that has missed its time to start gets new tokens, and never one more than its rate allows."""

from datetime import timedelta

import pytest

from factories.jobs import (
    KIND,
    age,
    call,
    claim,
    claim_one,
    enqueue,
    finish,
    job,
    make_kind,
    make_tenant,
    refused,
    rows,
)
from factories.limits import pass_time, share_limit


def renew(conn, claimed):
    return call(conn, "renew_tokens", job_id=claimed["id"], lease_no=claimed["lease_no"])[0]["renew_tokens"]


def wait(conn, claimed, seconds):
    pass_time(conn, seconds)
    age(conn, claimed["id"], by=timedelta(seconds=seconds))


@pytest.fixture(params=["max_rate", "max_rate_per_tenant", "shared"])
def late(conn, request):
    """The first of three jobs with a rate of one an hour."""
    if request.param == "shared":
        share_limit(conn, "provider", KIND, max_rate="1/h")
    else:
        make_kind(conn, KIND, **{request.param: "1/h"})
    tenant = make_tenant(conn)
    for _ in range(3):
        enqueue(conn, tenant_id=tenant)
    return claim_one(conn)


def test_job_gets_its_own_token_back_and_the_next_counts_from_then(conn, connect, late):
    wait(conn, late, 1800)
    assert renew(connect(role="mdm_worker"), late) == {"start_within": 0.5}
    assert job(conn, late["id"])["claimed_at"] > late["claimed_at"]
    pass_time(conn, 3000)
    assert claim(conn) == []
    pass_time(conn, 700)
    assert claim(conn)


def test_job_waits_for_the_next_token_if_another_has_started_meanwhile(conn, late):
    wait(conn, late, 3700)
    claim_one(conn)
    before = rows(conn, "table mdm.aa_job_bucket")
    seconds = renew(conn, late)["retry_in"]
    assert 3500 < seconds < 3601
    assert rows(conn, "table mdm.aa_job_bucket") == before
    wait(conn, late, seconds)
    assert renew(conn, late) == {"start_within": 0.5}
    assert claim(conn) == []


def test_job_without_a_rate_may_start_at_any_time_but_needs_its_lease(conn):
    enqueue(conn)
    claimed = claim_one(conn)
    assert renew(conn, claimed) == {"start_within": None}
    with refused("MJ005"), conn.transaction():
        conn.execute("set transaction isolation level repeatable read")
        renew(conn, claimed)
    finish(conn, claimed)
    with refused("MJ001"):
        renew(conn, claimed)
