"""A child that is done, and whose handler has yet to return its result."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim_one, enqueue, finish, make_job, make_kind, recover, value
from factories.runners import disconnect, let_time_pass, register
from factories.waits import (
    CHILD,
    brief,
    finish_before_result,
    finish_with,
    open_wait,
    resolve,
    resume,
    return_late,
    start_parent,
    wait,
)

PENDING = "select count(*) from mdm.aa_job_pending_result"


def result_error(conn, job):
    return value(conn, "select mdm.get_result_error(%s)", job["id"])


def result(conn, job):
    return value(conn, "select result from mdm.get_job(%s)", job["id"])


@pytest.fixture
def child(conn):
    """It is done, and its parent waits."""
    wait(conn, start_parent(conn), CHILD)
    claimed = claim_one(conn, "reindex", worker_id="victim")
    finish_before_result(conn, claimed)
    assert resolve(conn) == 0
    return claimed


def assert_lost(conn, child, reason):
    [outcome] = resume(conn)[1]
    assert outcome == {"job_id": child["id"], "status": "done", "result": None, "error": result_error(conn, child)}
    assert reason in outcome["error"]
    assert value(conn, PENDING) == 0


@pytest.mark.parametrize(
    ("steps", "expected"), [({"result": 7}, 7), ({}, None), ({"jobrunner.dropped_result": "too large"}, "no_result")]
)
def test_parent_gets_what_the_handler_returns(conn, child, steps, expected):
    assert result_error(conn, child) is None
    return_late(conn, child, **steps)
    assert brief(resume(conn)[1]) == [expected]
    assert value(conn, PENDING) == 0


@pytest.mark.parametrize("until", ["all", "first", "failure"])
def test_every_sort_of_wait_stays_open(conn, until):
    open_wait(conn, start_parent(conn), CHILD, CHILD, until=until)
    children = [claim_one(conn, "reindex") for _ in range(2)]
    for each in children:
        finish_before_result(conn, each)
    assert resolve(conn) == 0
    return_late(conn, children[1], result=2)
    if until != "first":
        assert resolve(conn) == 0
        return_late(conn, children[0], result=1)
    assert brief(resume(conn)[1]) == ["pending" if until == "first" else 1, 2]


def test_callback_of_a_batch_waits_for_the_results(conn):
    make_kind(conn, "callback")
    call(conn, "enqueue_batch", jobs=Jsonb([CHILD]), then=Jsonb({"job_kind": "callback"}))
    member = claim_one(conn, "reindex")
    finish_before_result(conn, member)
    assert resolve(conn) == 0
    return_late(conn, member, result=1)
    assert resolve(conn) == 1
    assert claim_one(conn, "callback")["payload"]["batch"]["done"] == 1


def test_wait_that_begins_after_the_commit_gets_the_result(conn):
    enqueue(conn, "reindex", idempotency_key="shared")
    shared = claim_one(conn, "reindex")
    finish_before_result(conn, shared)
    wait(conn, start_parent(conn), {**CHILD, "idempotency_key": "shared"})
    assert resolve(conn) == 0
    return_late(conn, shared, result=7)
    assert brief(resume(conn)[1]) == [7]


def test_timeout_ends_the_wait(conn):
    wait(conn, start_parent(conn), CHILD, timeout="1 hour")
    finish_before_result(conn, claim_one(conn, "reindex"))
    conn.execute("update mdm.aa_job_wait set deadline = clock_timestamp()")
    assert brief(resume(conn)[1]) == ["timeout"]


def test_explanation_names_the_child_and_no_repair(conn, child):
    parent_id = value(conn, "select job_id from mdm.aa_job_wait")
    details = [each["detail"] for each in call(conn, "explain_job", job_id=parent_id)]
    assert f"unfinished, including job {child['id']}" in str(details)


def test_nothing_is_expected_without_a_lease(conn):
    job = make_job(conn, "running")
    call(conn, "expect_result", job_id=job["id"], lease_no=job["lease_no"] + 1)
    finish(conn, job)
    assert value(conn, PENDING) == 0
    return_late(conn, job, result=7)
    assert result(conn, job) == 7


def test_only_the_finishing_lease_stores_a_result_and_none_is_replaced(conn, child):
    return_late(conn, {**child, "lease_no": child["lease_no"] + 1}, result=1)
    assert resolve(conn) == 0
    other = make_job(conn, "running")
    return_late(conn, other, result=1)
    finish_with(conn, other, 2)
    return_late(conn, other, **{"result": 3, "jobrunner.decimals": True})
    assert result(conn, other) == 2
    assert value(conn, "select count(*) from mdm.aa_job_step") == 1


@pytest.mark.parametrize("steps", [[1], {"jobrunner.sender": 1}])
def test_invalid_steps_are_refused(conn, child, steps):
    lease = {"job_ids": [child["id"]], "lease_nos": [child["lease_no"]]}
    with pytest.raises(Exception, match=r"not a JSON object|is reserved") as raised:
        call(conn, "save_late_outcomes", **lease, steps=[Jsonb(steps)], errors=None)
    assert raised.value.sqlstate == "MJ005"


def test_error_of_the_handler_loses_the_result(conn, child):
    call(conn, "save_late_errors", job_ids=[child["id"]], lease_nos=[child["lease_no"]], errors=["late"])
    assert_lost(conn, child, "the handler failed")


def test_supervisor_gives_up_only_the_results_of_its_dead_process(conn, child):
    call(conn, "recover_crash", worker_id="another")
    assert resolve(conn) == 0
    call(conn, "recover_crash", worker_id="victim")
    assert_lost(conn, child, "its runner vanished")


def test_heartbeats_keep_the_parent_waiting_beyond_the_stale_ttl(conn, child):
    let_time_pass(conn, 3600)
    call(conn, "extend_jobs", job_ids=[child["id"]], lease_nos=[child["lease_no"]])
    recover(conn)
    assert resolve(conn) == 0
    let_time_pass(conn, 3600)
    call(conn, "extend_jobs", job_ids=[child["id"]], lease_nos=[child["lease_no"] + 1])
    recover(conn)
    assert_lost(conn, child, "its runner vanished")


@pytest.mark.new_sessions
def test_parent_goes_on_once_the_runner_is_gone(conn, connect, child):
    register(conn, "witness")
    session = register(connect(role="mdm_worker"), "victim")
    let_time_pass(conn, 120, reporting="witness")
    recover(conn)
    assert resolve(conn) == 0
    disconnect(conn, session)
    conn.execute("update mdm.aa_job_runner set expires_at = now() where runner_id = 'victim'")
    register(connect(role="mdm_worker"), "replacement")  # which forgets the runners that hold nothing
    recover(conn)
    assert_lost(conn, child, "its runner vanished")


@pytest.mark.parametrize("steps", [{"result": 7}, {}])
def test_runner_that_was_only_cut_off_still_stores_the_result(conn, child, steps):
    call(conn, "recover_runner", worker_id="victim")
    return_late(conn, child, **steps)
    assert result_error(conn, child) is None
    assert brief(resume(conn)[1]) == [steps.get("result")]


def test_purge_tells_the_parent_that_the_result_is_lost(conn, child):
    conn.execute("update mdm.aa_job set completed_at = now() - interval '1 year' where status = 'done'")
    call(conn, "purge_jobs")
    [outcome] = resume(conn)[1]
    assert "deleted before its handler returned" in outcome["error"]
    assert value(conn, PENDING) == value(conn, "select count(*) from mdm.aa_job_step") == 0
