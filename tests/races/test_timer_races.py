"""A claim clears the timers that no job waits for, while another claim may be parking a job for one of them."""

import pytest

from factories.jobs import call, claim, claim_one, enqueue, finish, make_kind, value
from factories.limits import parked

TIMERS = "select count(wake_at) from mdm.aa_job_bucket"


@pytest.fixture(params=["max_rate_per_lock_key", "max_rate_per_tenant"], autouse=True)
def unused_timer(request, conn):
    make_kind(conn, "a", **{request.param: "1/h"})
    enqueue(conn, "a", lock_key="k")
    finish(conn, claim_one(conn, "a"))
    second = enqueue(conn, "a", lock_key="k")
    assert claim(conn, "a") == []
    call(conn, "cancel_job", job_id=second)
    assert value(conn, TIMERS) == 1


def test_timer_stays_for_a_job_that_is_being_parked(conn, other, no_wait):
    third = enqueue(other, "a", lock_key="k")
    assert claim(other, "a") == []
    assert claim(no_wait, "a") == []
    other.commit()
    assert parked(conn) == [third]
    assert value(conn, TIMERS) == 1


def test_job_gets_a_new_timer_while_the_old_one_is_being_cleared(conn, other, no_wait):
    assert claim(other, "a") == []
    third = enqueue(conn, "a", lock_key="k")
    assert claim(no_wait, "a") == []
    other.commit()
    assert parked(conn) == [third]
    assert value(conn, TIMERS) == 1
