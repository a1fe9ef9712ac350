"""`retry_on` does not apply to the errors that a restart of PostgreSQL causes in asyncpg and SQLAlchemy."""

import asyncio
import socket
from contextlib import nullcontext, suppress

import asyncpg
import pytest
from sqlalchemy import Column, Integer, text
from sqlalchemy.exc import DBAPIError, InvalidRequestError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import declarative_base
from sqlalchemy.pool import NullPool

from jobrunner.model.middleware import is_retried
from orms import url_of

END_SESSION = "select pg_terminate_backend(pg_backend_pid())"


class Upload(declarative_base()):
    __tablename__ = "absent_upload"
    id = Column(Integer, primary_key=True)


def is_retried_after(work, expected):
    with pytest.raises(expected) as raised:
        asyncio.run(work)
    return is_retried(raised.value, ())


def engine_for(dsn):
    return create_async_engine(url_of(dsn, "asyncpg"), poolclass=NullPool)


def arguments_for(dsn):
    engine = engine_for(dsn)
    return engine.dialect.create_connect_args(engine.url)[1]


def test_only_failed_connections_to_postgresql_are_retried(tmp_path):
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        host, port = server.getsockname()
        engine = create_async_engine(f"postgresql+asyncpg://me@{host}:{port}")
        assert is_retried_after(engine.connect().start(), ConnectionRefusedError)
        assert is_retried_after(asyncpg.connect(host=host, port=port), ConnectionRefusedError)
        assert is_retried_after(asyncpg.connect(host=str(tmp_path)), OSError)
        assert not is_retried_after(asyncio.open_connection(host, port), ConnectionRefusedError)
        server.listen()
        assert is_retried_after(asyncpg.connect(host=host, port=port, timeout=0.01), TimeoutError)


def test_task_group_is_retried_if_a_task_has_lost_its_connection(tmp_path):
    async def work():
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncpg.connect(host=str(tmp_path)))

    with pytest.raises(ExceptionGroup) as raised:
        asyncio.run(work())
    assert is_retried(raised.value, ())
    assert is_retried(ExceptionGroup("", [raised.value, asyncpg.InternalClientError()]), ())
    assert not is_retried(ExceptionGroup("", [ConnectionRefusedError()]), ())


@pytest.mark.skipif(not hasattr(asyncpg, "TargetServerAttributeNotMatched"), reason="needs asyncpg 0.28")
def test_server_in_the_wrong_role_is_retried(dsn):
    connecting = asyncpg.connect(**arguments_for(dsn), target_session_attrs="standby")
    assert is_retried_after(connecting, asyncpg.TargetServerAttributeNotMatched)


@pytest.mark.parametrize("is_pooled", [False, True])
@pytest.mark.parametrize("in_transaction", [False, True])
def test_use_of_a_lost_asyncpg_connection_is_retried(dsn, is_pooled, in_transaction):
    async def work():
        async with asyncpg.create_pool(**arguments_for(dsn), min_size=0) as pool:
            connection = await (pool.acquire() if is_pooled else asyncpg.connect(**arguments_for(dsn)))
            async with connection.transaction() if in_transaction else nullcontext():
                with suppress(asyncpg.PostgresError):
                    await connection.execute(END_SESSION)
                await connection.execute("select")

    assert is_retried_after(work(), asyncpg.InterfaceError)


@pytest.mark.parametrize(
    ("sql", "timeout", "error"),
    [("select $1::int", None, asyncpg.InterfaceError), ("select pg_sleep(60)", 0.05, TimeoutError)],
)
def test_other_errors_of_asyncpg_follow_retry_on(dsn, sql, timeout, error):
    async def work():
        async with asyncpg.create_pool(**arguments_for(dsn), min_size=0) as pool:
            await pool.fetch(sql, timeout=timeout)

    assert not is_retried_after(work(), error)


@pytest.mark.parametrize("in_block", [False, True])
@pytest.mark.parametrize(("failing", "is_lost"), [("query", True), ("flush", True), ("flush", False)])
def test_session_that_has_failed_is_retried_if_it_lost_its_connection(conn, dsn, failing, is_lost, in_block):
    async def work():
        async with AsyncSession(engine_for(dsn)) as session, session.begin() if in_block else nullcontext():
            pid = await session.scalar(text("select pg_backend_pid()"))
            if is_lost:
                conn.execute("select pg_terminate_backend(%s, 30000)", [pid])
            with suppress(DBAPIError):
                if failing == "flush":
                    session.add(Upload(id=1))
                    await session.flush()
                await session.execute(text("select"))
            await session.execute(text("select"))

    assert is_retried_after(work(), InvalidRequestError) is is_lost
