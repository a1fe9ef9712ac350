"""get_job: the state of a job without its payload."""

from datetime import datetime

import pytest

from factories.jobs import STATES, Connection, age, call, claim_one, enqueue, fail, make_job, make_tenant, recover

TIMES = ("available_at", "created_at", "completed_at")
COLUMNS = ("job_kind", "tenant_id", "status", "attempts", "max_attempts", *TIMES, "last_error")


@pytest.mark.parametrize("state", STATES)
def test_get_job_tells_the_state(conn: Connection, state: str) -> None:
    row = make_job(conn, state, payload={"secret": 1}, tenant_id=make_tenant(conn))
    [answer] = call(conn, "get_job", job_id=row["id"])
    shown = {"job_id": row["id"], "progress": None, "result": None, **{name: row[name] for name in COLUMNS}}
    errors = answer.pop("errors")
    assert answer == shown
    assert [error["error"] for error in errors or []] == ["broken"] * (state == "dlq")


def test_get_job_has_the_time_and_error_of_every_failed_attempt(conn: Connection) -> None:
    """Of crashes too, and after a replay as well."""
    job_id = enqueue(conn, max_attempts=3)
    for error in ("first", "second"):
        fail(conn, claim_one(conn), error, retry_after="0")
    age(conn, claim_one(conn)["id"])
    assert recover(conn) == {job_id: "dlq"}
    call(conn, "replay_job", job_id=job_id)
    fail(conn, claim_one(conn), "fourth")
    errors = call(conn, "get_job", job_id=job_id)[0]["errors"]
    told = [(error["attempt"], error["error"]) for error in errors]
    assert told == [(1, "first"), (2, "second"), (3, "no sign of life from w1"), (1, "fourth")]
    times = [datetime.fromisoformat(error["at"]) for error in errors]
    assert times == sorted(times)


def test_get_job_has_a_hundred_errors_at_most(conn: Connection) -> None:
    job_id = enqueue(conn, max_attempts=200)
    for number in range(105):
        fail(conn, claim_one(conn), str(number), retry_after="0")
    errors = call(conn, "get_job", job_id=job_id)[0]["errors"]
    assert [error["error"] for error in errors] == [str(number) for number in range(5, 105)]


@pytest.mark.parametrize("job_id", [None, 0, 2**62])
def test_get_job_of_no_job_is_no_row(conn: Connection, job_id: int | None) -> None:
    assert call(conn, "get_job", job_id=job_id) == []
