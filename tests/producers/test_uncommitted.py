"""A SQLAlchemy session that loses a job by closing says so."""

import asyncio
import warnings
from contextlib import suppress

import pytest
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, create_async_engine
from sqlalchemy.ext.horizontal_shard import ShardedSession
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy.pool import NullPool

from factories.jobs import make_kind, value
from jobrunner import Jobs, UncommittedJobWarning
from jobrunner.testing import enqueued, run_due
from orms import engine_of, url_of

jobs = Jobs()


@jobs.handler
def send(): ...


@pytest.fixture
def warned(conn):
    make_kind(conn, "send")
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("default", UncommittedJobWarning)
        yield caught


@pytest.mark.parametrize(
    ("script", "stored", "warns"),
    [
        ("enqueue", 0, True),
        ("many", 0, True),
        ("batch", 0, True),
        ("enqueue commit", 1, False),
        ("enqueue rollback", 0, False),
        ("enqueue commit enqueue", 1, True),
        ("enqueue rollback status", 0, False),
        ("savepoint enqueue release", 0, True),
        ("savepoint enqueue undo", 0, False),
        ("enqueue savepoint undo", 0, True),
        ("savepoint enqueue commit", 1, False),
        ("savepoint enqueue rollback", 0, False),
        ("savepoint savepoint enqueue release undo", 0, False),
        ("enqueue raise", 0, False),
        ("enqueue enqueued", 0, False),
        ("enqueue run_due", 0, False),
    ],
)
def test_only_a_forgotten_commit_warns(script, stored, warns, dsn, conn, warned):
    with suppress(ZeroDivisionError), Session(engine_of(dsn)) as session:
        actions = {
            "enqueue": lambda: send.enqueue(session),
            "many": lambda: jobs.enqueue_many(session, [send.new()]),
            "batch": lambda: jobs.enqueue_batch(session, [send.new()], then=send.new()),
            "status": lambda: jobs.status(session, 1),
            "commit": session.commit,
            "rollback": session.rollback,
            "savepoint": session.begin_nested,
            "release": lambda: session.get_nested_transaction().commit(),
            "undo": lambda: session.get_nested_transaction().rollback(),
            "raise": lambda: 1 / 0,
            "enqueued": lambda: enqueued(session, send),
            "run_due": lambda: run_due(session, jobs),
        }
        for action in script.split():
            actions[action]()
    assert (value(conn, "select count(*) from mdm.aa_job"), len(warned)) == (stored, warns)


def test_each_call_site_is_named_once(dsn, warned):
    session = scoped_session(sessionmaker(engine_of(dsn)))
    for _ in range(3):
        send.enqueue(session)
        send.enqueue(session)
        session.remove()
    assert [(each.category, each.filename) for each in warned] == [(UncommittedJobWarning, __file__)] * 2
    assert abs(warned[0].lineno - warned[1].lineno) == 1


def test_async_session_warns(dsn, warned):
    async def view():
        engine = create_async_engine(url_of(dsn, "asyncpg"), poolclass=NullPool)
        session = async_scoped_session(sessionmaker(engine, class_=AsyncSession), lambda: "request")
        await send.enqueue(session)
        await session.remove()

    asyncio.run(view())
    assert [each.filename for each in warned] == [__file__]


def test_job_that_survives_the_close_does_not_warn(dsn, conn, warned):
    with Session(engine_of(dsn, isolation_level="AUTOCOMMIT")) as session:
        send.enqueue(session)
    with engine_of(dsn).begin() as connection, Session(connection) as session:
        send.enqueue(session)
    assert (value(conn, "select count(*) from mdm.aa_job"), warned) == (2, [])


@pytest.mark.parametrize(("mode", "stored", "warns"), [("rollback_only", 1, False), ("create_savepoint", 0, True)])
def test_session_that_chooses_an_open_connection_warns_only_of_a_lost_job(mode, stored, warns, dsn, conn, warned):
    class RoutingSession(Session):  # like that of Flask-SQLAlchemy
        def get_bind(self, *args, **kwargs):
            return connection

    with engine_of(dsn).begin() as connection, RoutingSession(join_transaction_mode=mode) as session:
        send.enqueue(session)
    assert (value(conn, "select count(*) from mdm.aa_job"), len(warned)) == (stored, warns)


def test_session_that_began_the_transaction_of_its_connection_warns(dsn, conn, warned):
    with engine_of(dsn).connect() as connection, Session(connection) as session:
        send.enqueue(session)
    assert (value(conn, "select count(*) from mdm.aa_job"), len(warned)) == (0, 1)


def test_sharded_session_enqueues(dsn, conn, warned):
    names = ("shard_chooser", "identity_chooser", "execute_chooser")
    choosers = dict.fromkeys(names, lambda *args, **kwargs: ["a"])
    with ShardedSession(shards={"a": engine_of(dsn)}, **choosers) as session:
        job_id = send.enqueue(session)
        session.commit()
    assert (value(conn, "select id from mdm.aa_job"), warned) == (job_id, [])
