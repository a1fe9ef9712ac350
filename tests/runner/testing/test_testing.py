"""The testing kit: handlers called, jobs seen and run in a transaction that is rolled back."""

import asyncio
import os
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import psycopg
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from factories.jobs import Connection, make_due, make_kind, rows, violations
from factories.schedules import YEARLY
from jobrunner import Context, Job, Jobs, PermanentError, Snooze
from jobrunner.deploy.registration import register
from jobrunner.errors import Cancelled
from jobrunner.testing import FakeContext, call, clear, enqueued, run_due, run_schedule
from orms import engine_of, url_of

jobs = Jobs()


@jobs.handler
def ship_order(ctx: Context, order_id: int) -> None:
    ctx.connection().cursor().execute("insert into mdm.aa_tenant values (gen_random_uuid(), %s)", [f"order {order_id}"])
    notify.enqueue(ctx.connection(), order_id=order_id)


@jobs.handler
async def notify(job: Job, order_id: int) -> str:
    await asyncio.sleep(0)
    return f"{order_id} in attempt {job.attempts}"


@jobs.handler
def count(ctx: Context, to: int) -> int:
    with ctx.chunk() as chunk:
        chunk.connection.execute("select %s", [to])
        chunk.finish(to)
    return to


def test_call_gives_what_the_handler_gives_and_raises(dsn: str) -> None:
    assert asyncio.run(call(notify, {"order_id": 7}, attempts=3)) == "7 in attempt 3"
    assert call(lambda job, ctx: job.payload, {"at": datetime(2030, 1, 31, tzinfo=UTC)}) == {
        "at": "2030-01-31T00:00:00+00:00"
    }
    with pytest.raises(PermanentError, match="order_id is missing"):
        call(ship_order, {})
    with psycopg.connect(dsn) as connection:
        assert call(count, {"to": 5}, FakeContext(connection)) == 5
        with pytest.raises(Cancelled):
            call(count, {"to": 5}, FakeContext(connection, cancelled=True))


def test_due_jobs_run_with_those_that_they_enqueue_and_leave_nothing(conn: Connection, dsn: str) -> None:
    for kind in jobs:
        make_kind(conn, kind)
    with psycopg.connect(dsn) as connection:
        ship_order.enqueue(connection, order_id=7)
        ship_order.options(at=datetime.now(UTC) + timedelta(hours=1)).enqueue(connection, order_id=8)
        assert enqueued(connection, "ship_order") == [{"order_id": 7}, {"order_id": 8}]
        ran = run_due(connection, jobs)
        assert [(job.job_kind, job.payload, job.attempts) for job in ran] == [
            ("ship_order", {"order_id": 7}, 1),
            ("notify", {"order_id": 7}, 1),
        ]
        assert enqueued(connection, ship_order) == [{"order_id": 8}]
        assert connection.execute("select name from mdm.aa_tenant").fetchall() == [("order 7",)]
        connection.rollback()
    assert rows(conn, "select from mdm.aa_job") == rows(conn, "select from mdm.aa_tenant") == []


def test_last_job_of_a_batch_runs_after_the_others(conn: Connection, dsn: str) -> None:
    make_kind(conn, "part")
    make_kind(conn, "last")
    with psycopg.connect(dsn) as connection:
        parts = '[{"job_kind": "part"}, {"job_kind": "part"}]'
        connection.execute("select mdm.enqueue_batch(%s, %s)", [parts, '{"job_kind": "last"}'])
        ran = run_due(connection, dict.fromkeys(("part", "last"), lambda job, ctx: None))
        assert [job.job_kind for job in ran] == ["part", "part", "last"]
        assert ran[-1].payload["batch"]["done"] == 2
        connection.rollback()


def test_due_jobs_run_in_the_transaction_of_an_orm(conn: Connection, dsn: str) -> None:
    for kind in jobs:
        make_kind(conn, kind)
    engine = engine_of(dsn)
    with Session(engine) as session:
        ship_order.enqueue(session, order_id=7)
        assert len(run_due(session, jobs)) == 2
        assert session.scalar(sqlalchemy.text("select name from mdm.aa_tenant")) == "order 7"
    engine.dispose()


