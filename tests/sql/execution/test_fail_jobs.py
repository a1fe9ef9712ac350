"""fail_jobs: fail_job for a batch."""

from datetime import timedelta

import pytest

from factories.jobs import (
    KIND,
    Connection,
    actions,
    call,
    claim,
    claim_one,
    enqueue,
    enqueue_many,
    ids,
    job,
    refused,
    release,
)
from planner.life import leases


def test_fail_jobs_gives_each_job_its_own_outcome(conn: Connection) -> None:
    enqueue_many(conn, KIND, 3)
    batch = claim(conn, limit=3)[::-1]
    retried, dead, at_once = ids(batch)
    given = {"errors": ["a", "b", "c"], "retryables": [True, False, None], "retry_afters": [None, None, timedelta(0)]}
    failed = call(conn, "fail_jobs", **leases(batch), **given)
    assert {row["job_id"]: row["status"] for row in failed} == {retried: "pending", dead: "dlq", at_once: "pending"}
    assert [job(conn, job_id)["last_error"] for job_id in ids(batch)] == ["a", "b", "c"]
    assert actions(conn, dead) == ["job_enqueued", "job_dlq"]
    assert ids(claim(conn, limit=3)) == [at_once]


def test_fail_jobs_skips_lost_and_repeated_leases(conn: Connection) -> None:
    job_id = enqueue(conn)
    lost = claim_one(conn)
    release(conn, lost)
    held = claim_one(conn)
    assert call(conn, "fail_jobs", **leases([lost]), errors=["lost"]) == []
    assert len(call(conn, "fail_jobs", **leases([lost, held, held]), errors=["lost", "held", "held"])) == 1
    assert job(conn, job_id)["last_error"] == "held"


@pytest.mark.parametrize("short", ["lease_nos", "errors", "retryables", "retry_afters"])
def test_fail_jobs_refuses_arrays_of_different_lengths(conn: Connection, short: str) -> None:
    with refused("MJ005"):
        call(conn, "fail_jobs", **{"job_ids": [1], "lease_nos": [1], "errors": ["e"], short: []})
