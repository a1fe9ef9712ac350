"""handler_timeout: a handler that hangs has failed, its worker is replaced, and nothing waits for it."""

import threading
from collections.abc import Callable
from random import Random
from time import sleep

import pytest

from factories.jobs import Connection, call, enqueue, enqueue_many, job, make_kind, status, statuses, violations
from handlers.held import Held, InFront
from jobrunner.errors import Cancelled, StuckError
from jobrunner.model.job import Context, Job
from jobrunner.worker.run import watchdog
from runnerkit import eventually, serving
from watched import wants_notify

pytestmark = pytest.mark.usefixtures("kind")

KIND = "limited"


@pytest.fixture(autouse=True)
def short_cleanup_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watchdog, "STUCK_SECONDS", 0.4)


def test_hung_handler_times_out_and_its_worker_is_replaced(
    conn: Connection, dsn: str, time_out_only: Callable[..., None]
) -> None:
    make_kind(conn, KIND, handler_timeout="1 second")
    held = Held()
    hung = [enqueue(conn, KIND, {"hang": True}) for _ in range(2)]
    good = enqueue(conn, KIND)
    time_out_only(lambda job_id: job_id in hung and len(held.contexts) == 2)

    def handler(job: Job, ctx: Context) -> None:
        if job.payload:
            held(job, ctx)

    with serving(dsn, {KIND: handler}, concurrency=2) as served:
        held.entered(2)
        eventually(lambda: status(conn, good) == "done")
        eventually(lambda: {status(conn, job_id) for job_id in hung} == {"pending"})
        rows = [job(conn, job_id) for job_id in hung]
        assert [row["attempts"] for row in rows] == [1, 1]
        assert {row["last_error"] for row in rows} == {"HandlerTimeout: ran longer than 1 s"}
        assert [context.cancelled for context in held.contexts] == [True, True]
        with pytest.raises(Cancelled):
            held.contexts[0].connection()
        before = [job(conn, job_id) for job_id in hung]
        held.out.set()
        eventually(lambda: len(held.cancelled) == 2)
        after = enqueue(conn, KIND)
        eventually(lambda: status(conn, after) == "done")
        assert [job(conn, job_id) for job_id in hung] == before, "a handler whose time was up ended its job later"
        eventually(lambda: (served.tally.failed, served.tally.done) == (2, 2))


def test_time_limit_replaces_a_worker_by_one(conn: Connection, dsn: str, time_out_only: Callable[..., None]) -> None:
    """Beside those that hang there are never more handlers at work than --concurrency says."""
    make_kind(conn, KIND, handler_timeout="0.3 seconds")
    held, lock = Held(), threading.Lock()
    at_work, most = 0, 0
    hung = [enqueue(conn, KIND, {"hang": True}) for _ in range(2)]
    time_out_only(lambda job_id: job_id in hung and len(held.contexts) == 2)

    def handler(job: Job, ctx: Context) -> None:
        nonlocal at_work, most
        if job.payload:
            return held(job, ctx)
        with lock:
            at_work += 1
            most = max(most, at_work)
        sleep(0.02)
        with lock:
            at_work -= 1

    with serving(dsn, {KIND: handler}, concurrency=2):
        held.entered(2)
        enqueue_many(conn, KIND, 60)
        eventually(lambda: statuses(conn) == {"pending": 2, "done": 60})
        held.out.set()
    assert most == 2


def test_time_limit_below_a_second_applies_to_queued_jobs(
    conn: Connection, dsn: str, time_out_only: Callable[..., None]
) -> None:
    make_kind(conn, KIND, handler_timeout="0.3 seconds")
    held = Held()
    enqueue_many(conn, KIND, 1000)
    handler = InFront(conn, held)
    time_out_only(lambda job_id: job_id == handler.job_id)
    with serving(dsn, {KIND: handler}):
        held.entered()
        eventually(lambda: statuses(conn) == {"pending": 1, "done": 999})
        held.out.set()


@pytest.mark.usefixtures("frequent_heartbeats")
def test_time_limit_holds_for_a_handler_whose_lease_is_lost(fresh_dsn: str, connect: Callable[..., Connection]) -> None:
    """A job that hangs is stopped by hand, and its handler does not look at ctx.cancelled."""
    db = connect(dsn=fresh_dsn)
    make_kind(db, KIND, handler_timeout="2 seconds")
    held, hung = Held(), enqueue(db, KIND, {"hang": True})

    def handler(job: Job, ctx: Context) -> None:
        if job.payload:
            held(job, ctx)

    with serving(fresh_dsn, {KIND: handler}) as served:
        held.entered()
        call(db, "stop_job", job_id=hung)
        good = enqueue(db, KIND)
        eventually(lambda: status(db, good) == "done")
        assert served.tally.lost == 1
        held.out.set()
    assert status(db, hung) == "failed"


def test_runner_whose_only_handler_hangs_is_notified_again(
    conn: Connection, dsn: str, time_out_only: Callable[..., None]
) -> None:
    """While it has as many jobs as it can take it asks for no notification; another worker can take one."""
    make_kind(conn, KIND, handler_timeout="2 seconds")
    held, job_id = Held(), enqueue(conn, KIND)
    seen_busy = threading.Event()
    time_out_only(lambda job_id: seen_busy.is_set())
    with serving(dsn, {KIND: held}):
        eventually(lambda: wants_notify(conn) is False)
        assert status(conn, job_id) == "running"
        seen_busy.set()
        eventually(lambda: wants_notify(conn))
        eventually(lambda: status(conn, job_id) == "pending")
        held.out.set()


def test_handler_that_returns_when_its_time_is_up_ends_once(conn: Connection, dsn: str) -> None:
    """Some return in time, some too late, some just then."""
    make_kind(conn, KIND, handler_timeout="0.3 seconds")
    enqueue_many(conn, KIND, 40)
    random, lock = Random(7), threading.Lock()

    def handler(job: Job, ctx: Context) -> None:
        with lock:
            seconds = random.uniform(0.2, 0.55)
        sleep(seconds)

    with serving(dsn, {KIND: handler}, concurrency=8) as served:
        eventually(lambda: statuses(conn).keys() == {"pending", "done"} and served.tally.ran == 40)
        found = statuses(conn)
        assert (served.tally.done, served.tally.failed) == (found["done"], found["pending"])
        assert served.tally.lost == 0
    assert served.error is None
    assert violations(conn) == {}


def test_more_stuck_handlers_than_workers_end_the_process(
    conn: Connection, dsn: str, time_out_only: Callable[..., None]
) -> None:
    make_kind(conn, KIND, handler_timeout="0.3 seconds")
    held = Held()
    jobs = [enqueue(conn, KIND) for _ in range(2)]
    time_out_only(lambda job_id: job_id in jobs[: len(held.contexts)])
    with serving(dsn, {KIND: held}) as served:
        eventually(lambda: served.error is not None)
        held.out.set()
    assert isinstance(served.error, StuckError)
    assert served.error.exit_code == 70
