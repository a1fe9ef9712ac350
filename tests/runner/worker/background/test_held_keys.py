"""A job keeps its lock key and limits until its handler has really stopped, however it was cancelled."""

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import pytest

from factories.jobs import Connection, call, claim, enqueue, job, make_kind, status, value, violations
from handlers.held import Held
from jobrunner.deploy.embedded import running
from jobrunner.errors import StuckError, UnfinishedError
from jobrunner.model.job import Context, Job
from jobrunner.worker import runner
from jobrunner.worker.background import announcer
from jobrunner.worker.leases import Leases
from jobrunner.worker.run import watchdog
from runnerkit import Mode, drain, eventually, said, serving

pytestmark = pytest.mark.usefixtures("kind")

KIND = "held"


@pytest.fixture(autouse=True)
def short_cleanup_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watchdog, "STUCK_SECONDS", 0.05)


@pytest.mark.parametrize("cause", ["timeout", "cancel"])
@pytest.mark.parametrize(("limit", "is_async"), [("lock_key", False), ("lock_key", True), ("max_running", False)])
def test_next_job_waits_until_the_cancelled_handler_has_stopped(
    conn: Connection,
    dsn: str,
    lines: pytest.LogCaptureFixture,
    cause: str,
    limit: str,
    is_async: bool,
    time_out_only: Callable[..., None],
) -> None:
    make_kind(conn, KIND, handler_timeout="0.3 seconds" if cause == "timeout" else None)
    make_kind(conn, KIND, max_running=1 if limit == "max_running" else None)
    first, second = (enqueue(conn, KIND, lock_key="k" if limit == "lock_key" else None) for _ in range(2))
    held = Held()
    time_out_only(lambda job_id: job_id == first and held.contexts)

    async def in_thread(job: Job, ctx: Context) -> None:
        await asyncio.to_thread(held, job, ctx)

    handler: Any = in_thread if is_async else held
    with serving(dsn, {KIND: handler}, concurrency=2, grace_seconds=600, mode=Mode.DRAIN) as served:
        held.entered()
        if cause == "cancel":
            call(conn, "stop_job", job_id=first)
        eventually(lambda: said(lines, "worker_replaced"))
        assert (claim(conn, KIND), len(held.contexts)) == ([], 1)
        assert violations(conn) == {}
        held.out.set()
        served.end()
    assert (status(conn, first), status(conn, second)) == ("pending" if cause == "timeout" else "failed", "done")


@pytest.mark.parametrize(
    ("cause", "error", "state", "attempts"),
    [
        ("timeout", StuckError, "pending", 1),
        ("cancel", StuckError, "failed", 1),
        ("shutdown", UnfinishedError, "pending", 0),
    ],
)
@pytest.mark.usefixtures("long_shutdown_timeouts")
def test_key_of_a_handler_that_never_stops_is_held_until_the_runner_is_gone(
    conn: Connection,
    dsn: str,
    cause: str,
    error: type[Exception],
    state: str,
    attempts: int,
    monkeypatch: pytest.MonkeyPatch,
    time_out_only: Callable[..., None],
) -> None:
    monkeypatch.setattr(runner, "HURRY_SECONDS", 20)  # the runner has to sign off before the next one starts
    make_kind(conn, KIND, handler_timeout="0.1 seconds" if cause == "timeout" else None)
    first, second = (enqueue(conn, KIND, lock_key="k") for _ in range(2))
    held = Held()
    time_out_only(lambda job_id: held.contexts)
    with serving(dsn, {KIND: held}, grace_seconds=0.1) as served:
        held.entered()
        if cause == "cancel":
            call(conn, "stop_job", job_id=first)
        elif cause == "shutdown":
            served.signal()
        served.end()
    assert isinstance(served.error, error)
    assert (status(conn, first), job(conn, first)["attempts"]) == (state, attempts)
    # The runner has signed off, and stays registered for the second that its process gets to exit.
    assert conn.execute("update mdm.aa_job_runner set expires_at = 'infinity' where kinds = '{}'").rowcount == 1
    assert claim(conn, KIND) == [], "the process is only about to exit"
    held.out.set()
    conn.execute("update mdm.aa_job_runner set expires_at = now()")
    make_kind(conn, KIND, handler_timeout=None)
    drain(dsn, {KIND: held})
    assert status(conn, second) == "done"


def wait_for_announcements(conn, count):
    seen = set()
    eventually(lambda: seen.add(value(conn, "select max(seen_at) from mdm.aa_job_runner")) or len(seen) > count)


def test_job_cancelled_before_its_claim_is_answered_keeps_its_key(conn, dsn, monkeypatch):
    answered = threading.Event()
    add = Leases.add
    monkeypatch.setattr(Leases, "add", lambda self, leases: answered.wait(90) and add(self, leases))
    monkeypatch.setattr(announcer, "ANNOUNCE_SECONDS", 0)
    first, second = (enqueue(conn, KIND, lock_key="k") for _ in range(2))
    with serving(dsn, {KIND: lambda job, ctx: None}):
        eventually(lambda: status(conn, first) == "running")
        call(conn, "stop_job", job_id=first)
        wait_for_announcements(conn, 3)
        overtaking = claim(conn, KIND)
        answered.set()
        assert overtaking == []
        eventually(lambda: status(conn, second) == "done")


@pytest.mark.usefixtures("long_shutdown_timeouts")
def test_stuck_handler_keeps_its_key_after_an_embedded_runner_has_stopped(conn, dsn):
    job_id = enqueue(conn, KIND, lock_key="k")
    held = Held()

    async def application():
        async with running(dsn, {KIND: held}, grace=0):
            await asyncio.to_thread(held.entered)

    asyncio.run(application())
    eventually(lambda: value(conn, "select mdm.count_runners(%s)", KIND) == 0)
    ran_beside = drain(dsn, {KIND: lambda job, ctx: None}).done
    held.out.set()
    assert ran_beside == 0
    eventually(lambda: value(conn, "select count(*) from mdm.aa_job_runner") == 0)
    assert [row["id"] for row in claim(conn, KIND)] == [job_id]


def test_embedded_runner_ends_the_hold_of_a_job_that_it_could_not_release(conn, dsn, connect):
    enqueue(conn, KIND, lock_key="k")
    held = Held()
    locker = connect(autocommit=False)

    async def application():
        async with running(dsn, {KIND: held}, grace=0):
            await asyncio.to_thread(held.entered)
            locker.execute("select from mdm.aa_job for no key update")

    asyncio.run(application())
    held.out.set()
    eventually(lambda: value(conn, "select count(*) from mdm.aa_job_runner") == 0)
    assert value(conn, "select count(*) from mdm.aa_job_hold") == 0
