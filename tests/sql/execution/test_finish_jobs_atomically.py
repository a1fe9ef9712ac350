"""finish_jobs_atomically: all jobs are done, or the transaction is aborted."""

import psycopg
import pytest

from factories.jobs import actions, call, job, make_job, refused


def finish(conn, *leases):
    call(conn, "finish_jobs_atomically", job_ids=[each[0] for each in leases], lease_nos=[each[1] for each in leases])


def lease(conn, state="running"):
    row = make_job(conn, state)
    return row["id"], row["lease_no"]


def test_all_jobs_are_done_and_audited(conn):
    leases = [lease(conn) for _ in range(3)]
    finish(conn, *leases)
    finish(conn)
    assert [job(conn, job_id)["status"] for job_id, _ in leases] == ["done"] * 3
    assert [actions(conn, job_id).count("job_done") for job_id, _ in leases] == [1] * 3


@pytest.mark.parametrize("lost", ["done", "dlq", "failed", "older lease", "listed twice", "no lease", "no job"])
def test_one_lost_lease_finishes_nothing_and_is_named(conn, lost):
    good, other = lease(conn), lease(conn)
    special = {
        "older lease": (other[0], other[1] - 1),
        "listed twice": other,
        "no lease": (other[0], None),
        "no job": (None, other[1]),
    }
    bad = special.get(lost) or lease(conn, lost)
    with pytest.raises(psycopg.Error, match=rf"lease lost on job {bad[0] or 'NULL'}\b") as caught, conn.transaction():
        finish(conn, good, bad, other)
    assert caught.value.sqlstate == "MJ001"
    assert [job(conn, job_id)["status"] for job_id, _ in (good, other)] == ["running"] * 2


@pytest.mark.parametrize("difference", [-1, 1])
def test_job_that_is_also_listed_with_a_lost_lease_is_not_reported_as_done(conn, difference):
    """Lease numbers are random, so the lost one can be the higher."""
    job_id, lease_no = lease(conn)
    with pytest.raises(psycopg.Error) as caught:
        finish(conn, (job_id, lease_no), (job_id, lease_no + difference))
    assert caught.value.diag.message_detail == "claimed again"


def test_arrays_must_have_one_length(conn):
    job_id, _ = lease(conn)
    with refused("MJ005"):
        call(conn, "finish_jobs_atomically", job_ids=[job_id], lease_nos=[])
