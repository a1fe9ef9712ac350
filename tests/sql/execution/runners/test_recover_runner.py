"""recover_runner: immediate recovery of a process that is known to be dead."""

from collections.abc import Callable
from typing import Any

import pytest

from factories.jobs import (
    KIND,
    Connection,
    age,
    audit,
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    job,
    recover,
    refused,
    status,
    value,
    violations,
)


def running(conn: Connection, worker_id: str = "dead") -> int:
    enqueue(conn, max_attempts=1)
    return int(claim_one(conn, worker_id=worker_id)["id"])


def recover_runner(conn: Connection, **arguments: Any) -> dict[int, str]:
    return {row["job_id"]: row["outcome"] for row in call(conn, "recover_runner", worker_id="dead", **arguments)}


def test_job_that_crashed_alone_is_charged(conn: Connection, connect: Callable[..., Connection]) -> None:
    alone = running(conn)
    other = running(conn, "alive")
    call(conn, "announce_runner", runner_id="dead", kinds=[KIND])
    assert recover_runner(connect(role="mdm_worker")) == {alone: "dlq"}
    assert recover_runner(conn) == {}
    assert status(conn, other) == "running"
    assert value(conn, "select count(*) from mdm.aa_job_runner") == 0
    assert violations(conn) == {}


@pytest.mark.parametrize("crashed", [True, False])
def test_jobs_keep_their_attempts_and_are_not_isolated_the_first_time(conn: Connection, crashed: bool) -> None:
    held = [running(conn), running(conn)]
    assert recover_runner(conn, crashed=crashed) == dict.fromkeys(held, "pending")
    assert {(job(conn, each)["attempts"], job(conn, each)["run_alone"]) for each in held} == {(0, False)}


def test_locked_job_is_left_to_the_sweep_and_not_blamed(conn: Connection, connect: Callable[..., Connection]) -> None:
    locked = running(conn)
    free = running(conn)
    orphan = connect()
    with orphan.transaction():
        call(orphan, "check_lease", job_id=locked, lease_no=job(conn, locked)["lease_no"])
        assert recover_runner(conn) == {free: "pending"}
    age(conn, locked)
    assert recover(conn) == {locked: "pending"}


def test_null_is_refused(conn: Connection) -> None:
    with refused("MJ005"):
        call(conn, "recover_runner", worker_id=None)


def test_failure_is_recorded_where_replication_functions_are_withheld(
    fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    conn = connect(dsn=fresh_dsn)
    conn.execute("revoke execute on function pg_last_wal_receive_lsn() from public")
    assert fail(conn, job(conn, running(conn)))["status"] == "dlq"


def test_recovery_is_audited(conn):
    job_id = running(conn)
    recover_runner(conn)
    assert [row["payload"] for row in audit(conn, "dead")] == [{"job_ids": [job_id], "crashed": True}]


def test_guilty_job_backs_off_and_other_suspects_go_behind_healthy_jobs(conn):
    guilty, suspect = enqueue(conn), enqueue(conn)
    claim(conn, worker_id="dead", limit=2)
    healthy = enqueue(conn)
    assert [row["is_blamed"] for row in call(conn, "recover_crash", worker_id="dead")] == [False, False]
    assert claim_one(conn, worker_id="dead")["id"] == guilty
    assert [row["is_blamed"] for row in call(conn, "recover_crash", worker_id="dead")] == [True]
    assert [each["id"] for _ in range(3) for each in claim(conn)] == [healthy, suspect]
    assert violations(conn) == {}
