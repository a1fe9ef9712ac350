"""A handler does not run again, or beside itself, when the runner can avoid it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from held import Held
from jobrunner.job import Context, Job
from jobrunner.worker import context, watchdog
from jobs import Connection, call, enqueue, job, make_kind, status, value
from runnerkit import eventually, said, serving

pytestmark = pytest.mark.any_version

KIND = "once"
REFUSE = """
    create table public.written (attempt int);
    create sequence public.refusals;
    create function public.refuse() returns trigger language plpgsql security definer
      as $$ begin perform nextval('public.refusals'); raise 'the audit is full'; end $$;
    create trigger refuse before insert on mdm.aa_audit_log for each row
      when (new.action = 'job_done') execute function public.refuse()
"""


@pytest.mark.parametrize(
    ("then", "result", "end", "in_chunk"),
    [
        ("accepted", None, "done", False),
        ("accepted", 7, "done", False),
        ("time is up", 7, "pending", False),
        ("shutdown", None, "pending", False),
        ("cancelled", 7, "failed", False),  # a cancellation would wait for an open chunk
        ("accepted", None, "done", True),
        ("accepted", 7, "done", True),
        ("time is up", 7, "pending", True),
        ("shutdown", None, "pending", True),
    ],
)
def test_refused_completion_is_retried_in_the_transaction_of_the_handler(
    fresh_dsn: str,
    connect: Callable[..., Connection],
    monkeypatch: pytest.MonkeyPatch,
    then: str,
    result: int | None,
    end: str,
    in_chunk: bool,
) -> None:
    monkeypatch.setattr(context, "RETRY_SECONDS", 0.02)
    monkeypatch.setattr(context, "REFUSED_SECONDS", 3600)
    db = connect(dsn=fresh_dsn)
    make_kind(db, KIND, base_delay="1 hour")
    job_id = enqueue(db, KIND)
    db.execute(REFUSE)

    def handler(job: Job, ctx: Context) -> int | None:
        ctx.connection().execute("insert into public.written values (%s)", (job.attempts,))
        return result

    def chunked(job: Job, ctx: Context) -> None:
        with ctx.chunk() as chunk:
            chunk.connection.execute("insert into public.written values (%s)", (job.attempts,))
            chunk.finish(result)

    with serving(fresh_dsn, {KIND: chunked if in_chunk else handler}) as served:
        eventually(lambda: value(db, "select last_value from public.refusals") > 2)
        if then == "accepted":
            db.execute("drop trigger refuse on mdm.aa_audit_log")
        elif then == "time is up":
            monkeypatch.setattr(context, "REFUSED_SECONDS", 0)
        elif then == "shutdown":
            served.signal()
        else:
            call(db, "stop_job", job_id=job_id)
        eventually(lambda: served.tally.ran)
    assert status(db, job_id) == end
    written = value(db, "select array_agg(attempt) from public.written")
    stored = value(db, "select (select value from mdm.aa_job_step where name = 'result')")
    assert (written, stored) == (([1], result) if end == "done" else (None, None))
    if end == "pending":
        assert "the audit is full" in job(db, job_id)["last_error"]


@pytest.mark.parametrize("cause", ["timeout", "shutdown"])
def test_job_is_not_retried_while_its_handler_cleans_up(
    conn: Connection, dsn: str, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    monkeypatch.setattr(watchdog, "STUCK_SECONDS", 3600)
    make_kind(conn, KIND, base_delay="1 hour", handler_timeout="0.5 seconds" if cause == "timeout" else None)
    slow = enqueue(conn, KIND)
    quick = enqueue(conn, KIND)
    held = Held()

    async def handler(job: Job, ctx: Context) -> None:
        await (asyncio.to_thread(held, job, ctx) if job.id == slow else asyncio.Event().wait())

    with serving(dsn, {KIND: handler}, concurrency=2, grace_seconds=0) as served:
        held.entered()
        if cause == "shutdown":
            served.signal()
        eventually(lambda: status(conn, quick) == "pending" and held.contexts[0].cancelled)
        during_cleanup = status(conn, slow)
        held.out.set()
        eventually(lambda: status(conn, slow) == "pending")
    assert during_cleanup == "running"


def test_job_that_is_cancelled_behind_a_blocked_event_loop_never_starts(
    conn: Connection, dsn: str, lines: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watchdog, "STUCK_SECONDS", 3600)
    make_kind(conn, KIND)
    held = Held()

    async def blocks(job: Job, ctx: Context) -> None:
        held(job, ctx)

    enqueue(conn, KIND)
    with serving(dsn, {KIND: blocks}, concurrency=2):
        held.entered()
        behind = enqueue(conn, KIND)
        eventually(lambda: status(conn, behind) == "running")
        call(conn, "stop_job", job_id=behind)
        eventually(lambda: said(lines, "lease_lost"))
        held.out.set()
    assert len(held.contexts) == 1
