"""extend_jobs: the heartbeat. Lost leases are tested in test_states."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from factories.jobs import (
    Connection,
    age,
    call,
    fail,
    finish,
    job,
    make_job,
    recover,
    refused,
    release,
    snapshot,
    status,
    value,
)


def extend(conn: Connection, *claimed: dict[str, Any]) -> list[bool]:
    answer = call(
        conn,
        "extend_jobs",
        job_ids=[row["id"] for row in claimed],
        lease_nos=[row["lease_no"] for row in claimed],
    )
    assert [row["job_id"] for row in answer] == [row["id"] for row in claimed]
    return [row["alive"] for row in answer]


def test_extend_jobs_answers_in_the_order_asked(conn: Connection) -> None:
    running, done, other = (make_job(conn, state) for state in ("running", "done", "running"))
    assert extend(conn, other, done, running) == [True, False, True]


def test_extend_jobs_writes_the_time(conn: Connection) -> None:
    claimed = make_job(conn, "running")
    before = value(conn, "select clock_timestamp()")
    assert extend(conn, claimed) == [True]
    assert before <= job(conn, claimed["id"])["heartbeat_at"] <= value(conn, "select clock_timestamp()")


def test_heartbeat_prevents_recovery(conn: Connection) -> None:
    claimed = make_job(conn, "running")
    age(conn, claimed["id"])
    extend(conn, claimed)
    assert recover(conn) == {}
    age(conn, claimed["id"])
    assert recover(conn) == {claimed["id"]: "pending"}


def test_row_that_refuses_its_heartbeat_takes_it_from_no_other(
    fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    conn = connect(dsn=fresh_dsn)
    made = [make_job(conn, "running") for _ in range(3)]
    poison = f"check (id <> {made[1]['id']} or completed_at is not null) not valid"
    conn.execute(f"alter table mdm.aa_job add constraint poison {poison}".encode())
    warnings: list[str] = []
    conn.add_notice_handler(lambda notice: warnings.append(notice.message_primary or ""))
    assert extend(conn, *made) == [True] * 3, "it is still the worker's"
    assert [job(conn, each["id"])["heartbeat_at"] is not None for each in made] == [True, False, True]
    assert [text.split(":")[0] for text in warnings] == [f"job {made[1]['id']} gets no heartbeat"]


@pytest.mark.parametrize("count", [1, 3])
def test_read_only_server_refuses_the_call_and_blames_no_job(conn, count):
    made = [make_job(conn, "running") for _ in range(count)]
    conn.execute("set default_transaction_read_only = on")
    with refused("25006"):
        extend(conn, *made)


@pytest.mark.parametrize("end", [fail, release])
def test_heartbeat_is_cleared_when_the_job_is_pending_again(
    conn: Connection, end: Callable[[Connection, dict[str, Any]], Any]
) -> None:
    claimed = make_job(conn, "running")
    extend(conn, claimed)
    end(conn, claimed)
    assert (status(conn, claimed["id"]), job(conn, claimed["id"])["heartbeat_at"]) == ("pending", None)


def test_job_without_a_heartbeat_is_recovered_only_after_its_ttl(conn: Connection) -> None:
    claimed = make_job(conn, "running")
    age(conn, claimed["id"], by=timedelta(minutes=29))
    assert recover(conn) == {}
    age(conn, claimed["id"], by=timedelta(minutes=2))
    assert status(conn, claimed["id"]) == "running"
    assert recover(conn) == {claimed["id"]: "pending"}


def test_extend_jobs_counts_a_row_in_its_own_finish_as_alive(
    conn: Connection, connect: Callable[..., Connection]
) -> None:
    claimed = make_job(conn, "running")
    finishing = connect(autocommit=False)
    finish(finishing, claimed)
    assert extend(conn, claimed) == [True]
    assert job(conn, claimed["id"])["heartbeat_at"] is None
    finishing.commit()
    assert extend(conn, claimed) == [False]


@pytest.mark.parametrize(("job_ids", "lease_nos"), [([], []), (None, None)])
def test_extend_jobs_of_nothing_is_nothing(conn: Connection, job_ids: Any, lease_nos: Any) -> None:
    before = snapshot(conn)
    assert call(conn, "extend_jobs", job_ids=job_ids, lease_nos=lease_nos) == []
    assert snapshot(conn) == before


def test_extend_jobs_of_a_job_given_with_two_leases(conn: Connection) -> None:
    claimed = make_job(conn, "running")
    assert extend(conn, {**claimed, "lease_no": 1}, claimed) == [False, True]
    assert job(conn, claimed["id"])["heartbeat_at"] is not None


def test_extend_jobs_of_nulls_is_false(conn: Connection) -> None:
    assert call(conn, "extend_jobs", job_ids=[None], lease_nos=[None]) == [{"job_id": None, "alive": False}]


def test_extend_jobs_waits_for_nothing_but_the_table_and_not_forever(conn: Connection) -> None:
    """It runs without a transaction of the runner's, whose lock_timeout would bound it."""
    settings = value(conn, "select proconfig from pg_proc where oid = 'mdm.extend_jobs'::regproc")
    assert "lock_timeout=5s" in settings
