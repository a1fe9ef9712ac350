"""A run of a schedule without overlap is replayed while another begins."""

import pytest

from factories.jobs import call, claim, claim_one, enqueue, fail, finish, refused, status, value
from factories.schedule_runs import (
    LOCK_KEY,
    cancelled_workflow,
    dead_run,
    fire,
    make_schedule,
    replayed_runs,
    run,
    waiting_run,
)
from factories.waits import CHILD, resume, wait


@pytest.fixture
def older_id(conn):
    make_schedule(conn)
    job_id = cancelled_workflow(conn)
    dead_run(conn)
    return job_id


def retry(conn, job_id):
    return value(conn, "select mdm.retry_job(%s)", job_id)


@pytest.mark.parametrize("begin", [run, fire])
def test_retry_waits_for_a_run_that_is_beginning(older_id, overlap, begin):
    assert not overlap(begin, lambda by: retry(by, older_id))


def test_replay_waits_for_a_run_that_is_beginning(older_id, overlap):
    with refused("MJ004", match="could overlap"):
        overlap(run, lambda by: call(by, "replay_job", job_id=older_id))


def test_run_waits_for_a_replay_and_returns_it(older_id, overlap):
    assert overlap(lambda by: retry(by, older_id), run) == older_id


def test_only_one_of_two_simultaneous_retries_goes_ahead(conn, older_id, overlap):
    second_id = cancelled_workflow(conn)
    assert not overlap(lambda by: retry(by, older_id), lambda by: retry(by, second_id))


def test_filter_skips_the_runs_of_a_schedule_that_is_beginning_another(conn, other, no_wait):
    make_schedule(conn)
    dead_id = waiting_run(conn)
    finish(conn, claim_one(conn))
    fail(conn, resume(conn, kind="sync")[0], retryable=False)
    run(other)
    assert call(no_wait, "replay_jobs", filter={"all": True}, dry_run=False) == []
    assert status(conn, dead_id) == "dlq"


def begin_wait(conn, claimed):
    wait(conn, claimed, CHILD)


def continue_without_key(conn, claimed):
    call(conn, "continue_job", job_id=claimed["id"], lease_no=claimed["lease_no"], job={**CHILD, "lock_key": None})
    finish(conn, claimed)


@pytest.mark.parametrize("go_on", [begin_wait, continue_without_key])
@pytest.mark.parametrize("order", [1, -1])
def test_run_that_is_replayed_while_another_becomes_a_workflow_is_held_back(conn, overlap, go_on, order):
    make_schedule(conn)
    dead_id = dead_run(conn)
    run(conn)
    claimed = claim_one(conn, "sync")
    overlap(*[lambda by: go_on(by, claimed), lambda by: retry(by, dead_id)][::order])
    assert status(conn, dead_id) == "pending"
    assert claim(conn, "sync") == []
    call(conn, "stop_job", job_id=claimed["id"])
    conn.execute("set mdm.sweep = 'always'")
    assert claim_one(conn, "sync")["id"] == dead_id


@pytest.mark.parametrize("go_on", [begin_wait, continue_without_key])
def test_claim_finds_no_gap_while_a_run_becomes_a_workflow(conn, other, no_wait, go_on):
    make_schedule(conn)
    replayed_runs(conn, 3)
    finish(conn, claim_one(conn, "sync"))
    go_on(other, claim_one(conn, "sync"))
    assert claim(no_wait, "sync") == []
    other.commit()
    assert claim(no_wait, "sync") == []


def test_replayed_workflow_keeps_the_key_although_another_run_saw_it_as_ended(conn, older_id, other, no_wait):
    call(conn, "drop_schedule", name="sync")
    enqueue(conn, "sync", lock_key=LOCK_KEY)
    claimed = claim_one(conn, "sync")
    assert retry(other, older_id)
    begin_wait(no_wait, claimed)
    other.commit()
    make_schedule(conn)
    assert run(conn) == older_id
