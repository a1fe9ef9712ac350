"""find_jobs_to_yield runs a trial claim, but neither waits for other sessions nor takes anything from them."""

import pytest

from factories.jobs import call, claim, claim_one, enqueue, finish, ids, make_kind, rows
from factories.limits import share_limit

KINDS = ["long", "other"]


@pytest.fixture
def long(conn):
    for kind in KINDS:
        make_kind(conn, kind)
    enqueue(conn, "long", lock_key="a")
    return claim_one(conn, "long")


def gives_way(conn, long):
    [row] = call(conn, "find_jobs_to_yield", job_ids=[long["id"]], kinds=KINDS)
    return row["find_jobs_to_yield"]["job_ids"] == [long["id"]]


@pytest.mark.parametrize("limit", ["max_running", "max_running_per_tenant", "max_rate", "max_rate_per_lock_key"])
def test_claim_gets_the_job_that_an_uncommitted_check_has_found(conn, long, other, no_wait, limit):
    share_limit(conn, "provider", "other", **{limit: "1/h" if "rate" in limit else 1})
    waiting = enqueue(conn, "other", lock_key="b")
    assert gives_way(other, long)
    assert ids(claim(no_wait, "other")) == [waiting]


def test_long_job_finishes_while_a_check_that_let_it_give_way_is_uncommitted(conn, long, other, no_wait):
    urgent = enqueue(conn, "other", lock_key="a", priority=1)
    assert claim(conn, "other") == []
    assert gives_way(other, long)
    finish(no_wait, long)
    assert ids(claim(no_wait, "other")) == [urgent]


def test_check_does_not_wait_for_a_job_that_is_finishing(conn, long, other, no_wait):
    enqueue(conn, "other", lock_key="a", priority=1)
    assert claim(conn, "other") == []
    finish(other, long)
    assert not gives_way(no_wait, long)


def test_job_does_not_yield_to_one_that_another_worker_is_claiming(conn, long, other, no_wait):
    enqueue(conn, "other")
    claim_one(other, "other")
    assert not gives_way(no_wait, long)
    other.rollback()
    assert gives_way(no_wait, long)


@pytest.mark.parametrize("is_committed", [False, True])
def test_check_enters_no_member_in_the_queue_of_its_limit(conn, long, other, no_wait, is_committed):
    """The limit would keep its next free slot for a worker that is busy."""
    share_limit(conn, "provider", "other", "third", max_running=1)
    enqueue(conn, "third")
    enqueue(conn, "other")
    claim_one(other, "third")
    if is_committed:
        other.commit()
    assert not gives_way(no_wait, long)
    assert rows(conn, "select * from mdm.aa_job_member_turn") == []
