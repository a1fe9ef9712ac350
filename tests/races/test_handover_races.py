"""A job continues in an existing job while a parent joins it, or while that job ends or is purged."""

import pytest

from factories.jobs import call, claim_one, enqueue, make_kind, stored
from factories.waits import brief, continue_job, finish_with, resolve, resume, start_parent, wait

PLAN = {"job_kind": "plan", "idempotency_key": "order-1"}
SHIP = {"job_kind": "ship", "idempotency_key": "truck-1"}


@pytest.fixture
def running(conn):
    for each in (PLAN, SHIP):
        make_kind(conn, each["job_kind"])
        enqueue(conn, **each)
    return claim_one(conn, "plan"), claim_one(conn, "ship")


def hand_over(conn, plan):
    conn.execute("select")  # begins the transaction, so that continue_job does not commit it
    continue_job(conn, plan, **SHIP)


@pytest.mark.parametrize("order", [1, -1])
def test_parent_that_joins_during_the_handover_follows_it(conn, running, overlap, order):
    plan, ship = running
    parent = start_parent(conn)
    overlap(*[lambda by: hand_over(by, plan), lambda by: wait(by, parent, PLAN)][::order])
    assert resolve(conn) == 0
    finish_with(conn, ship, "shipped")
    assert brief(resume(conn)[1]) == ["shipped"]


def test_purge_during_the_handover_does_not_lose_the_result(conn, running, overlap):
    plan, ship = running
    finish_with(conn, ship, "shipped")
    conn.execute("update mdm.aa_job set completed_at = '2000-01-01Z' where status = 'done'")
    overlap(lambda by: hand_over(by, plan), lambda by: call(by, "purge_jobs"))
    call(conn, "purge_jobs")
    assert stored(conn, ship["id"]) is None
    wait(conn, start_parent(conn), PLAN)
    assert brief(resume(conn)[1]) == ["shipped"]
