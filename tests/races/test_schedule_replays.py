"""A run of a schedule without overlap is replayed while another begins."""

import pytest

from factories.jobs import call, claim_one, fail, finish, refused, status, value
from factories.schedule_runs import cancelled_workflow, dead_run, fire, make_schedule, run, waiting_run
from factories.waits import resume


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
