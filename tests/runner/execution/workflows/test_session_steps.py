"""A step whose rows a SQLAlchemy session loses stops its job for a repair, and no other step does."""

import asyncio
import gc
import threading
import weakref
from contextlib import suppress
from functools import partial

import pytest
from sqlalchemy import Column, Integer, Text, create_engine, event, func, insert, select, text
from sqlalchemy.exc import DBAPIError, IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, declarative_base, scoped_session, sessionmaker
from sqlalchemy.pool import NullPool

from factories.jobs import call, enqueue, job, make_kind, value
from jobrunner.integrations.sqlalchemy import connections, steps
from jobrunner.testing import run_due
from jobrunner.worker.run.context import JobContext
from orms import engine_of, url_of
from runnerkit import drain

KIND = "ship"
STOPPED = "Contradiction: step 'invoice' wrote or locked rows inside atomic() or an open session"
Base = declarative_base()


class Invoice(Base):
    __tablename__ = "invoice"
    id = Column(Integer, primary_key=True)
    total = Column(Integer)
    note = Column(Text)


@pytest.fixture
def job_id(conn):
    conn.execute("""
        create table invoice (id serial primary key, total int unique, note text);
        insert into invoice (total) values (1);
        create function book() returns int language sql as 'insert into invoice (total) values (2) returning id'""")
    make_kind(conn, KIND, base_delay="1 hour")
    return enqueue(conn, KIND)


@pytest.fixture
def engine(dsn):
    return engine_of(dsn)


def totals(conn):
    return value(conn, "select array_agg(total order by total) from invoice")


def marks(conn):
    return value(conn, "select count(*) from mdm.aa_job_step where name ^@ 'django.uncommitted '")


def add(session):
    session.add(Invoice(total=2))


def add_and_flush(session):
    add(session)
    session.flush()


def add_in_savepoint(session):
    with session.begin_nested():
        add(session)


def add_duplicate(session):
    with suppress(IntegrityError), session.begin_nested():
        session.add(Invoice(total=1))


def book_and_add_duplicate(session):
    session.execute(text("select book()"))
    add_duplicate(session)


def fail_in_savepoint(session):
    with suppress(DBAPIError), session.begin_nested():
        session.execute(text("select book()"))
        session.execute(text("select 1 / 0"))


WRITES = {
    "add": add,
    "flush": add_and_flush,
    "savepoint": add_in_savepoint,
    "before a savepoint": book_and_add_duplicate,
    "bulk insert": lambda session: session.bulk_insert_mappings(Invoice, [{"total": 2}]),
    "bulk update": lambda session: session.bulk_update_mappings(Invoice, [{"id": 1, "total": 2}]),
    "bulk save": lambda session: session.bulk_save_objects([Invoice(total=2)]),
    "bulk after a flush": lambda session: (session.flush(), session.bulk_insert_mappings(Invoice, [{"total": 2}])),
    "many": lambda session: session.execute(insert(Invoice), [{"total": 2}, {"total": 3}]),
    "change": lambda session: setattr(session.get(Invoice, 1), "total", 2),
    "delete": lambda session: session.delete(session.get(Invoice, 1)),
    "connection": lambda session: session.connection().exec_driver_sql("insert into invoice (total) values (2)"),
    "function": lambda session: session.execute(select(func.book())),
    "with": lambda session: session.execute(text("with d as (delete from invoice returning 1) select * from d")),
    "table": lambda session: session.execute(text("create table receipt ()")),
}
HARMLESS = {
    "nothing": lambda session: None,
    "get": lambda session: session.get(Invoice, 1),
    "autoflush": lambda session: session.query(Invoice).count(),
    "with": lambda session: session.execute(text("WITH i AS (select * from invoice) select * from i")),
    "comment": lambda session: session.execute(text("/* report */ select 1")),
    "lock": lambda session: session.execute(text("select * from invoice for update")),
    "temporary": lambda session: session.execute(text("create temp table report as select * from invoice")),
    "unchanged": lambda session: setattr(session.get(Invoice, 1), "total", 1),
    "duplicate": add_duplicate,
    "failed savepoint": fail_in_savepoint,
}
BEFORE = {
    "new": lambda session: None,
    "read": lambda session: session.execute(text("select 1")),
    "written": lambda session: session.execute(text("insert into invoice (total) values (7)")),
    "pending": lambda session: session.add(Invoice(total=7)),
    "changed": lambda session: setattr(session.get(Invoice, 1), "note", "seen"),
}


def apply(session, function):
    function(session)


def step(ctx, session, function, name="invoice"):
    return ctx.step(name, partial(apply, session, function))


