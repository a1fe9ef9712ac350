"""Async handlers: all run on one event loop of the process, and what they return is never taken for their work."""

import asyncio
import functools
import threading
from collections.abc import AsyncIterator, Callable, Generator
from contextlib import asynccontextmanager
from typing import Any

import asyncpg
import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.pool import NullPool

from factories.jobs import Connection, call, enqueue, enqueue_many, job, make_kind, make_tenant, name_of, status, value
from jobrunner.errors import PermanentError, RetryLater
from jobrunner.model.job import Context, Job
from jobrunner.worker.run import watchdog
from runnerkit import drain, eventually, said, serving
from watched import sessions

pytestmark = pytest.mark.usefixtures("kind")

KIND = "tried"
WRITE = "update mdm.aa_tenant set name = 'written'"


ran: list[str] = []


async def plain(job: Job, ctx: Context) -> None:
    await asyncio.sleep(0)
    ran.append("plain")


def traced(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def call(*args: Any) -> Any:
        return function(*args)

    return call


@traced
async def decorated(job: Job, ctx: Context) -> None:
    await asyncio.sleep(0)
    ran.append("decorated")


class Partner:
    """An object that is called."""

    async def __call__(self, job: Job, ctx: Context) -> None:
        await asyncio.sleep(0)
        ran.append("object")


class Later:
    """Something else that can be awaited."""

    def __await__(self) -> Generator[Any]:
        yield from asyncio.sleep(0).__await__()
        ran.append("awaitable")


@pytest.mark.parametrize(
    ("handler", "name"),
    [(plain, "plain"), (decorated, "decorated"), (Partner(), "object"), (lambda job, ctx: Later(), "awaitable")],
    ids=["plain", "decorated", "object", "awaitable"],
)
def test_async_handler_has_run_when_its_job_is_done(conn: Connection, dsn: str, handler: Any, name: str) -> None:
    ran.clear()
    job_id = enqueue(conn, KIND)
    assert drain(dsn, {KIND: handler}).done == 1
    assert (ran, status(conn, job_id)) == ([name], "done")


@pytest.mark.parametrize(
    ("error", "state", "text"),
    [
        (ValueError("broken"), "pending", "ValueError: broken"),
        (RetryLater(60, "busy"), "pending", "RetryLater: busy"),
        (PermanentError("never"), "dlq", "PermanentError: never"),
        (SystemExit(3), "pending", "SystemExit: 3"),
    ],
)
def test_async_handler_that_raises_has_failed(
    conn: Connection, dsn: str, lines: pytest.LogCaptureFixture, error: BaseException, state: str, text: str
) -> None:
    job_id, good = enqueue(conn, KIND, {"bad": True}), enqueue(conn, KIND)

    async def handler(job: Job, ctx: Context) -> None:
        await asyncio.sleep(0)
        if job.payload:
            raise error

    drain(dsn, {KIND: handler})
    assert status(conn, good) == "done", "the loop goes on"
    row = job(conn, job_id)
    assert (row["status"], row["last_error"]) == (state, text)
    [line] = said(lines, "job_dead" if state == "dlq" else "job_failed")
    assert line["where"].startswith(__file__)


def test_async_handlers_wait_together_on_one_loop(conn: Connection, dsn: str) -> None:
    """None can end before all 200 are under way; and none costs a connection."""
    enqueue_many(conn, KIND, 200)
    loops: set[Any] = set()
    all_there = asyncio.Event()
    inside = 0

    async def handler(job: Job, ctx: Context) -> None:
        nonlocal inside
        loops.add(asyncio.get_running_loop())
        inside += 1
        if inside == 200:
            all_there.set()
        await all_there.wait()

    with serving(dsn, {KIND: handler}, concurrency=200) as served:
        eventually(lambda: served.tally.done == 200)
        assert sessions(conn) < 10
    assert len(loops) == 1


@pytest.mark.parametrize("stopped", [True, False], ids=["stop", "time limit"])
def test_async_handler_is_cancelled_when_its_job_is_revoked(
    conn: Connection, dsn: str, stopped: bool, time_out_only: Callable[..., None]
) -> None:
    """It can clean up, once and undisturbed, and its worker takes the next job."""
    if not stopped:
        make_kind(conn, KIND, handler_timeout="0.3 seconds")
    cleaned: list[bool] = []

    entered = threading.Event()
    time_out_only(lambda job_id: entered.is_set() and not cleaned)

    async def handler(job: Job, ctx: Context) -> None:
        if not job.payload:
            return
        entered.set()
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            await asyncio.sleep(0.1)
            cleaned.append(ctx.cancelled)
            raise

    with serving(dsn, {KIND: handler}) as served:
        taken = enqueue(conn, KIND, {"hang": True})
        assert entered.wait(30)
        if stopped:
            call(conn, "stop_job", job_id=taken)
        eventually(lambda: cleaned)
        after = enqueue(conn, KIND)
        eventually(lambda: status(conn, after) == "done")
        eventually(lambda: served.tally.done == 1)
    assert cleaned == [True]
    assert status(conn, taken) == ("failed" if stopped else "pending")


@pytest.mark.usefixtures("long_shutdown_timeouts")
def test_async_handler_is_cancelled_when_the_grace_is_over(
    conn: Connection, dsn: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watchdog, "STUCK_SECONDS", 20)
    job_id = enqueue(conn, KIND)
    cleaned: list[int] = []
    entered = threading.Event()

    async def handler(job: Job, ctx: Context) -> None:
        entered.set()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.1)
            cleaned.append(job.id)

    with serving(dsn, {KIND: handler}, grace_seconds=0.1):
        assert entered.wait(30)
    row = job(conn, job_id)
    assert (row["status"], row["attempts"], cleaned) == ("pending", 0, [job_id])


