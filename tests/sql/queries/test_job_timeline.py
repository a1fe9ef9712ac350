"""job_timeline and job_batch: what happened to one job."""

from collections.abc import Callable
from datetime import timedelta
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


def in_order(conn: Connection, job_id: int) -> list[str]:
    """Return the events, whose times must ascend."""
    times = [row["at"] for row in call(conn, "job_timeline", job_id=job_id)]
    assert times == sorted(times)
    return events(conn, job_id)


def test_signal_is_not_dated_before_its_job(conn: Connection) -> None:
    send(conn, "approval")
    parent = start_parent(conn)
    wait(conn, parent, {"signal": "approval"})
    assert in_order(conn, parent["id"]) == ["enqueued", "signal"]


@pytest.mark.parametrize("before", [[], ["failed"], ["failed", "dead", "replayed"]], ids=str)
def test_start_follows_what_made_the_job_due(conn: Connection, before: list[str]) -> None:
    """A claim reads the clock before it searches, so it can find a job that became due in a later commit."""
    job_id = enqueue(conn)
    if before:
        fail(conn, claim_one(conn), retryable="dead" not in before, retry_after=timedelta(0))
    if "replayed" in before:
        call(conn, "replay_job", job_id=job_id)
    latest = call(conn, "job_timeline", job_id=job_id)[-1]["at"]
    claimed = claim_one(conn)
    conn.execute("update mdm.aa_job set claimed_at = %s", (latest - timedelta(microseconds=1),))
    assert in_order(conn, job_id) == ["enqueued", *before, "started"]
    fail(conn, claimed, retryable=False)
    assert in_order(conn, job_id) == ["enqueued", *before, "started", "failed", "dead"]


def test_step_that_was_being_saved_precedes_the_cancellation(conn: Connection) -> None:
    job_id = enqueue(conn)
    call(conn, "save_step", job_id=job_id, lease_no=claim_one(conn)["lease_no"], name="charge", value={})
    call(conn, "stop_job", job_id=job_id)
    conn.execute("update mdm.aa_job_step set saved_at = clock_timestamp()")
    assert in_order(conn, job_id) == ["enqueued", "started", "step", "stopped"]


@pytest.mark.parametrize("has_one_time", [False, True])
def test_events_of_one_transaction_or_one_instant_are_in_order(conn: Connection, has_one_time: bool) -> None:
    with conn.transaction():
        job_id = enqueue(conn)
        for _ in range(2):
            fail(conn, claim_one(conn), retry_after=timedelta(0))
        claimed = claim_one(conn)
        call(conn, "save_step", job_id=job_id, lease_no=claimed["lease_no"], name="charge", value={})
        fail(conn, claimed, retryable=False)
    if has_one_time:
        conn.execute(
            "delete from mdm.aa_audit_log;"
            " update mdm.aa_job set claimed_at = created_at, completed_at = created_at;"
            " update mdm.aa_job_step set saved_at = (select created_at from mdm.aa_job)"
        )
    assert in_order(conn, job_id) == ["enqueued", "failed", "failed", "started", "step", "failed", "dead"]
    assert [row["attempt"] for row in call(conn, "job_timeline", job_id=job_id) if row["attempt"]] == [1, 2, 3, 3]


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