@pytest.mark.parametrize("before", BEFORE)
def test_wait_stops_after_exactly_the_steps_that_wrote(run, conn, engine, before):
    def handler(job, ctx):
        for name, function in [*WRITES.items(), *((f"harmless {name}", each) for name, each in HARMLESS.items())]:
            with Session(engine) as session:
                BEFORE[before](session)
                step(ctx, session, function, name)
        ctx.sleep("embargo", 0)

    assert run(handler).last_error.startswith("Contradiction: step 'add' wrote")
    kept = value(conn, "select array_agg(name) from mdm.aa_job_step where mdm._is_handler_step(name)")
    assert set(kept) == {f"harmless {name}" for name in HARMLESS}


def test_retry_stops_at_a_lost_step_and_the_replay_repeats_it(run, conn, engine, job_id):
    failures = [ConnectionError()]

    def handler(job, ctx):
        with Session(engine) as session, session.begin():
            step(ctx, session, add)
            if failures:
                raise failures.pop()

    assert run(handler).status == "pending"
    call(conn, "run_job_now", job_id=job_id)
    assert run(handler).last_error.startswith(STOPPED)
    call(conn, "replay_job", job_id=job_id)
    assert run(handler).status == "done"
    assert totals(conn) == [1, 2]


def commit_in_step(ctx, engine):
    with Session(engine) as session:
        step(ctx, session, lambda session: (add(session), session.commit()))


def commit_later(ctx, engine):
    with Session(engine) as session, session.begin():
        step(ctx, session, add)


def commit_after_savepoint(ctx, engine):
    with Session(engine) as session, session.begin():
        with session.begin_nested():
            step(ctx, session, add)
        add_duplicate(session)


def commit_in_outer_step(ctx, engine):
    ctx.step("outer", lambda: commit_later(ctx, engine))


def commit_the_connection(ctx, engine):
    with engine.begin() as connection, Session(connection) as session:
        step(ctx, session, add_and_flush)


def autocommit(ctx, engine):
    with Session(engine.execution_options(isolation_level="AUTOCOMMIT")) as session:
        step(ctx, session, add_and_flush)


def autocommit_later(ctx, engine):
    with Session(engine.execution_options(isolation_level="AUTOCOMMIT")) as session:
        step(ctx, session, add)
        session.flush()


def set_isolation(ctx, engine):
    with Session(engine) as session, session.begin():
        session.connection()
        step(ctx, session, lambda each: (each.execute(text("set transaction isolation level serializable")), add(each)))


def book(connection):
    connection.execute(text("select book()"))


def begin_and_commit(ctx, engine):
    with engine.begin() as connection:
        step(ctx, connection, book)


def commit_as_you_go(ctx, engine):
    with engine.connect() as connection:
        step(ctx, connection, book)
        connection.begin_nested().rollback()
        connection.commit()


def commit_connection_in_step(ctx, engine):
    with engine.connect() as connection:
        step(ctx, connection, lambda each: (book(each), each.commit(), each.execute(text("select 1"))))


def autocommit_connection(ctx, engine):
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        step(ctx, connection, book)


def release_savepoint_of_connection(ctx, engine):
    with engine.begin() as connection, connection.begin_nested(), connection.begin_nested():
        step(ctx, connection, book)


def commit_session_and_connection(ctx, engine):
    with engine.begin() as connection, Session(connection) as session:
        step(ctx, session, add)
        session.commit()


@pytest.mark.parametrize(
    "work",
    [
        commit_in_step,
        commit_later,
        commit_after_savepoint,
        commit_in_outer_step,
        commit_the_connection,
        autocommit,
        autocommit_later,
        set_isolation,
        begin_and_commit,
        commit_as_you_go,
        commit_connection_in_step,
        autocommit_connection,
        release_savepoint_of_connection,
        commit_session_and_connection,
    ],
)
def test_committed_step_runs_once_through_a_wait(run, conn, engine, work):
    def handler(job, ctx):
        work(ctx, engine)
        ctx.sleep("embargo", 0)

    assert run(handler).status == "done"
    assert totals(conn) == [1, 2]
    assert marks(conn) == 0


def test_commit_on_the_way_out_of_a_wait_keeps_the_step(run, conn, engine):
    session = scoped_session(sessionmaker(engine))

    def handler(job, ctx):
        try:
            step(ctx, session, add)
            ctx.sleep("embargo", 0)
        finally:
            session.commit()
            session.remove()

    assert run(handler).status == "done"
    assert totals(conn) == [1, 2]
    assert marks(conn) == 0


