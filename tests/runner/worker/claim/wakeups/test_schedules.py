"""Runners enqueue scheduled jobs when they are due, and start the callbacks of batches."""

from collections.abc import Callable
from datetime import timedelta

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import Connection, call, enqueue, job, make_kind, status, statuses, value
from factories.schedules import YEARLY
from jobrunner.errors import PermanentError
from jobrunner.model.job import Context, Job
from jobrunner.worker.claim.wakeups import claim_timer, schedule_timer
from runnerkit import drain, eventually, said, serving
from watched import last_look

KIND = "tried"


def schedule(conn: Connection, late: str) -> None:
    """A schedule whose next time was so long ago."""
    make_kind(conn, KIND)
    call(conn, "set_schedule", name="yearly", cron=YEARLY, job_kind=KIND)
    conn.execute(
        "update mdm.aa_job_schedule set next_at = now() - %s::interval, due_at = now() - %s::interval", [late] * 2
    )


def test_job_starts_at_its_time_and_once(conn: Connection, dsn: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Beside it runs a second runner, and neither hears notifications or polls."""
    monkeypatch.setattr(schedule_timer, "POLL_SECONDS", 3600)
    monkeypatch.setattr(claim_timer, "FIRST_POLL_SECONDS", 3600)
    schedule(conn, "-1 second")
    late: list[timedelta] = []

    def handler(job: Job, ctx: Context) -> None:
        late.append(job.claimed_at - job.available_at)

    with serving(dsn, {KIND: handler}, listen=None), serving(dsn, {KIND: handler}, listen=None):
        eventually(lambda: value(conn, "select count(*) from mdm.aa_job_runner") == 2)
        eventually(lambda: statuses(conn) == {"done": 1})
    assert len(late) == 1
    assert timedelta(0) <= late[0]


def test_runner_without_notifications_finds_a_new_schedule(
    conn: Connection, dsn: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schedule_timer, "MAX_SECONDS", 3600)
    with serving(dsn, {KIND: lambda job, ctx: None}, listen=None):
        eventually(lambda: last_look(conn))
        schedule(conn, "0")
        eventually(lambda: statuses(conn) == {"done": 1})


def test_runner_that_drains_runs_what_is_due(conn: Connection, dsn: str) -> None:
    schedule(conn, "5 minutes")
    assert drain(dsn, {KIND: lambda job, ctx: None}).done == 1


def test_a_fault_of_the_schedules_holds_up_no_claim(
    fresh_dsn: str, connect: Callable[..., Connection], lines: pytest.LogCaptureFixture
) -> None:
    conn = connect(dsn=fresh_dsn)
    make_kind(conn, KIND)
    conn.execute("drop function mdm.run_schedules")
    enqueue(conn, KIND)
    assert drain(fresh_dsn, {KIND: lambda job, ctx: None}).done == 1
    assert {line["sqlstate"] for line in said(lines, "schedules_refused")} == {"42883"}


@pytest.mark.slow
def test_schedules_that_keep_timing_out_hold_up_no_claim(fresh_dsn: str, connect: Callable[..., Connection]) -> None:
    conn = connect(dsn=fresh_dsn)
    schedule(conn, "5 minutes")
    conn.execute(
        """create function cancel() returns trigger language plpgsql as 'begin raise query_canceled; end';
           create trigger cancel before update on mdm.aa_job_schedule execute function cancel()"""
    )
    job_id = enqueue(conn, KIND)
    with serving(fresh_dsn, {KIND: lambda job, ctx: None}):
        eventually(lambda: status(conn, job_id) == "done")


def enqueue_batch(conn: Connection) -> int:
    """Three jobs, one of which dies, and the closing one, whose id is returned."""
    jobs = Jsonb([{"job_kind": KIND, "payload": {"n": n}} for n in range(3)])
    return int(call(conn, "enqueue_batch", jobs=jobs, then=Jsonb({"job_kind": KIND}))[0]["enqueue_batch"])


def batch_handler(job: Job, ctx: Context) -> None:
    if job.payload.get("n") == 1:
        raise PermanentError("one of them dies")


def test_runner_that_drains_runs_the_callback_of_a_batch(conn: Connection, dsn: str) -> None:
    make_kind(conn, KIND)
    closing = enqueue_batch(conn)
    assert drain(dsn, {KIND: batch_handler}).ran == 4
    assert job(conn, closing)["payload"] == {"batch": {"done": 2, "dlq": 1, "failed": 0, "deleted": 0}}


def test_callback_starts_a_second_after_the_last_end(
    conn: Connection, dsn: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schedule_timer, "MAX_SECONDS", 3600)
    make_kind(conn, KIND)
    with serving(dsn, {KIND: batch_handler}):
        closing = enqueue_batch(conn)
        eventually(lambda: status(conn, closing) == "done")
    last = value(conn, "select max(completed_at) from mdm.aa_job where id <> %s", closing)
    assert timedelta(0) < job(conn, closing)["claimed_at"] - last


@pytest.mark.slow
def test_runner_of_another_kind_piles_up_no_runs(conn, dsn):
    make_kind(conn, KIND)
    make_kind(conn, "other")
    call(conn, "set_schedule", name="often", cron="1s", job_kind=KIND)
    with serving(dsn, {"other": lambda job, ctx: None}):
        eventually(lambda: value(conn, "select next_at > last_at + interval '1 second' from mdm.aa_job_schedule"))
        assert statuses(conn) == {"pending": 1}
    assert drain(dsn, {KIND: lambda job, ctx: None}).done >= 2
