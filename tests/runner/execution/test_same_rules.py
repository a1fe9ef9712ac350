"""A handler meets the same rules in a runner, in `run_due` and in `call`."""

import asyncio
import inspect
import sys

import psycopg
import pytest

from factories.jobs import enqueue, make_kind, value
from jobrunner.testing import FakeContext, call, run_due

pytestmark = pytest.mark.any_version

KIND = "ruled"


@pytest.fixture
def job_id(conn):
    make_kind(conn, KIND, base_delay="1 hour")
    return enqueue(conn, KIND)


def call_to_the_end(handler, ctx):
    result = call(handler, {}, ctx)
    return asyncio.run(result) if inspect.isawaitable(result) else result


@pytest.mark.parametrize(
    ("name", "error"),
    [
        ("progress", "keeps the progress"),
        ("result", "keeps the result"),
        ("traceback", "keeps the traceback"),
        ("attempt 1", "reserved"),
        ("", "0 bytes"),
        ("é" * 101, "202 bytes"),
        ("a\0", "NUL"),
        ("a\ud800", "surrogate"),
    ],
    ids=lambda text: ascii(text[:12]),
)
def test_invalid_step_name_is_refused_before_its_function_runs(run, name, error):
    calls = []
    found = run(lambda job, ctx: ctx.step(name, lambda: calls.append(name)))
    assert (found.status, calls) == ("dlq", [])
    assert error in found.last_error


def test_invalid_step_name_is_refused_in_an_async_handler(run):
    calls = []

    async def handler(job, ctx):
        await ctx.step("attempt 1", lambda: calls.append(1))

    assert (run(handler).status, calls) == ("dlq", [])


def test_step_names_at_the_limits_are_saved(run):
    names = ["é" * 100, "attempt", "Attempt 1", "results", 7]
    found = run(lambda job, ctx: [ctx.step(name, lambda: "saved") for name in names])
    assert found.result == ["saved"] * len(names)


def step_in_transaction(job, ctx):
    ctx.connection()
    ctx.step("late", lambda: 1)


def connection_in_chunk(job, ctx):
    with ctx.chunk():
        ctx.connection()


def chunk_in_transaction(job, ctx):
    ctx.connection()
    with ctx.chunk():
        pass


async def connection_on_event_loop(job, ctx):
    ctx.connection()


async def unawaited_step(job, ctx):
    ctx.step("forgotten", lambda: 1).close()


def generator(job, ctx):
    return (each for each in "ab")


def exits(job, ctx):
    sys.exit(3)


async def cancels_itself(job, ctx):
    raise asyncio.CancelledError("by the handler")


MISTAKES = [
    (step_in_transaction, "step() inside another transaction"),
    (connection_in_chunk, "connection() inside another transaction"),
    (chunk_in_transaction, "chunk() inside another transaction"),
    (connection_on_event_loop, "would block the event loop"),
    (unawaited_step, "never awaited"),
    (generator, "returned a generator"),
]


@pytest.mark.parametrize(("handler", "error"), [*MISTAKES, (exits, "SystemExit: 3"), (cancels_itself, "Cancelled")])
def test_mistake_fails_the_attempt(run, handler, error):
    found = run(handler)
    assert (found.status, found.attempts) == ("pending", 1)
    assert error in found.last_error


@pytest.mark.parametrize(
    ("handler", "error"), [*MISTAKES, (lambda job, ctx: ctx.step("result", lambda: 1), "keeps the result")]
)
def test_call_raises_for_a_mistake(conn, handler, error):
    with pytest.raises(Exception) as raised:
        call_to_the_end(handler, FakeContext(conn))
    assert error in str(raised.value)


def repeats_a_step(job, ctx):
    return [ctx.step("same", letter.upper) for letter in "ab"]


async def returns_a_coroutine(job, ctx):
    return ctx.step("unawaited but returned", lambda: (1, 2))


async def uses_a_thread(job, ctx):
    return await asyncio.to_thread(lambda: ctx.connection().execute("select 7").fetchone()[0])


def returns_after_finishing(job, ctx):
    with ctx.chunk() as chunk:
        chunk.finish()
    return "too late"


def raises_after_finishing(job, ctx):
    with ctx.chunk() as chunk:
        chunk.finish("kept")
    raise ValueError("too late")


def abandons_a_finishing_chunk(job, ctx):
    with pytest.raises(ValueError), ctx.chunk() as chunk:
        chunk.finish("rolled back")
        raise ValueError
    return "returned"


@pytest.mark.parametrize(
    ("handler", "result"),
    [
        (repeats_a_step, ["A", "A"]),
        (returns_a_coroutine, [1, 2]),
        (uses_a_thread, 7),
        (returns_after_finishing, None),
        (raises_after_finishing, "kept"),
        (abandons_a_finishing_chunk, "returned"),
        (lambda job, ctx: object(), None),
    ],
)
def test_job_is_done_with_the_same_result(run, handler, result):
    found = run(handler)
    assert (found.status, found.result) == ("done", result)


def test_failed_attempt_keeps_its_progress_and_traceback(run, conn):
    def handler(job, ctx):
        ctx.progress(1, 2)
        raise ValueError("out of paper")

    assert run(handler).progress == {"done": 1, "total": 2, "note": None}
    assert "out of paper" in value(conn, "select value from mdm.aa_job_step where name = 'traceback'")


def test_one_fake_context_serves_many_attempts(conn):
    ctx = FakeContext(conn)
    calls = []

    def handler(job, ctx):
        ctx.step("count", lambda: calls.append(1))
        ctx.connection()

    async def waits(job, ctx):
        await asyncio.sleep(0)
        await ctx.step("count", lambda: calls.append(1))

    async def two_at_once():
        await asyncio.gather(call(waits, {}, ctx), call(waits, {}, ctx))

    for _ in range(2):
        call(handler, {}, ctx)
        handler(None, ctx)
    asyncio.run(two_at_once())
    assert len(calls) == 6


@pytest.mark.parametrize("error", [KeyboardInterrupt, pytest.fail.Exception])
def test_run_due_lets_an_interruption_of_the_test_through(conn, job_id, error):
    def handler(job, ctx):
        raise error("stop")

    with pytest.raises(error), conn.transaction():
        run_due(conn, {KIND: handler}, raise_errors=False)


def test_async_run_due_can_be_cancelled(dsn, job_id):
    async def handler(job, ctx):
        asyncio.current_task().cancel()
        await asyncio.sleep(0)

    async def test():
        async with await psycopg.AsyncConnection.connect(dsn) as connection:
            await run_due(connection, {KIND: handler}, raise_errors=False)

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(test())
