"""`ctx.finish` beside a successor, and when a handler does not await it."""

import asyncio
import gc
from contextlib import asynccontextmanager, suppress

import psycopg
import pytest

from factories.jobs import enqueue, job, make_kind, value
from jobrunner import Jobs
from jobrunner.testing import FakeContext, call, eager, run_due
from orms import ORMS
from runnerkit import drain, said

KIND = "finishing"
INSERT = "insert into public.noted values ('own')"
NOTED = "select count(*) from public.noted"
SUCCESSOR = {"job_kind": "later", "payload": {"text": "100% :done {}"}}
SUCCESSORS = "select array(select payload from mdm.aa_job where job_kind = 'later')"

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


@pytest.fixture(autouse=True)
def kinds(conn):
    make_kind(conn, KIND, base_delay="1 hour")
    make_kind(conn, "later")
    conn.execute("create table public.noted (note text); grant all on public.noted to public")
    yield
    gc.collect()  # Python's own warnings belong to this test


@pytest.fixture
def job_id(conn):
    return enqueue(conn, KIND)


@asynccontextmanager
async def writing(dsn):
    async with await psycopg.AsyncConnection.connect(dsn) as session:
        await session.execute(INSERT)
        yield session


@pytest.mark.parametrize("opened", ORMS, ids=lambda opened: opened.__name__)
def test_writes_completion_and_successor_share_a_commit(conn, dsn, job_id, opened):
    seen = []

    def handler(_, ctx):
        ctx.continue_with(SUCCESSOR)
        for is_kept in (False, True):
            with suppress(ValueError), opened(dsn) as (session, execute):
                execute(INSERT)
                ctx.finish(session, "first part")
                if not is_kept:
                    raise ValueError
            seen.append((job(conn, job_id)["status"], value(conn, NOTED), value(conn, SUCCESSORS)))

    assert drain(dsn, {KIND: handler}).done == 1
    assert seen == [("running", 0, []), ("done", 1, [SUCCESSOR["payload"]])]
    assert value(conn, SUCCESSORS) == [SUCCESSOR["payload"]]
    assert Jobs().status(conn, job_id).result == "first part"


@pytest.mark.parametrize("in_runner", [True, False], ids=["runner", "run_due"])
def test_parent_gets_the_result_of_the_successor(conn, connect, dsn, job_id, in_runner):
    session = connect()

    def first_part(_, ctx):
        ctx.continue_with(SUCCESSOR)
        with session.transaction():
            ctx.finish(session, "first part")

    make_kind(conn, "first")
    handlers = {
        KIND: lambda _, ctx: ctx.wait("child", {"job_kind": "first", "payload": {}}),
        "first": first_part,
        "later": lambda *_: "last part",
    }
    if in_runner:
        drain(dsn, handlers)
    else:
        run_due(session, handlers)
    assert Jobs().status(conn, job_id).result == "last part"


def test_invalid_successor_fails_the_attempt_at_once(conn, connect, dsn, job_id, lines):
    def handler(_, ctx):
        ctx.continue_with({"job_kind": "unknown"})
        with (session := connect()).transaction():
            session.execute(INSERT)
            ctx.finish(session)

    assert drain(dsn, {KIND: handler}).failed == 1
    assert "unknown" in job(conn, job_id)["last_error"]
    assert value(conn, NOTED) == 0
    assert said(lines, "end_refused") == []


@pytest.mark.parametrize("late", [lambda ctx: ctx.write(INSERT), lambda ctx: ctx.continue_with(SUCCESSOR)])
def test_call_between_finish_and_its_await_is_not_lost(conn, dsn, job_id, late):
    async def handler(_, ctx):
        async with writing(dsn) as session:
            finishing = ctx.finish(session)
            late(ctx)
            await finishing

    assert drain(dsn, {KIND: handler}).failed == 1
    assert "while finish() was running" in job(conn, job_id)["last_error"]
    assert (value(conn, NOTED), value(conn, SUCCESSORS)) == (0, [])


async def forgets(ctx, dsn: str):
    async with writing(dsn) as session:
        ctx.finish(session)


async def returns(ctx, dsn: str):
    async with writing(dsn) as session:
        return ctx.finish(session)


async def awaits_in_a_task(ctx, dsn: str):
    async with writing(dsn) as session:
        await asyncio.create_task(ctx.finish(session))


def jobs_with(function):
    jobs = Jobs()
    jobs.handler(name=KIND)(function)
    return jobs


@pytest.mark.parametrize(("function", "errors"), [(forgets, 1), (returns, 1), (awaits_in_a_task, 0)])
def test_runner_logs_an_unawaited_finish_and_does_not_repeat_the_job(conn, dsn, lines, function, errors):
    job_id = enqueue(conn, KIND, {"dsn": dsn})
    assert drain(dsn, jobs_with(function)).done == 1
    assert (job(conn, job_id)["status"], value(conn, NOTED)) == ("done", 1)
    assert [line["job_id"] for line in said(lines, "finish_not_awaited")] == [job_id] * errors


@pytest.mark.parametrize(("returned", "stored"), [(None, 5), (6, 6)])
def test_result_of_an_unawaited_finish_is_stored_unless_another_is_returned(conn, dsn, job_id, returned, stored):
    async def handler(_, ctx):
        async with writing(dsn) as session:
            ctx.finish(session, 5)
        return returned

    assert drain(dsn, {KIND: handler}).done == 1
    assert Jobs().status(conn, job_id).result == stored


@pytest.mark.parametrize("function", [forgets, returns])
@pytest.mark.parametrize("helper", ["call", "run_due", "eager"])
def test_helper_fails_for_an_unawaited_finish(conn, dsn, helper, function):
    jobs = jobs_with(function)
    with pytest.raises(RuntimeError, match=r"ctx.finish\(\) was never awaited"), conn.transaction():
        if helper == "call":
            asyncio.run(call(jobs[KIND], {"dsn": dsn}, FakeContext()))
        elif helper == "run_due":
            enqueue(conn, KIND, {"dsn": dsn})
            run_due(conn, jobs)
        else:
            with eager():
                Jobs().handler(name=KIND)(function).enqueue(conn, dsn=dsn)
    assert value(conn, NOTED) == 1


def test_direct_call_only_logs_an_unawaited_finish(conn, dsn, lines):
    asyncio.run(Jobs().handler(forgets).run(dsn=dsn))
    assert (value(conn, NOTED), len(said(lines, "finish_not_awaited"))) == (1, 1)