def test_job_finishes_on_the_connection_of_its_steps(conn, dsn, engine, job_id):
    def handler(job, ctx):
        with engine.begin() as connection:
            step(ctx, connection, book)
            ctx.finish(connection)

    drain(dsn, {KIND: handler})
    assert job(conn, job_id)["status"] == "done"
    assert totals(conn) == [1, 2]


def test_commit_of_a_connection_is_recorded_once_for_all_its_steps(conn, dsn, engine, job_id, monkeypatch):
    unmark = JobContext._unmark_steps
    counts = []
    monkeypatch.setattr(JobContext, "_unmark_steps", lambda ctx, each: counts.append(len(each)) or unmark(ctx, each))

    def handler(job, ctx):
        with engine.connect() as connection:
            for totals in ([2, 3, 4], [5, 6]):
                for total in totals:
                    ctx.step(f"{total}", lambda n=total: connection.execute(insert(Invoice).values(total=n)).rowcount)
                connection.commit()
        ctx.sleep("embargo", 0)

    drain(dsn, {KIND: handler})
    assert job(conn, job_id)["status"] == "done"
    assert counts == [3, 2]


def test_committed_connection_that_is_never_closed_returns_to_its_pool(run, dsn):
    engine = create_engine(url_of(dsn))

    def book_and_commit(ctx):
        connection = engine.connect()
        step(ctx, connection, book)
        connection.commit()

    def handler(job, ctx):
        book_and_commit(ctx)
        return engine.pool.checkedout()

    gc.disable()
    try:
        status = run(handler)
    finally:
        gc.enable()
        engine.dispose()
    assert (status.status, status.result) == ("done", 0)


def test_job_finishes_in_the_session_of_its_steps(conn, dsn, engine, job_id):
    def handler(job, ctx):
        with Session(engine) as session, session.begin():
            step(ctx, session, add_and_flush)
            ctx.finish(session)

    drain(dsn, {KIND: handler})
    assert job(conn, job_id)["status"] == "done"
    assert totals(conn) == [1, 2]


def test_autocommit_of_another_driver_stops_nothing(run):
    def handler(job, ctx):
        other = create_engine("sqlite://", connect_args={"isolation_level": None})
        Base.metadata.create_all(other)
        with Session(other) as session:
            step(ctx, session, add_and_flush)
        other.dispose()
        ctx.sleep("embargo", 0)

    assert run(handler).status == "done"


def roll_back_savepoint(ctx, engine):
    with Session(engine) as session, session.begin():
        savepoint = session.begin_nested()
        step(ctx, session, add_and_flush)
        savepoint.rollback()


def commit_only_savepoint(ctx, engine):
    with Session(engine) as session, session.begin_nested():
        step(ctx, session, add)


def commit_after_rollback(ctx, engine):
    with Session(engine) as session:
        step(ctx, session, add)
        session.rollback()
        session.commit()


def roll_back_the_connection(ctx, engine):
    with engine.connect() as connection:
        transaction = connection.begin()
        with Session(connection) as session:
            step(ctx, session, add_and_flush)
        transaction.rollback()
        connection.begin().commit()


def swallow_an_error(ctx, engine):
    def write(session):
        session.execute(text("insert into invoice (total) values (2)"))
        with suppress(DBAPIError):
            session.execute(text("select 1 / 0"))

    with Session(engine) as session:
        step(ctx, session, write)


def keep_no_counts(ctx, engine):
    with Session(engine) as session:
        session.execute(text("set track_counts = off"))
        step(ctx, session, HARMLESS["with"], "read")
        step(ctx, session, add_and_flush)


def use_another_database(ctx, engine):
    other = create_engine("sqlite://")
    Base.metadata.create_all(other)
    with Session(other) as session:
        step(ctx, session, HARMLESS["with"], "read")
        step(ctx, session, add_and_flush)
    other.dispose()


def close_connection(ctx, engine):
    with engine.connect() as connection:
        step(ctx, connection, book)


def write_before_a_failed_savepoint(ctx, engine):
    with engine.connect() as connection:
        step(ctx, connection, lambda each: (book(each), fail_in_savepoint(each)))


def roll_back_and_commit_connection(ctx, engine):
    with engine.connect() as connection:
        step(ctx, connection, book)
        connection.rollback()
        connection.begin().commit()


def roll_back_savepoint_of_connection(ctx, engine):
    with engine.begin() as connection:
        savepoint = connection.begin_nested()
        with connection.begin_nested():
            step(ctx, connection, book)
        savepoint.rollback()


def commit_only_the_joined_session(ctx, engine):
    with engine.connect() as connection:
        connection.begin()
        with Session(connection) as session:
            step(ctx, session, add)
            session.commit()


