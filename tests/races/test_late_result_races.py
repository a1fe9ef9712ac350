"""The result that follows a job's completion meets a new wait, recovery or a purge."""

import pytest

from factories.jobs import call, claim_one, enqueue, recover, value
from factories.runners import let_time_pass
from factories.waits import CHILD, brief, finish_before_result, resolve, resume, return_late, start_parent, wait

SHARED = {**CHILD, "idempotency_key": "shared"}


@pytest.fixture
def child(conn):
    enqueue(conn, "reindex", idempotency_key="shared")
    return claim_one(conn, "reindex")


def a_second_passes(conn):
    conn.execute("update mdm.aa_job_wait_event set due_at = clock_timestamp()")


def test_wait_that_the_completion_cannot_see_gets_the_result(conn, other, child):
    parent = start_parent(conn)
    other.execute("select")
    finish_before_result(other, child)
    wait(conn, parent, SHARED)
    assert resolve(conn) == 0
    other.commit()
    a_second_passes(conn)
    assert resolve(conn) == 0
    return_late(conn, child, result=7)
    assert brief(resume(conn)[1]) == [7]


def test_wait_that_the_result_cannot_see_is_woken(conn, other, child):
    finish_before_result(conn, child)
    return_late(other, child, result=7)
    wait(conn, start_parent(conn), SHARED)
    for _ in range(2):
        assert resolve(conn) == 0
        a_second_passes(conn)
    other.commit()
    assert brief(resume(conn)[1]) == [7]


def test_wait_that_commits_after_the_result_gets_it(conn, other, child):
    finish_before_result(conn, child)
    wait(other, start_parent(conn), SHARED)
    return_late(conn, child, result=7)
    other.commit()
    assert brief(resume(conn)[1]) == [7]


def test_recovery_and_heartbeat_skip_a_result_that_is_being_stored(conn, other, no_wait, child):
    wait(conn, start_parent(conn), SHARED)
    finish_before_result(conn, child)
    let_time_pass(conn, 3600)
    return_late(other, child, result=7)
    recover(no_wait)
    call(no_wait, "extend_jobs", job_ids=[child["id"]], lease_nos=[child["lease_no"]])
    assert resolve(conn) == 0
    other.commit()
    assert brief(resume(conn)[1]) == [7]


def test_return_corrects_a_recovery_that_has_not_committed(conn, overlap, child):
    finish_before_result(conn, child)
    let_time_pass(conn, 3600)
    overlap(recover, lambda late: return_late(late, child))
    assert value(conn, "select mdm.get_result_error(%s)", child["id"]) is None


@pytest.mark.parametrize("then", ["result", "recovery"])
def test_purge_leaves_nothing_behind(conn, overlap, child, then):
    finish_before_result(conn, child)
    let_time_pass(conn, 3600)
    conn.execute("update mdm.aa_job set completed_at = now() - interval '1 year'")
    second = recover if then == "recovery" else lambda late: return_late(late, child, result=7)
    overlap(lambda early: call(early, "purge_jobs"), second)
    for table in ("aa_job", "aa_job_step", "aa_job_pending_result"):
        assert value(conn, f"select count(*) from mdm.{table}") == 0
