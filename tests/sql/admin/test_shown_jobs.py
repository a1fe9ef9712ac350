"""Acting on exactly the jobs that were shown: the filter job_ids, and lock_unchanged_job."""

import pytest

from factories.jobs import call, claim_one, enqueue, fail, finish, job, make_job, refused

BULK = {"replay_jobs": "dlq", "discard_jobs": "dlq", "stop_jobs": "running", "retry_jobs": "running"}


@pytest.mark.parametrize("function", BULK)
def test_job_ids_narrow_a_bulk_action(conn, function):
    def matching(**filter):
        return [row["job_id"] for row in call(conn, function, filter=filter)]

    done, first, second = (make_job(conn, state) for state in ("done", BULK[function], BULK[function]))
    for each in (first, second) if function == "retry_jobs" else ():
        fail(conn, each, retry_after="1 hour")
    assert matching(job_ids=[done["id"], second["id"], second["id"], 0]) == [second["id"]]
    assert matching(job_ids=[second["id"]], job_kind="other") == []
    assert matching(job_ids=[], all=True) == []
    for job_ids in (None, 1, "[1]", ["1"], [1.5], [None], [[1]], [10**19]):
        with refused("MJ005"):
            matching(job_ids=job_ids)


def test_lock_refuses_every_change_but_a_start(conn):
    def refusal(completed_at):
        with refused("MJ004") as error:
            call(conn, "lock_unchanged_job", job_id=job_id, completed_at=completed_at)
        return error.value.diag.message_primary.removeprefix(f"job {job_id} ")

    job_id = enqueue(conn)
    claimed = claim_one(conn)
    call(conn, "lock_unchanged_job", job_id=job_id, completed_at=None)
    fail(conn, claimed, retryable=False)
    assert refusal(None) == "has died meanwhile"
    died_at = job(conn, job_id)["completed_at"]
    call(conn, "lock_unchanged_job", job_id=job_id, completed_at=died_at)
    call(conn, "stop_job", job_id=job_id)
    assert refusal(died_at) == "was cancelled meanwhile"
    call(conn, "replay_job", job_id=job_id)
    assert refusal(died_at) == "was replayed meanwhile"
    finish(conn, claim_one(conn))
    assert refusal(None) == "has finished meanwhile"