def commit_only_the_steps_session(ctx, engine):
    def book_in_session(connection):
        with Session(connection) as session, session.begin():
            add(session)

    with engine.connect() as connection:
        connection.begin()
        step(ctx, connection, book_in_session)


def fail_the_commit(ctx, engine):
    with suppress(IntegrityError), engine.begin() as connection:
        step(ctx, connection, book)
        connection.execute(text("create temp table late (n int unique initially deferred)"))
        connection.execute(text("insert into late values (1), (1)"))


@pytest.mark.parametrize(
    "work",
    [
        roll_back_savepoint,
        commit_only_savepoint,
        commit_after_rollback,
        roll_back_the_connection,
        swallow_an_error,
        keep_no_counts,
        use_another_database,
        close_connection,
        write_before_a_failed_savepoint,
        roll_back_and_commit_connection,
        roll_back_savepoint_of_connection,
        commit_only_the_joined_session,
        commit_only_the_steps_session,
        fail_the_commit,
    ],
)
def test_wait_stops_after_rows_were_lost(run, conn, engine, work):
    def handler(job, ctx):
        work(ctx, engine)
        ctx.sleep("embargo", 0)

    assert run(handler).last_error.startswith(STOPPED)
    assert totals(conn) == [1]


def test_login_that_may_not_list_locks_keeps_its_transaction(run, conn, engine):
    def handler(job, ctx):
        with Session(engine) as session:
            session.execute(text("set role mdm_producer"))
            step(ctx, session, add_and_flush)
            session.execute(text("reset role"))
            session.commit()
        ctx.sleep("embargo", 0)

    conn.execute("grant all on invoice to mdm_producer; grant all on all sequences in schema public to mdm_producer")
    conn.execute("revoke execute on function pg_lock_status from public")
    try:
        assert run(handler).last_error is None
    finally:
        conn.execute("grant execute on function pg_lock_status to public")
    assert totals(conn) == [1, 2]


def replace_count(monkeypatch, function):
    for module in (connections, steps):
        monkeypatch.setattr(module, "count_writes", function)


def test_step_with_its_own_transaction_asks_the_server_nothing(run, engine, monkeypatch):
    asked = []
    replace_count(monkeypatch, asked.append)

    def book():
        with Session(engine) as session, session.begin():
            session.get(Invoice, 1)
            add(session)
        with engine.begin() as connection:
            connection.execute(insert(Invoice).values(total=3))

    assert run(lambda job, ctx: ctx.step("invoice", book)).status == "done"
    assert asked == []


@pytest.mark.parametrize("in_step", [False, True])
def test_unclosed_sessions_are_not_kept_alive(run, dsn, in_step):
    engine = create_engine(url_of(dsn), pool_size=1, max_overflow=0, pool_timeout=1)
    alive = weakref.WeakSet()

    def read():
        session = Session(engine)
        alive.add(session)
        session.execute(text("select 1"))

    def read_often():
        for _ in range(3):
            read()
            gc.collect()
        return len(alive)

    status = run(lambda job, ctx: ctx.step("read", read_often) if in_step else read_often())
    engine.dispose()
    assert (status.status, status.result) == ("done", 0)


@pytest.fixture(params=["asyncpg", "psycopg"])
def async_engine(request, dsn):
    return create_async_engine(url_of(dsn, request.param), poolclass=NullPool)


def test_async_wait_stops_after_exactly_the_steps_that_wrote(run, conn, async_engine):
    async def handler(job, ctx):
        for name, function in [*WRITES.items(), *((f"harmless {name}", each) for name, each in HARMLESS.items())]:
            async with AsyncSession(async_engine) as session:
                await session.run_sync(BEFORE["written"])
                await ctx.step(name, partial(session.run_sync, apply, function))
        await ctx.sleep("embargo", 0)

    assert run(handler).last_error.startswith("Contradiction: step 'add' wrote")
    kept = value(conn, "select array_agg(name) from mdm.aa_job_step where mdm._is_handler_step(name)")
    assert set(kept) == {f"harmless {name}" for name in HARMLESS}


def test_async_commit_removes_the_marks_without_blocking_the_loop(run, conn, async_engine, monkeypatch):
    monkeypatch.delattr(JobContext, "_forget_steps")

    async def book(ctx, total):
        async with AsyncSession(async_engine) as session, session.begin():
            await ctx.step(f"invoice {total}", lambda: session.add(Invoice(total=total)))

    async def handler(job, ctx):
        await asyncio.gather(*(book(ctx, total) for total in (2, 3, 4)))
        await ctx.sleep("embargo", 0)

    assert run(handler).status == "done"
    assert totals(conn) == [1, 2, 3, 4]
    assert marks(conn) == 0


