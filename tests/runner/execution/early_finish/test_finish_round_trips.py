"""`ctx.finish` sends few statements, and a call that has not ended well never lets its job become done."""

import asyncio
import threading
from contextlib import suppress

import psycopg
import pytest

from drivers import ASYNC, SYNC
from factories.jobs import enqueue, job, make_kind, status, value
from jobrunner.client.transaction import query
from jobrunner.execution.attempt import UNCOMMITTED
from jobrunner.execution.early_finish import completion
from runnerkit import drain, eventually

KIND = "finishing"
INSERT = "insert into public.noted values (cast({} as text)) returning note"
NOTED = "select count(*) from public.noted"
WAITS_FOR_LOCK = "select count(*) from pg_locks where locktype = 'advisory' and objid = 7 and not granted"
HOLD_COMPLETIONS_OF_WRITERS = """
    create function public.hold() returns trigger language plpgsql security definer
      as $$ begin perform pg_advisory_xact_lock(7) from public.noted; return new; end $$;
    create trigger hold before insert on mdm.aa_audit_log for each row execute function public.hold();
    select pg_advisory_lock(7)
"""


@pytest.fixture
def job_id(conn):
    make_kind(conn, KIND, base_delay="1 hour")
    conn.execute("create table public.noted (note text); grant all on public.noted to public")
    return enqueue(conn, KIND)


@pytest.fixture
def sent(monkeypatch):
    statements = []
    for name in ("query", "execute"):
        send = getattr(completion, name)
        monkeypatch.setattr(completion, name, lambda *given, send=send: statements.append(given[1]) or send(*given))
    return statements


@pytest.mark.parametrize("opened", SYNC + ASYNC)
@pytest.mark.parametrize(("writes", "statements"), [(1, 1), (0, 2)])
def test_finish_takes_one_statement_after_a_write_and_otherwise_two(
    conn, dsn, job_id, sent, opened, writes, statements
):
    conn.execute("grant execute on function mdm.finish_job to test_mdm_producer")

    def plain(_, ctx):
        with opened(dsn) as session:
            if writes:
                query(session, INSERT, "own", list)
            ctx.finish(session)

    async def awaited(_, ctx):
        async with opened(dsn) as session:
            if writes:
                await query(session, INSERT, "own", list)
            await ctx.finish(session)

    try:
        assert drain(dsn, {KIND: plain if opened in SYNC else awaited}).done == 1
    finally:
        conn.execute("revoke execute on function mdm.finish_job from test_mdm_producer")
    assert len(sent) == statements
    assert value(conn, NOTED) == writes


def test_result_and_successor_share_that_statement(conn, dsn, job_id, sent):
    make_kind(conn, "later")

    def handler(_, ctx):
        ctx.continue_with({"job_kind": "later", "payload": {}})
        with psycopg.connect(dsn) as session:
            query(session, INSERT, "own", list)
            ctx.finish(session, 7)

    assert drain(dsn, {KIND: handler}).done == 1
    assert len(sent) == 1
    assert value(conn, "select value from mdm.aa_job_step where name = 'result'") == 7
    assert value(conn, "select count(*) from mdm.aa_job where job_kind = 'later'") == 1


def test_refusal_in_autocommit_mode_changes_nothing(conn, dsn, job_id):
    seen = []

    def handler(_, ctx):
        with psycopg.connect(dsn, autocommit=True) as session:
            query(session, INSERT, "own", list)
            with pytest.raises(RuntimeError, match="needs an open transaction"):
                ctx.finish(session)
        seen.append(status(conn, job_id))

    assert drain(dsn, {KIND: handler}).done == 1
    assert seen == ["running"]


@pytest.fixture
def held(conn, job_id):
    conn.execute(HOLD_COMPLETIONS_OF_WRITERS)
    yield
    conn.execute("select pg_advisory_unlock_all(); drop trigger hold on mdm.aa_audit_log")


@pytest.mark.usefixtures("held")
def test_job_fails_if_its_handler_swallows_the_cancellation_of_the_call(conn, dsn, job_id):
    async def handler(_, ctx):
        session = await psycopg.AsyncConnection.connect(dsn)
        await query(session, INSERT, "own", list)
        call = asyncio.ensure_future(ctx.finish(session))
        await asyncio.to_thread(eventually, lambda: value(conn, WAITS_FOR_LOCK))
        call.cancel()
        with suppress(asyncio.CancelledError):
            await call
        await session.close()

    assert drain(dsn, {KIND: handler}).failed == 1
    assert job(conn, job_id)["last_error"] == UNCOMMITTED
    assert value(conn, NOTED) == 0


@pytest.mark.usefixtures("held")
def test_job_fails_if_its_handler_returns_while_another_thread_is_in_the_call(conn, dsn, job_id):
    def finish_and_roll_back(ctx):
        with psycopg.connect(dsn) as session, session.transaction(force_rollback=True):
            query(session, INSERT, "own", list)
            ctx.finish(session)

    def release_after_return(ctx):
        eventually(lambda: ctx._is_closed)
        conn.execute("select pg_advisory_unlock(7)")

    def handler(_, ctx):
        threading.Thread(target=finish_and_roll_back, args=[ctx]).start()
        eventually(lambda: value(conn, WAITS_FOR_LOCK))
        threading.Thread(target=release_after_return, args=[ctx]).start()

    assert drain(dsn, {KIND: handler}).failed == 1
    assert job(conn, job_id)["last_error"] == UNCOMMITTED
    assert value(conn, NOTED) == 0
