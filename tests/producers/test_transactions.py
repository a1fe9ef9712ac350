"""`enqueue` takes whatever holds the application's transaction: the job is there when that commits, and not before."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, closing
from datetime import UTC, datetime
from typing import Any

import asyncpg
import psycopg
import psycopg2.extras
import pytest
import sqlalchemy
from sqlalchemy.orm import Session, sessionmaker

from drivers import (
    ASYNC,
    SYNC,
    parts,
    url,
)
from factories.jobs import Connection, job, make_kind, make_tenant, rows, value
from jobrunner import Jobs
from jobrunner.model.settings import COLUMNS, Options, Settings

jobs = Jobs()


@jobs.handler
def ship_order(order_id: int, note: str = "") -> None:
    """Nothing."""


@jobs.handler
def send_mail(to: str) -> None:
    """Nothing."""


@pytest.fixture(autouse=True)
def kinds(conn: Connection) -> None:
    make_kind(conn, "ship_order")
    make_kind(conn, "send_mail")


@pytest.mark.parametrize("opened", SYNC, ids=lambda opened: opened.__name__)
def test_enqueue_belongs_to_the_transaction(
    conn: Connection, dsn: str, opened: Callable[[str], AbstractContextManager[Any]]
) -> None:
    with opened(dsn) as transaction:
        job_id = ship_order.enqueue(transaction, order_id=7, note="ünï :x %s $1")
        both = jobs.enqueue_many(transaction, [send_mail.new("a"), ship_order.new(8)])
        assert rows(conn, "select from mdm.aa_job") == []
    assert job(conn, job_id)["payload"] == {"order_id": 7, "note": "ünï :x %s $1"}
    assert [job(conn, each)["payload"] for each in both] == [{"to": "a"}, {"order_id": 8}]
    with pytest.raises(KeyError), opened(dsn) as transaction:
        ship_order.enqueue(transaction, order_id=9)
        raise KeyError
    assert len(rows(conn, "select from mdm.aa_job")) == 3


@pytest.mark.parametrize("opened", ASYNC, ids=lambda opened: opened.__name__)
def test_async_enqueue_belongs_to_the_transaction(
    conn: Connection, dsn: str, opened: Callable[[str], AbstractAsyncContextManager[Any]]
) -> None:
    async def run() -> tuple[int, list[int]]:
        async with opened(dsn) as transaction:
            found: Awaitable[int] = ship_order.enqueue(transaction, order_id=7)
            job_id = await found
            both = await jobs.enqueue_many(transaction, [send_mail.new("a"), ship_order.new(8)])
            assert rows(conn, "select from mdm.aa_job") == []
        return job_id, both

    job_id, both = asyncio.run(run())
    assert job(conn, job_id)["payload"] == {"order_id": 7}
    assert [job(conn, each)["payload"] for each in both] == [{"to": "a"}, {"order_id": 8}]


def test_options_are_those_of_the_job(conn: Connection) -> None:
    tenant, at = make_tenant(conn), datetime(2031, 1, 31, 12, tzinfo=UTC)
    keyed = ship_order.options(key="order-7", on_conflict="update")
    later = keyed.options(at=at, tenant_id=tenant, priority=7, max_attempts=3, context={"a": 1}, lock_key="l")
    row = job(conn, later.enqueue(conn, order_id=7))
    assert (row["idempotency_key"], row["available_at"], row["tenant_id"], row["priority"]) == (
        "order-7",
        at,
        tenant,
        7,
    )
    assert (row["max_attempts"], row["context"], row["lock_key"]) == (3, {"a": 1}, "l")
    assert later.enqueue(conn, order_id=8) == row["id"]
    assert job(conn, row["id"])["payload"] == {"order_id": 8}
    assert job(conn, keyed.enqueue(conn, order_id=7))["tenant_id"] is None
    assert job(conn, ship_order.enqueue(conn, order_id=7))["idempotency_key"] is None
    with pytest.raises(ValueError, match=r"at=2031-01-31 12:00:00 has no offset from UTC: use datetime.now\(UTC\)"):
        ship_order.options(at=at.replace(tzinfo=None))
    with pytest.raises(ValueError, match="at='tomorrow' is not a valid time"):
        ship_order.options(at="tomorrow")  # type: ignore[typeddict-item]
    with pytest.raises(TypeError, match="prioritty is unknown: use key, lock_key, on_conflict, "):
        ship_order.options(prioritty=7)  # type: ignore[call-arg]


def test_typed_options_and_settings_match_the_sql_functions(conn: Connection) -> None:
    names = value(conn, "select proargnames from pg_proc where oid = to_regproc('mdm.enqueue_job')")
    options = {COLUMNS.get(name, name) for name in Options.__annotations__}
    # enqueue_job keeps its released signature, so later options exist only as keys of enqueue_jobs.
    keys = {name.removeprefix("p_") for name in names} | {"expires_after", "max_wait"}
    assert options == keys - {"job_kind", "payload", "actor_principal_id"}
    with pytest.raises(psycopg.Error) as unknown:
        conn.execute("""select mdm.enqueue_jobs('[{"job_kind": "reindex", "retries": 3}]')""")
    assert unknown.value.diag.message_hint.endswith("of mdm.enqueue_job without p_, expires_after and max_wait.")
    with pytest.raises(psycopg.Error) as refused:
        make_kind(conn, "ship_order", retries=3)
    known = re.findall(r"\w+", str(refused.value.diag.message_hint).partition(".")[0].removeprefix("The settings are "))
    settings = {COLUMNS.get(name, name) for name in Settings.__annotations__}
    assert settings == set(known) - {"enabled", "step_function", "cleanup_function"}  # an operator's, and the owner's


def test_enqueue_many_is_all_or_nothing_and_may_be_nothing(conn: Connection) -> None:
    assert jobs.enqueue_many(conn, []) == []
    with pytest.raises(psycopg.Error, match="unknown job kind"):
        jobs.enqueue_many(conn, [ship_order.new(1), {"job_kind": "nope"}])
    assert rows(conn, "select from mdm.aa_job") == []


def test_enqueue_without_a_transaction_says_what_to_pass(dsn: str) -> None:
    remedy = "holds no transaction: pass the connection or session that writes your data"
    for nothing in (7, None, dsn, sqlalchemy.create_engine(url(dsn)), sessionmaker()):
        with pytest.raises(TypeError, match=remedy):
            ship_order.enqueue(nothing, order_id=7)
    with pytest.raises(TypeError, match=remedy):
        ship_order.enqueue(order_id=7)  # type: ignore[call-overload]


def test_pool_holds_no_transaction(dsn: str) -> None:
    async def run() -> None:
        where = parts(dsn)
        names = {"host": where["host"], "port": int(where["port"]), "user": where["user"], "database": where["dbname"]}
        async with asyncpg.create_pool(**names, min_size=0) as pool:
            ship_order.enqueue(pool, order_id=7)

    with pytest.raises(TypeError, match="a Pool holds no transaction"):
        asyncio.run(run())


def test_enqueue_takes_dict_cursors_and_raw_connections(conn: Connection, dsn: str) -> None:
    engine = sqlalchemy.create_engine(url(dsn), poolclass=sqlalchemy.pool.NullPool)
    with_dicts = psycopg2.connect(**parts(dsn), cursor_factory=psycopg2.extras.RealDictCursor)
    for connection in (with_dicts, engine.raw_connection()):
        with closing(connection):
            job_id = ship_order.enqueue(connection, order_id=7)
            connection.commit()
        assert job(conn, job_id)["payload"] == {"order_id": 7}


def test_session_with_several_binds_is_told_what_to_pass(dsn: str) -> None:
    Base = sqlalchemy.orm.declarative_base()

    class Order(Base):
        __tablename__ = "orders"
        id = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True)

    engine = sqlalchemy.create_engine(url(dsn), poolclass=sqlalchemy.pool.NullPool)
    with Session(binds={Base: engine}) as session:
        with pytest.raises(sqlalchemy.exc.UnboundExecutionError, match=r"pass session.connection\(bind_arguments"):
            ship_order.enqueue(session, order_id=7)
        connection = session.connection(bind_arguments={"mapper": Order})
        assert jobs.status(connection, ship_order.enqueue(connection, order_id=7)).status == "pending"
