"""One job never harms another through context variables, the event loop, its threads or memory."""

import asyncio
import gc
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any

import pytest

from factories.jobs import Connection, enqueue, enqueue_many, job, make_kind, status, statuses
from jobrunner.model.job import Context, Job
from jobrunner.worker.loop import job_threads
from jobrunner.worker.run.watchdog import Watchdog
from runnerkit import drain, eventually, said, serving
from watched import sessions

pytestmark = pytest.mark.usefixtures("kind")

KIND = "tried"
language: ContextVar[str] = ContextVar("language", default="en")


def in_style(style: str, function: Any) -> Any:
    """Make a handler that calls a plain function in one of the ways that user code can run."""

    async def directly(job: Job, ctx: Context) -> None:
        function()

    async def in_thread(job: Job, ctx: Context) -> None:
        await asyncio.to_thread(function)

    async def in_group(job: Job, ctx: Context) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(directly(job, ctx))

    return {
        "plain": lambda job, ctx: function(),
        "async": directly,
        "wrapped": lambda job, ctx: directly(job, ctx),
        "thread": in_thread,
        "group": in_group,
    }[style]


@pytest.mark.parametrize("style", ["plain", "async", "wrapped"])
def test_context_variables_do_not_reach_the_next_job(conn: Connection, dsn: str, style: str) -> None:
    seen = []

    def work() -> None:
        seen.append(language.get())
        language.set("de")

    enqueue_many(conn, KIND, 3)
    drain(dsn, {KIND: in_style(style, work)})
    assert seen == ["en"] * 3


@pytest.fixture
def no_cycle_collector() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("no_cycle_collector")
@pytest.mark.parametrize("style", ["plain", "async", "wrapped", "thread", "group"])
def test_failure_is_logged_with_its_exception_but_frees_its_locals(
    conn: Connection, dsn: str, lines: pytest.LogCaptureFixture, style: str
) -> None:
    alive: weakref.WeakSet[threading.Event] = weakref.WeakSet()

    def cause() -> None:
        large = threading.Event()
        alive.add(large)
        raise KeyError("cause")

    def work() -> None:
        try:
            cause()
        except KeyError as error:
            raise ValueError("broken") from error

    enqueue(conn, KIND)
    assert drain(dsn, {KIND: in_style(style, work)}).failed == 1
    [record] = [record for record in lines.records if record.getMessage() == "job_failed"]
    assert record.exc_info is not None
    assert record.exc_info[0] is (ExceptionGroup if style == "group" else ValueError)
    assert not alive


def test_failure_leaves_the_background_task_alive_that_passed_on_the_error(conn: Connection, dsn: str) -> None:
    """The reader task of a shared client appears in the traceback of every error that it hands to a caller."""
    requests: asyncio.Queue[asyncio.Future[None]] = asyncio.Queue()
    readers = []

    async def read() -> None:
        for _ in range(2):
            answer = await requests.get()
            try:
                raise OSError("refused")
            except OSError as error:
                answer.set_exception(error)

    async def handler(job: Job, ctx: Context) -> None:
        if not readers:
            readers.append(asyncio.create_task(read()))
        answer: asyncio.Future[None] = asyncio.Future()
        requests.put_nowait(answer)
        await asyncio.wait_for(answer, 30)

    ids = [enqueue(conn, KIND) for _ in range(2)]
    drain(dsn, {KIND: handler})
    assert [job(conn, each)["last_error"] for each in ids] == ["OSError: refused"] * 2


@pytest.mark.parametrize("harm", ["subtask", "callback", "stop"])
def test_job_cannot_end_the_event_loop(conn: Connection, dsn: str, harm: str) -> None:
    harmed = asyncio.Event()

    async def exits() -> None:
        sys.exit(3)

    async def handler(job: Job, ctx: Context) -> None:
        loop = asyncio.get_running_loop()
        if not job.payload:
            await harmed.wait()
            return
        loop.call_later(0.01, harmed.set)
        if harm == "subtask":
            await asyncio.gather(exits())
        loop.call_soon(loop.stop if harm == "stop" else sys.exit)

    good, bad = enqueue(conn, KIND), enqueue(conn, KIND, {"bad": True})
    drain(dsn, {KIND: handler}, concurrency=2)
    assert (status(conn, good), job(conn, good)["attempts"]) == ("done", 1)
    assert job(conn, bad)["last_error"] == ("SystemExit: 3" if harm == "subtask" else None)


def test_abandoned_threads_count_as_stuck_and_starve_no_other_job(
    conn: Connection,
    dsn: str,
    lines: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    time_out_only: Callable[..., None],
) -> None:
    monkeypatch.setattr(job_threads, "THREADS_PER_JOB", 2)
    make_kind(conn, "hangs", handler_timeout="0.1 seconds", base_delay="1 hour")
    out = threading.Event()
    calls = []
    time_out_only(lambda job_id: len(calls) >= 4)

    def hang() -> None:
        calls.append(1)
        out.wait(60)

    async def hangs(job: Job, ctx: Context) -> None:
        await asyncio.gather(*(asyncio.to_thread(hang) for _ in range(5)))

    async def good(job: Job, ctx: Context) -> None:
        assert await asyncio.gather(*(asyncio.to_thread(abs, -n) for n in range(5))) == [0, 1, 2, 3, 4]

    enqueue_many(conn, "hangs", 2)
    with serving(dsn, {"hangs": hangs, KIND: good}, concurrency=2):
        eventually(lambda: len(said(lines, "worker_replaced")) == 2)
        job_id = enqueue(conn, KIND)
        eventually(lambda: status(conn, job_id) == "done")
        out.set()
    assert len(calls) == 4, "two for each job; the calls that were waiting are cancelled"