def test_async_commit_on_the_way_out_of_a_wait_keeps_the_step(run, conn, async_engine):
    async def handler(job, ctx):
        async with AsyncSession(async_engine) as session:
            try:
                await ctx.step("invoice", lambda: add(session))
                await ctx.sleep("embargo", 0)
            finally:
                await session.commit()

    assert run(handler).status == "done"
    assert totals(conn) == [1, 2]


def test_step_is_not_blamed_for_the_session_of_another_task(run, async_engine):
    async def handler(job, ctx):
        has_added = asyncio.Event()
        calling = asyncio.ensure_future(ctx.step("call", has_added.wait))
        async with AsyncSession(async_engine) as session:
            await asyncio.sleep(0)
            add(session)
            has_added.set()
            await calling
        await ctx.sleep("embargo", 0)

    assert run(handler).status == "done"


def test_plain_session_in_a_thread_of_an_async_handler_is_asked_in_a_thread(run, engine, monkeypatch):
    count_writes = connections.count_writes
    threads = []
    replace_count(monkeypatch, lambda each: threads.append(threading.get_ident()) or count_writes(each))

    async def handler(job, ctx):
        with Session(engine) as session:
            await asyncio.to_thread(BEFORE["written"], session)
            await ctx.step("invoice", lambda: asyncio.to_thread(add_and_flush, session))
        assert threading.get_ident() not in threads
        await ctx.sleep("embargo", 0)

    assert run(handler).last_error.startswith(STOPPED)
    assert len(threads) == 2


def test_retry_stops_at_a_step_that_a_connection_has_lost(run, conn, engine, job_id):
    failures = [ConnectionError()]

    def handler(job, ctx):
        with engine.begin() as connection:
            step(ctx, connection, book)
            if failures:
                raise failures.pop()

    assert run(handler).status == "pending"
    call(conn, "run_job_now", job_id=job_id)
    assert run(handler).last_error.startswith(STOPPED)
    call(conn, "replay_job", job_id=job_id)
    assert run(handler).status == "done"
    assert totals(conn) == [1, 2]


@pytest.mark.parametrize("before", ["new", "written"])
def test_step_that_only_reads_on_a_connection_stops_nothing(run, engine, before):
    def handler(job, ctx):
        for name in ("with", "comment", "lock", "temporary", "failed savepoint"):
            with engine.connect() as connection:
                BEFORE[before](connection)
                step(ctx, connection, HARMLESS[name], name)
        ctx.sleep("embargo", 0)

    assert run(handler).status == "done"


def test_statements_of_the_applications_listeners_are_not_those_of_a_reading_step(run, engine):
    sessions = sessionmaker(engine)
    event.listen(sessions, "after_begin", lambda _, __, each: each.execute(text("select 1")), insert=True)
    event.listen(sessions, "before_flush", lambda session, *_: book(session.connection()))

    def handler(job, ctx):
        with sessions() as session:
            BEFORE["pending"](session)
            step(ctx, session, HARMLESS["autoflush"])
        ctx.sleep("embargo", 0)

    assert run(handler).status == "done"


def commit_in_joined_session(ctx, connection):
    with Session(connection, join_transaction_mode="create_savepoint") as session, session.begin():
        step(ctx, session, add)


@pytest.mark.parametrize("work", [partial(step, function=book), commit_in_joined_session], ids=["plain", "session"])
def test_transaction_of_a_test_counts_as_committed(conn, engine, job_id, work):
    def handler(job, ctx):
        work(ctx, connection)
        ctx.sleep("embargo", 0)

    with engine.begin() as connection:
        run_due(connection, {KIND: handler})
    assert job(conn, job_id)["status"] == "done"
    assert totals(conn) == [1, 2]


def test_async_wait_stops_after_exactly_the_step_that_a_connection_has_lost(run, conn, async_engine):
    async def handler(job, ctx):
        async with async_engine.begin() as connection:
            await ctx.step("committed", partial(connection.run_sync, apply, BEFORE["written"]))
        async with async_engine.connect() as connection:
            await ctx.step("invoice", partial(connection.run_sync, book))
            await ctx.step("read", partial(connection.run_sync, apply, HARMLESS["with"]))
        await ctx.sleep("embargo", 0)

    assert run(handler).last_error.startswith(STOPPED)
    kept = value(conn, "select array_agg(name) from mdm.aa_job_step where mdm._is_handler_step(name)")
    assert set(kept) == {"committed", "read"}
