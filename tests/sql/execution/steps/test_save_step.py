"""save_step: what a job has come to, kept from attempt to attempt, written under its lease only."""

from collections.abc import Callable
from typing import Any

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    Connection,
    Row,
    age,
    call,
    claim_one,
    enqueue,
    fail,
    finish,
    make_job,
    make_kind,
    recover,
    refused,
    value,
    violations,
)


def save(conn: Connection, claimed: Row, name: str = "upload", given: Any = None) -> Any:
    """Save a step of a claimed job, or read it."""
    step = Jsonb(given) if given is not None else None
    [row] = call(conn, "save_step", job_id=claimed["id"], lease_no=claimed["lease_no"], name=name, value=step)
    return row["save_step"]


def test_step_is_there_in_the_next_attempt(conn: Connection) -> None:
    enqueue(conn)
    first = claim_one(conn)
    assert save(conn, first) is None
    assert save(conn, first, given={"url": "x"}) == {"url": "x"}
    fail(conn, first, retry_after="0")
    second = claim_one(conn)
    assert save(conn, second) == {"url": "x"}
    assert save(conn, second, given=[1]) == save(conn, second) == [1]


def test_step_that_gave_null_is_done(conn: Connection) -> None:
    claimed = make_job(conn, "running")
    conn.execute("select mdm.save_step(%s, %s, 'upload', 'null')", (claimed["id"], claimed["lease_no"]))
    assert value(conn, "select mdm.save_step(%s, %s, 'upload') = 'null'", claimed["id"], claimed["lease_no"]) is True


def test_late_worker_neither_writes_nor_reads(conn: Connection) -> None:
    late = make_job(conn, "running")
    age(conn, late["id"])
    recover(conn)
    now = claim_one(conn)
    for given in (1, None):
        with refused("MJ001", detail="claimed again"):
            save(conn, late, given=given)
    assert save(conn, now) is None
    finish(conn, now)
    with refused("MJ001"):
        save(conn, now, given=1)


def test_recovery_skips_a_job_whose_step_is_being_saved(conn: Connection, connect: Callable[..., Connection]) -> None:
    claimed = make_job(conn, "running")
    age(conn, claimed["id"])
    worker = connect(autocommit=False)
    save(worker, claimed, given=1)
    assert recover(conn) == {}
    worker.commit()
    assert recover(conn) == {claimed["id"]: "pending"}
    assert save(conn, claim_one(conn)) == 1


@pytest.mark.parametrize(
    ("name", "given"), [("", 1), (None, 1), ("x" * 201, 1), ("attempt 1", 1), ("upload", "x" * 2**22)]
)
def test_save_step_refuses_invalid_arguments(conn: Connection, name: str, given: Any) -> None:
    claimed = make_job(conn, "running")
    with refused("MJ005", match="cannot be stored"):
        save(conn, claimed, name, given)


@pytest.mark.parametrize("end", ["discard", "purge", "discard_jobs"])
def test_steps_go_with_their_job(conn: Connection, end: str) -> None:
    claimed = make_job(conn, "running")
    save(conn, claimed, given=1)
    fail(conn, claimed, retryable=False)
    if end == "purge":
        make_kind(conn, "reindex", retention_dlq="0")
        call(conn, "purge_jobs")
    elif end == "discard":
        call(conn, "discard_job", job_id=claimed["id"])
    else:
        call(conn, "discard_jobs", filter={"all": True}, dry_run=False)
    assert value(conn, "select count(*) from mdm.aa_job_step") == 0
    assert violations(conn) == {}


def test_get_job_and_explain_job_show_progress_and_result(conn: Connection) -> None:
    claimed = make_job(conn, "running")
    progress = {"done": 3, "total": 10, "note": "pages"}
    save(conn, claimed, "progress", progress)
    [reason] = call(conn, "explain_job", job_id=claimed["id"])
    assert reason["detail"].endswith('progress {"done": 3, "note": "pages", "total": 10}')
    save(conn, claimed, "result", "all well")
    finish(conn, claimed)
    [shown] = call(conn, "get_job", job_id=claimed["id"])
    assert (shown["progress"], shown["result"], shown["errors"]) == (progress, "all well", None)