def test_handler_may_finish_its_job_with_the_session_of_the_test(conn: Connection, dsn: str) -> None:
    def book(job: Job, ctx: Any) -> None:
        session.execute(sqlalchemy.text("insert into mdm.aa_tenant values (gen_random_uuid(), 'booked')"))
        assert ctx.finish(session) is None

    make_kind(conn, "book")
    engine = engine_of(dsn)
    with Session(engine) as session:
        session.execute(sqlalchemy.text("select mdm.enqueue_job('book')"))
        assert len(run_due(session, {"book": book})) == 1
    engine.dispose()


def test_error_of_a_handler_goes_to_the_test(conn: Connection, dsn: str) -> None:
    def broken(job: Job, ctx: Any) -> None:
        raise KeyError("colour")

    make_kind(conn, "broken")
    with psycopg.connect(dsn) as connection:
        connection.execute("select mdm.enqueue_job('broken')")
        with pytest.raises(KeyError, match="colour"):
            run_due(connection, {"broken": broken})
        connection.rollback()


@pytest.mark.slow
def test_fixture_rolls_back(conn: Connection, dsn: str, tmp_path: Path) -> None:
    make_kind(conn, "greet")
    test = tmp_path / "test_greeting.py"
    test.write_text("def test_it(job_connection):\n    job_connection.execute(\"select mdm.enqueue_job('greet')\")\n")
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--rootdir", tmp_path, test]
    done = subprocess.run(command, env={**os.environ, "JOBRUNNER_DSN": dsn}, capture_output=True, text=True)
    assert "1 passed" in done.stdout, done.stdout
    assert rows(conn, "select from mdm.aa_job") == []


def test_helpers_are_awaited_with_an_async_session(conn: Connection, dsn: str) -> None:
    own = Jobs()
    session = AsyncSession(create_async_engine(url_of(dsn, "asyncpg"), poolclass=sqlalchemy.pool.NullPool))

    @own.handler
    async def add(ctx: Context) -> None:
        total = await ctx.step("add", lambda: session.scalar(sqlalchemy.text("select 1 + 2")))
        await ctx.finish(session, total)

    async def test() -> None:
        async with session:
            job_id = await add.enqueue(session)
            assert await enqueued(session, add) == [{}]
            assert [job.id for job in await run_due(session, own)] == [job_id]
            assert (await own.status(session, job_id)).result == 3
            await clear(session)
            assert await own.status(session, job_id) is None

    make_kind(conn, "add")
    asyncio.run(test())


def test_without_raise_errors_jobs_end_as_in_a_runner(conn: Connection) -> None:
    own = Jobs()
    errors = [Snooze(600, "early"), KeyError("colour"), PermanentError("no such order")]
    charges = []

    @own.handler
    def pay(ctx: Context) -> None:
        ctx.step("charge", lambda: charges.append(1))
        ctx.connection().execute("insert into mdm.aa_tenant values (gen_random_uuid(), 'rolled back')")
        raise errors.pop(0)

    make_kind(conn, "pay")
    with conn.transaction():
        job_id = pay.enqueue(conn)
        for expected in (("pending", 0), ("pending", 1), ("dlq", 2)):
            make_due(conn, job_id)
            run_due(conn, own, raise_errors=False)
            found = own.status(conn, job_id)
            assert (found.status, found.attempts) == expected
    assert (charges, rows(conn, "select from mdm.aa_tenant")) == ([1], [])
    clear(conn)
    assert (own.status(conn, job_id), violations(conn)) == (None, {})


@pytest.mark.parametrize("is_listed", [False, True])
def test_handler_stands_for_the_name_of_its_schedule_and_kind(conn: Connection, dsn: str, is_listed: bool) -> None:
    own = Jobs()
    yearly = own.every(YEARLY, name="yearly")(lambda: None)
    register(dsn, own)
    job_id = run_schedule(conn, yearly)

    async def work() -> Any:
        async with own.running(dsn, kinds=[yearly] if is_listed else yearly):
            return await asyncio.to_thread(own.status, conn, job_id, wait="60s")

    assert asyncio.run(work()).status == "done"


@pytest.mark.parametrize("is_async", [False, True])
def test_enqueued_warns_only_of_an_unregistered_kind(conn: Connection, dsn: str, is_async: bool) -> None:
    async def read(kind: str) -> Any:
        async with await psycopg.AsyncConnection.connect(dsn) as connection:
            return await enqueued(connection, kind) if is_async else enqueued(conn, kind)

    make_kind(conn, "give")
    assert asyncio.run(read("give")) == []
    with pytest.warns(RuntimeWarning, match="'giev' is not registered") as caught:
        assert asyncio.run(read("giev")) == []
    assert caught[0].filename == __file__