def test_async_handler_that_blocks_the_loop_is_named(
    conn: Connection, dsn: str, lines: pytest.LogCaptureFixture
) -> None:
    enqueue(conn, KIND)

    async def handler(job: Job, ctx: Context) -> None:
        eventually(lambda: said(lines, "event_loop_blocked"))

    assert drain(dsn, {KIND: handler}).done == 1
    [line] = said(lines, "event_loop_blocked")
    assert "/tests/" in line["where"]


def test_async_handler_writes_in_the_transaction_of_its_job_by_a_thread(conn: Connection, dsn: str) -> None:
    tenant, job_id = make_tenant(conn), enqueue(conn, KIND)
    states: list[str] = []

    def write(ctx: Context, name: str) -> None:
        ctx.connection().execute("update mdm.aa_tenant set name = %s where id = %s", (name, tenant))

    async def handler(job: Job, ctx: Context) -> None:
        await asyncio.to_thread(write, ctx, "written")
        states.append(name_of(conn, tenant))

    assert drain(dsn, {KIND: handler}).done == 1
    assert (states, name_of(conn, tenant), status(conn, job_id)) == ([""], "written", "done")


@pytest.mark.parametrize("ask", [lambda ctx: ctx.connection(), lambda ctx: ctx.chunk().__enter__()])
def test_async_handler_that_would_block_the_others_is_told_what_to_do(
    conn: Connection, dsn: str, ask: Callable[[Context], Any]
) -> None:
    job_id = enqueue(conn, KIND)

    async def handler(job: Job, ctx: Context) -> None:
        ask(ctx)

    drain(dsn, {KIND: handler})
    assert "await asyncio.to_thread(function, ctx)" in job(conn, job_id)["last_error"]


@asynccontextmanager
async def by_sqlalchemy(dsn: str) -> AsyncIterator[Any]:
    async def connect() -> Any:
        return await psycopg.AsyncConnection.connect(dsn)

    engine = create_async_engine("postgresql+psycopg://", async_creator=connect, poolclass=NullPool)
    async with AsyncSession(engine) as session, session.begin():
        await session.execute(text(WRITE))
        yield session


@asynccontextmanager
async def by_psycopg(dsn: str) -> AsyncIterator[Any]:
    async with await psycopg.AsyncConnection.connect(dsn) as connection:
        await connection.execute(WRITE)
        yield connection


async def connect_asyncpg(dsn: str) -> Any:
    parts = conninfo_to_dict(dsn)
    return await asyncpg.connect(host=parts["host"], port=parts["port"], user=parts["user"], database=parts["dbname"])


@asynccontextmanager
async def by_asyncpg(dsn: str) -> AsyncIterator[Any]:
    connection = await connect_asyncpg(dsn)
    try:
        async with connection.transaction():
            await connection.execute(WRITE)
            yield connection
    finally:
        await connection.close()


@pytest.mark.parametrize("opened", [by_sqlalchemy, by_psycopg, by_asyncpg], ids=lambda opened: opened.__name__)
def test_async_handler_finishes_its_job_in_a_transaction_of_its_own(conn: Connection, dsn: str, opened: Any) -> None:
    tenant, job_id = make_tenant(conn), enqueue(conn, KIND)
    states: list[str] = []

    async def handler(job: Job, ctx: Context) -> None:
        async with opened(dsn) as session:
            await ctx.finish(session, {"sent": 1})
            states.append(status(conn, job.id))
        states.append(status(conn, job.id))

    tally = drain(dsn, {KIND: handler})
    assert (states, tally.done, tally.lost) == (["running", "done"], 1, 0)
    assert (name_of(conn, tenant), status(conn, job_id)) == ("written", "done")
    assert value(conn, "select result from mdm.get_job(%s)", job_id) == {"sent": 1}


@pytest.mark.parametrize("driver", ["asyncpg", "psycopg", "sqlalchemy"])
def test_finish_outside_a_transaction_is_refused(conn: Connection, dsn: str, driver: str) -> None:
    job_id = enqueue(conn, KIND)
    creator = functools.partial(connect_asyncpg, dsn)
    engine = create_async_engine(
        "postgresql+asyncpg://", async_creator=creator, poolclass=NullPool, isolation_level="AUTOCOMMIT"
    )
    connect: dict[str, Any] = {
        "asyncpg": creator,
        "psycopg": lambda: psycopg.AsyncConnection.connect(dsn, autocommit=True),
        "sqlalchemy": engine.connect,
    }

    async def handler(job: Job, ctx: Context) -> None:
        connection = await connect[driver]()
        try:
            await ctx.finish(connection, "too early")
        finally:
            await connection.close()

    drain(dsn, {KIND: handler})
    assert status(conn, job_id) == "pending"
    assert "needs an open transaction" in job(conn, job_id)["last_error"]
    assert value(conn, "select count(*) from mdm.aa_job_step where name = 'result'") == 0


def test_async_handler_gets_a_large_payload(conn: Connection, dsn: str) -> None:
    job_id = enqueue(conn, KIND, {"text": "x" * 200_000})

    async def handler(job: Job, ctx: Context) -> int:
        return len(job.payload["text"])

    drain(dsn, {KIND: handler})
    assert value(conn, "select result from mdm.get_job(%s)", job_id) == 200_000


def test_task_is_named_after_its_job(conn, dsn):
    names = []

    async def handler(job, ctx):
        names.append(asyncio.current_task().get_name())

    job_id = enqueue(conn, make_kind(conn, "named"))
    drain(dsn, {"named": handler})
    assert names == [f"named {job_id}"]
