"""job_timeline and job_batch: what happened to one job."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from factories.dashboard import bind, enqueue_batch
from factories.jobs import Connection, call, claim_one, enqueue, fail, finish, make_job, make_kind, make_tenant
from factories.waits import send, start_parent, wait


def events(conn: Connection, job_id: int, **options: Any) -> list[str]:
    return [row["event"] for row in call(conn, "job_timeline", job_id=job_id, **options)]


def test_job_timeline_lists_each_event_once(conn: Connection) -> None:
    job_id = enqueue(conn)
    claimed = claim_one(conn)
    for name in ("charge", "progress"):
        call(conn, "save_step", job_id=job_id, lease_no=claimed["lease_no"], name=name, value={"done": 1})
    fail(conn, claimed, "boom", retryable=False)
    assert events(conn, job_id) == ["enqueued", "started", "step", "failed", "dead"]
    call(conn, "replay_job", job_id=job_id, reason="fixed")
    finish(conn, claim_one(conn))
    assert [(row["event"], row["detail"]) for row in call(conn, "job_timeline", job_id=job_id)] == [
        ("enqueued", None),
        ("step", "charge"),
        ("failed", "boom"),
        ("dead", None),
        ("replayed", "fixed"),
        ("started", None),
        ("done", None),
    ]


def test_job_timeline_needs_no_audit_rows(conn: Connection) -> None:
    make_kind(conn, "reindex", audit_level="exceptions")
    assert events(conn, make_job(conn, "done")["id"]) == ["enqueued", "started", "done"]


def test_job_timeline_names_the_sender_of_a_signal_after_a_gap_in_the_audit_log(conn: Connection) -> None:
    parent = start_parent(conn)
    wait(conn, parent, {"signal": "approval"})
    conn.execute("select nextval(pg_get_serial_sequence('mdm.aa_audit_log', 'id')) from generate_series(1, 5000)")
    send(conn, "approval")
    timeline = call(conn, "job_timeline", job_id=parent["id"])
    assert [row["actor"] for row in timeline if row["event"] == "signal"] == [conn.info.user]


def test_job_timeline_names_the_sender_of_a_signal_in_a_platforms_own_log(conn: Connection) -> None:
    parent = start_parent(conn)
    wait(conn, parent, {"signal": "approval"})
    send(conn, "approval")
    with conn.transaction(force_rollback=True):
        conn.execute("comment on table mdm.aa_audit_log is null; alter table mdm.aa_audit_log drop column id cascade")
        timeline = call(conn, "job_timeline", job_id=parent["id"])
    assert [row["actor"] for row in timeline if row["event"] == "signal"] == [conn.info.user]


@pytest.mark.slow
def test_job_timeline_says_when_it_skipped_audit_rows(fresh_dsn: str, connect: Callable[..., Connection]) -> None:
    conn = connect(dsn=fresh_dsn)
    job_id = make_job(conn, "failed")["id"]
    conn.execute("update mdm.aa_job set created_at = created_at - interval '1 hour'")
    conn.execute(
        "insert into mdm.aa_audit_log (action, object_type) select 'job_done', 'job' from generate_series(0, 100000)"
    )
    call(conn, "replay_job", job_id=job_id)
    assert events(conn, job_id)[-1] == "partial"
    assert events(conn, job_id, full_audit=True) == ["enqueued", "stopped", "replayed"]


def test_job_batch_is_found_from_its_callback_and_its_jobs(conn: Connection) -> None:
    callback = enqueue_batch(conn, 4)
    enqueue_batch(conn, 1)
    finish(conn, claim_one(conn))
    fail(conn, claim_one(conn), retryable=False)
    counts = {"jobs": 4, "pending": 2, "running": 0, "done": 1, "dlq": 1, "failed": 0, "estimated": False}
    for job_id in (callback, callback + 4):
        assert call(conn, "job_batch", job_id=job_id) == [{"callback_id": callback, **counts}]
    assert call(conn, "job_batch", job_id=enqueue(conn)) == []

    for _ in range(2):
        finish(conn, claim_one(conn))
    assert call(conn, "close_batches") == [{"close_batches": 1}]
    assert [(row["done"], row["dlq"]) for row in call(conn, "job_batch", job_id=callback + 2)] == [(3, 1)]


def test_job_details_are_hidden_from_other_tenants(conn: Connection, connect: Callable[..., Connection]) -> None:
    callback = enqueue_batch(conn, 1)
    bind(conn, "test_mdm_monitor", make_tenant(conn))
    monitor = connect(role="mdm_monitor")
    assert call(monitor, "job_batch", job_id=callback) == events(monitor, callback) == []