@pytest.mark.parametrize("style", ["async", "wrapped", "group"])
def test_only_the_job_that_blocks_the_event_loop_pays_for_timeouts(conn, dsn, lines, style, time_out_only):
    for kind in (KIND, "blocks"):
        make_kind(conn, kind, handler_timeout="0.2 seconds", max_attempts=1)
    started, blocking, unblock = threading.Event(), threading.Event(), threading.Event()
    time_out_only(lambda job_id: said(lines, "event_loop_blocked") and not unblock.is_set())

    def block():
        blocking.set()
        unblock.wait(60)

    async def waits(job, ctx):
        started.set()
        while not unblock.is_set():
            await asyncio.sleep(0.01)

    running = enqueue(conn, KIND)
    with serving(dsn, {KIND: waits, "blocks": in_style(style, block)}, concurrency=200):
        assert started.wait(60)
        guilty = enqueue(conn, "blocks")
        assert blocking.wait(60)
        innocent = [running, enqueue(conn, KIND)]
        eventually(lambda: status(conn, guilty) == "dlq")
        eventually(lambda: all(job(conn, each)["releases"] or status(conn, each) == "dlq" for each in innocent))
        unblock.set()
        eventually(lambda: statuses(conn).keys() <= {"done", "dlq"})
    assert job(conn, guilty)["last_error"].startswith("HandlerTimeout")
    assert [(status(conn, each), job(conn, each)["attempts"]) for each in innocent] == [("done", 1)] * 2


def test_job_that_lost_most_of_its_time_to_a_blocked_event_loop_is_released_once(conn, dsn, lines, monkeypatch):
    make_kind(conn, KIND, handler_timeout="1.5 seconds", max_attempts=1)
    make_kind(conn, "blocks")
    started = threading.Event()
    elapsed_seconds = 1.0
    check = Watchdog._check_timeout
    monkeypatch.setattr(
        Watchdog, "_check_timeout", lambda self, lease, _: check(self, lease, lease.started_at + elapsed_seconds)
    )

    async def hangs(job, ctx):
        started.set()
        await asyncio.Event().wait()

    async def blocks(job, ctx):
        eventually(lambda: said(lines, "event_loop_blocked"))

    job_id = enqueue(conn, KIND)
    with serving(dsn, {KIND: hangs, "blocks": blocks}, concurrency=2):
        assert started.wait(60)
        blocker = enqueue(conn, "blocks")
        eventually(lambda: status(conn, blocker) == "done")
        elapsed_seconds = 2.0
        eventually(lambda: status(conn, job_id) == "dlq")
    assert (job(conn, job_id)["releases"], job(conn, job_id)["attempts"]) == (1, 1)


def test_waiting_async_jobs_hold_no_thread_and_no_connection(conn: Connection, dsn: str) -> None:
    enqueue_many(conn, KIND, 300)
    together = asyncio.Barrier(300)
    before = threading.active_count()

    async def handler(job: Job, ctx: Context) -> None:
        await ctx.step("first", lambda: 1)
        if await together.wait() == 0:
            assert threading.active_count() - before < 15
            assert sessions(conn) < 10

    assert drain(dsn, {KIND: handler}, concurrency=300).done == 300


def test_plain_and_async_jobs_share_the_concurrency(conn: Connection, dsn: str) -> None:
    make_kind(conn, "plain")
    together = threading.Barrier(3)
    running: set[int] = set()
    counts = []

    def plain(job: Job, ctx: Context) -> None:
        running.add(job.id)
        together.wait(30)
        counts.append(len(running))
        running.remove(job.id)

    async def awaits(job: Job, ctx: Context) -> None:
        await asyncio.to_thread(plain, job, ctx)

    for number in range(90):
        enqueue(conn, KIND if number % 2 else "plain")
    drain(dsn, {KIND: awaits, "plain": plain}, concurrency=3)
    assert (statuses(conn), max(counts)) == ({"done": 90}, 3)


def test_job_waits_while_no_thread_can_be_started(conn: Connection, dsn: str, monkeypatch: pytest.MonkeyPatch) -> None:
    start = threading.Thread.start
    refusals = [RuntimeError("can't start new thread")] * 2

    def start_or_refuse(thread: threading.Thread) -> None:
        if thread.name.startswith("worker-") and refusals:
            raise refusals.pop()
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_or_refuse)
    enqueue(conn, KIND)
    assert (drain(dsn, {KIND: lambda job, ctx: None}).done, refusals) == (1, [])
