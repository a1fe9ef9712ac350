"""job_overview, job_runners, job_tenants, job_minutes: what the first page of an operator shows."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

from factories.jobs import (
    Connection,
    age,
    call,
    claim_one,
    enqueue,
    enqueue_many,
    fail,
    finish,
    make_job,
    make_tenant,
    value,
)


def overview(conn: Connection, **parameters: Any) -> dict[str, dict[str, Any]]:
    return {row["job_kind"]: row for row in call(conn, "job_overview", **parameters)}


def test_job_overview_counts_up_to_a_limit(conn: Connection) -> None:
    enqueue_many(conn, "reindex", 5)
    enqueue(conn, priority=1)
    enqueue(conn, available_at="2100-01-01")
    claim_one(conn)
    make_job(conn, "dlq", "index_sync")
    call(conn, "pause_kind", job_kind="index_sync", reason="repair")
    found = overview(conn)
    assert {name: found["reindex"][name] for name in ("due", "later", "running", "dlq", "state")} == {
        "due": 5, "later": 1, "running": 1, "dlq": 0, "state": "open"
    }  # fmt: skip
    assert found["reindex"]["oldest_due"] == value(
        conn, "select min(available_at) from mdm.aa_job where status = 'pending'"
    )
    sync = found["index_sync"]
    assert (sync["dlq"], sync["state"], sync["paused_until"], sync["paused_reason"]) == (1, "paused", None, "repair")
    assert overview(conn, limit=3)["reindex"]["due"] == 3


def test_job_runners_shows_who_works_and_who_went_silent(conn: Connection) -> None:
    call(conn, "announce_runner", runner_id="app/1/a", kinds=["reindex"], free=3, stuck=1)
    first, second = enqueue(conn), enqueue(conn)
    claim_one(conn, worker_id="app/1/a")
    claim_one(conn, worker_id="app/2/b")
    age(conn, first, by=timedelta(minutes=5))
    silent, live = call(conn, "job_runners")
    assert (silent["runner_id"], silent["seen_at"], silent["running"]) == ("app/2/b", None, 1)
    assert (live["runner_id"], live["kinds"], live["running"], live["tenants"]) == ("app/1/a", ["reindex"], 1, None)
    assert (live["free"], live["stuck"], live["busy_since"]) == (3, 1, None)
    assert value(conn, "select value from mdm.v_job_health where item = 'workers'") == "3 free, 1 stuck"
    assert timedelta(minutes=5) <= live["longest"] < timedelta(minutes=6)
    assert second


def test_job_tenants_shows_who_fills_the_queue(conn: Connection) -> None:
    acme, globex = make_tenant(conn, "Acme"), make_tenant(conn, "Globex")
    make_job(conn, "dlq", tenant_id=acme)
    enqueue(conn, tenant_id=acme)
    for _ in range(3):
        enqueue(conn, tenant_id=globex)
    enqueue(conn)
    found = [(row["tenant_name"], row["pending"], row["running"], row["dlq"]) for row in call(conn, "job_tenants")]
    assert found == [("Globex", 3, 0, 0), ("Acme", 1, 0, 1)]
    assert [row["tenant_name"] for row in call(conn, "job_tenants", limit=1)] == ["Globex"]


def minutes(conn: Connection, **parameters: Any) -> list[tuple[Any, ...]]:
    """(kind, done, dead) of each minute, the first first."""
    found = sorted(call(conn, "job_minutes", **parameters), key=lambda row: row["minute"])
    return [(row["job_kind"], row["done"], row["dead"]) for row in found]


def ended(conn: Connection, minutes_ago: int) -> None:
    """Two jobs that were done and one that died so many minutes ago."""
    jobs = [enqueue(conn) for _ in range(3)]
    finish(conn, claim_one(conn))
    finish(conn, claim_one(conn))
    fail(conn, claim_one(conn), retryable=False)
    conn.execute(
        "update mdm.aa_job set completed_at = date_trunc('minute', clock_timestamp()) - make_interval(mins => %s)"
        " where id = any(%s)",
        (minutes_ago, jobs),
    )


def test_job_minutes_are_written_by_maintenance_and_survive_the_purge(conn: Connection) -> None:
    ended(conn, 10)
    ended(conn, 3)
    assert minutes(conn) == [("reindex", 2, 1)] * 2, "nothing is written yet"
    conn.execute("select mdm.cleanup_step()")
    assert value(conn, "select count(*) from mdm.aa_job_minute") == 2
    assert minutes(conn) == [("reindex", 2, 1)] * 2, "nothing counts twice"
    conn.execute("delete from mdm.aa_job")
    conn.execute("select mdm.cleanup_step()")
    assert minutes(conn) == [("reindex", 2, 1)] * 2
    conn.execute("update mdm.aa_job_minute set minute = minute - interval '2 hours'")
    assert minutes(conn) == []
    assert minutes(conn, since="2020-01-01") == [("reindex", 2, 1)] * 2
    conn.execute("update mdm.aa_job_minute set minute = minute - interval '169 hours'")
    conn.execute("select mdm.cleanup_step()")
    assert value(conn, "select count(*) from mdm.aa_job_minute") == 0


def test_job_minutes_written_by_two_at_once_are_written_once(
    conn: Connection, connect: Callable[..., Connection]
) -> None:
    ended(conn, 3)
    other = connect(autocommit=False)
    other.execute("select mdm.cleanup_step()")
    conn.execute("set lock_timeout = '1s'; select mdm.cleanup_step()")
    assert minutes(conn) == [("reindex", 2, 1)]
    other.commit()
    conn.execute("select mdm.cleanup_step()")
    assert minutes(conn) == [("reindex", 2, 1)]


def test_job_tenants_omits_a_deleted_tenant(conn: Connection) -> None:
    enqueue(conn, tenant_id=make_tenant(conn))
    conn.execute("set session_replication_role = replica")  # leaves the job behind
    conn.execute("delete from mdm.aa_tenant")
    assert call(conn, "job_tenants") == []
