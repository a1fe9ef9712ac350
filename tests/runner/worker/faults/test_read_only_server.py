"""After a failover, the database's address may lead to a standby for a while. No handler gets such a connection."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest
import sqlalchemy
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from celerykit import all_jobs, shop_of
from devkit import devserver
from devkit.devserver import Server
from factories.jobs import Connection, enqueue, job, make_kind, status, value
from factories.waits import open_wait, start_parent
from jobrunner import Jobs, Snooze
from jobrunner.db.connect import Target
from jobrunner.db.queries.process import sign_off
from jobrunner.db.reconnect import OutageTracker, is_transient
from jobrunner.db.session import Session
from jobrunner.model.job import Context, Job
from jobrunner.util.free_retry_count import MAX_IN_A_ROW
from jobrunner.worker.claim.wakeups.listener import Listener
from jobrunner.worker.config import RunnerConfig
from runnerkit import drain, eventually, jobrunner, said, serving
from servers.cluster import OPTIONS, make_logins, running_server
from servers.pgbouncer import pgbouncer, through

KIND = "writes"
INSERT = "insert into public.effect default values"


@dataclass
class Item:
    n: int = 0


@pytest.fixture(scope="module")
def standby() -> Iterator[Server]:
    with running_server(migrated=True) as server:
        with psycopg.connect(server.dsn(), autocommit=True) as conn:
            conn.execute("create table public.effect ()")
        devserver.stop(server)
        (server.data / "standby.signal").touch()
        devserver.start(server.base, options=OPTIONS)
        yield server
        devserver.stop(server)  # SQL coverage cannot be read from a standby


def point(address: Path, server: Server) -> None:
    """Send new connections to the server, and leave open ones alone."""
    link = address.with_name("next")
    link.symlink_to(server.socket_dir)
    link.replace(address)


def handlers(style: str, before: Callable[[], None]) -> Any:
    jobs = Jobs()

    def write(ctx: Any) -> None:
        before()
        if style == "chunk":
            with ctx.chunk() as chunk:
                chunk.connection.execute(INSERT)
        elif style in ("write", "bulk write"):
            ctx.write(INSERT)
        else:
            if style == "step":
                ctx.step("first", lambda: 1)
            ctx.connection().execute(INSERT)

    async def write_async(ctx: Context) -> None:
        await asyncio.to_thread(write, ctx)

    def write_bulk(ctx: Any, items: list[Item]) -> None:
        write(ctx)

    if style.startswith("bulk"):
        jobs.bulk(Item, name=KIND)(write_bulk)
    else:
        jobs.handler(KIND)(write_async if style == "async" else write)
    return jobs


@pytest.mark.slow
@pytest.mark.parametrize(
    ("style", "pooler"),
    [
        ("plain", True),
        *((style, False) for style in ("plain", "chunk", "async", "bulk", "write", "bulk write", "step")),
    ],
)
def test_job_waits_for_the_primary_and_keeps_its_attempt(
    migrated_server: Server,
    standby: Server,
    connect: Callable[..., Connection],
    lines: pytest.LogCaptureFixture,
    tmp_path_factory: pytest.TempPathFactory,
    style: str,
    pooler: bool,
) -> None:
    conn = connect(dsn=migrated_server.dsn())
    conn.execute("create table public.effect ()")
    make_kind(conn, KIND, max_attempts=1)
    address = tmp_path_factory.mktemp("ha") / "db"
    point(address, migrated_server)
    dsn = make_conninfo(migrated_server.dsn(), host=str(address))
    failovers = [standby]

    def fail_over_once() -> None:
        if failovers:
            point(address, failovers.pop())

    with serving(dsn, handlers(style, fail_over_once), target=Target(dsn, pooler=pooler)):
        first = enqueue(conn, KIND)
        eventually(lambda: said(lines, "database_lost") or status(conn, first) == "dlq")
        point(address, migrated_server)
        ids = [first, enqueue(conn, KIND)]
        eventually(lambda: all(status(conn, job_id) in ("done", "dlq") for job_id in ids))
    assert [(status(conn, job_id), job(conn, job_id)["attempts"]) for job_id in ids] == [("done", 1)] * 2
    assert value(conn, "select count(*) from public.effect") == 2
    assert said(lines, "database_lost")[0]["sqlstate"] == "25006"


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True])
def test_resumed_workflow_keeps_its_attempt_at_a_standby_that_has_not_seen_its_claim(
    migrated_server, standby, connect, lines, tmp_path_factory, is_async
):
    conn = connect(dsn=migrated_server.dsn())
    make_kind(conn, KIND, max_attempts=1)
    address = tmp_path_factory.mktemp("ha") / "db"
    point(address, migrated_server)
    dsn = make_conninfo(migrated_server.dsn(), host=str(address))
    runs = []

    def page():
        return [{"number": n, "name": f"entity {n}"} for n in range(200)]  # too large to come with the claim

    def fail_over_in_second_run():
        runs.append(None)
        if len(runs) == 2:
            point(address, standby)
            conn.execute(
                "select pg_terminate_backend(pid, 10000) from pg_stat_activity"
                " where backend_type = 'client backend' and pid <> pg_backend_pid()"
            )

    def plain(ctx):
        fail_over_in_second_run()
        rows = ctx.step("page", page)
        ctx.sleep("nap", 0)
        return len(rows)

    async def concurrent(ctx):
        fail_over_in_second_run()
        rows = await ctx.step("page", page)
        await ctx.sleep("nap", 0)
        return len(rows)

    def has_asked_standby():
        return "mdm.get_history(p_job_id" in log.read_text()[logged:]

    log = standby.base / "log"
    logged = len(log.read_text())
    jobs = Jobs()
    jobs.handler(KIND)(concurrent if is_async else plain)
    with serving(dsn, jobs):
        job_id = enqueue(conn, KIND)
        eventually(has_asked_standby)
        point(address, migrated_server)
        eventually(lambda: status(conn, job_id) in ("done", "dlq"))
    found = jobs.status(conn, job_id)
    assert (found.status, found.result, found.errors) == ("done", 200, [])


@pytest.mark.slow
@pytest.mark.parametrize("call", ["get_history(1, 1)", "get_waits(1, 1)", "wait_for_jobs(1, 1, 'nap', '[]')"])
def test_standby_does_not_call_the_lease_of_a_workflow_lost(standby, connect, call):
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        connect(dsn=standby.dsn()).execute(f"select mdm.{call}")


def test_session_that_is_read_only_by_default_is_closed(dsn: str) -> None:
    session = Session(Target(make_conninfo(dsn, options="-c default_transaction_read_only=on")), "test")
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        session.lend_writable(10)
    assert session.current is None


def test_listener_that_connects_to_a_read_only_server_does_not_end_the_outage(dsn, lines):
    target = Target(make_conninfo(dsn, options="-c default_transaction_read_only=on"))
    outages, claims = OutageTracker(), Session(target, "fetcher")
    listener = Listener(RunnerConfig(target=target, listen=target, handlers={}), claims, outages)
    with closing(claims):
        for _ in range(2):  # each refusal closes the connection, so the listener connects again
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction) as raised:
                claims.run(sign_off(runner_id="gone"))
            outages.failed(raised.value)
            eventually(lambda: listener.wait(0.05))  # its test notification
    assert [record.getMessage() for record in lines.records] == ["database_lost"]


@pytest.mark.parametrize(
    ("read_only", "is_shared", "is_back"), [("off", True, True), ("on", True, False), ("on", False, True)]
)
def test_listener_that_was_cut_off_is_back_unless_its_claims_cannot_write(
    conn, dsn, lines, read_only, is_shared, is_back
):
    listen = Target(make_conninfo(dsn, options=f"-c default_transaction_read_only={read_only}"))
    target = listen if is_shared else Target(dsn)
    claims = Session(target, "fetcher")
    listener = Listener(RunnerConfig(target=target, listen=listen, handlers={}), claims, OutageTracker())
    with closing(listener.sessions[0]) as session:
        eventually(lambda: listener.wait(0.05))
        conn.execute("select pg_terminate_backend(%s)", [session.backend_pid])
        eventually(lambda: listener.wait(0.05))  # the test notification of its next connection
        assert said(lines, "database_lost")
        assert bool(said(lines, "database_back")) == is_back
        session.connection().execute("set default_transaction_read_only = off")
        listener.wait(0)
        assert len(said(lines, "database_back")) == 1


@pytest.mark.parametrize("setting", ["transaction_read_only", "default_transaction_read_only"])
def test_handler_that_makes_its_own_transaction_read_only_fails(conn: Connection, dsn: str, setting: str) -> None:
    job_id = enqueue(conn, make_kind(conn, KIND, max_attempts=1))

    def handler(job: Job, ctx: Context) -> None:
        ctx.connection().execute("select set_config(%s, 'on', false)", [setting])
        if setting == "default_transaction_read_only":
            ctx.connection().commit()
        ctx.connection().execute("create table public.effect ()")

    drain(dsn, {KIND: handler})
    assert status(conn, job_id) == "dlq"
    assert "ReadOnlySqlTransaction" in job(conn, job_id)["last_error"]


@dataclass
class Failover:
    """An application's address that leads to the standby until `end`."""

    conn: Connection
    primary: Server
    address: Path

    @property
    def where(self) -> dict[str, Any]:
        return conninfo_to_dict(self.primary.dsn()) | {"host": str(self.address)}

    def engine_options(self, driver: str) -> dict[str, Any]:
        where = self.where
        url = f"postgresql+{driver}://{where['user']}@/{where['dbname']}"
        if driver == "pg8000":
            return {"url": url, "connect_args": {"unix_sock": f"{self.address}/.s.PGSQL.{where['port']}"}}
        return {"url": url, "connect_args": {"host": where["host"], "port": int(where["port"])}}

    def check(self) -> None:
        """A job meets the standby. Neither it nor a later job loses an attempt."""
        conn = self.conn
        first = enqueue(conn, KIND)
        eventually(lambda: job(conn, first)["last_error"])
        point(self.address, self.primary)
        ids = [first, enqueue(conn, KIND)]
        eventually(lambda: all(status(conn, job_id) in ("done", "dlq") for job_id in ids))
        assert [(status(conn, job_id), job(conn, job_id)["attempts"]) for job_id in ids] == [("done", 1)] * 2
        assert value(conn, "select count(*) from public.effect") == 2


@pytest.fixture
def failover(
    migrated_server: Server,
    standby: Server,
    connect: Callable[..., Connection],
    tmp_path_factory: pytest.TempPathFactory,
) -> Failover:
    conn = connect(dsn=migrated_server.dsn())
    conn.execute("create table public.effect ()")
    make_kind(conn, KIND, max_attempts=1)
    address = tmp_path_factory.mktemp("ha") / "db"
    point(address, standby)
    return Failover(conn, migrated_server, address)


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "pg8000"])
def test_sqlalchemy_drops_its_connection_and_the_job_keeps_its_attempt(failover: Failover, driver: str) -> None:
    engine = sqlalchemy.create_engine(**failover.engine_options(driver))
    jobs = Jobs()

    @jobs.handler(KIND, retry_on=KeyError)
    def write(ctx: Context) -> None:
        with engine.begin() as connection:
            connection.exec_driver_sql(INSERT)
            ctx.finish(connection)

    with serving(failover.primary.dsn(), jobs):
        failover.check()
    engine.dispose()


@pytest.mark.slow
@pytest.mark.parametrize("isolation", ["READ COMMITTED", "SERIALIZABLE"])
def test_async_sqlalchemy_drops_its_connection_and_the_job_keeps_its_attempt(
    failover: Failover, isolation: str
) -> None:
    engine = create_async_engine(**failover.engine_options("asyncpg"), isolation_level=isolation)

    async def write(job: Job, ctx: Context) -> None:
        async with engine.begin() as connection:
            await connection.exec_driver_sql(INSERT)
        await engine.dispose()  # while its loop still runs

    with serving(failover.primary.dsn(), {KIND: write}):
        failover.check()


@pytest.mark.slow
@pytest.mark.parametrize(("acks_late", "state", "runs"), [(True, "SUCCESS", 2), (False, "FAILURE", 1)])
def test_celery_task_runs_again_only_with_acks_late(failover: Failover, acks_late: bool, state: str, runs: int) -> None:
    engine = sqlalchemy.create_engine(**failover.engine_options("psycopg"))
    make_logins(failover.conn)
    started, failed = [], []
    with shop_of(failover.primary.dsn()) as shop:

        @shop.task(name="write", acks_late=acks_late, on_failure=lambda *details: failed.append(details))
        def write(name: str) -> None:
            started.append(name)
            with engine.begin() as connection:
                point(failover.address, failover.primary)
                connection.exec_driver_sql(INSERT)

        shop.deploy()
        first = write.delay("first")
        shop.work(wait=True)
        later = write.delay("later")
        shop.work()
        assert (first.state, later.state) == (state, "SUCCESS")
    engine.dispose()
    assert started == ["first"] * runs + ["later"]
    assert len(failed) == (state == "FAILURE")
    assert [each["attempts"] for each in all_jobs(failover.conn)] == [1, 1]


@pytest.mark.slow
def test_handler_that_always_writes_to_a_replica_fails_in_the_end(failover: Failover) -> None:
    engine = sqlalchemy.create_engine(**failover.engine_options("psycopg"))
    job_id = enqueue(failover.conn, KIND)
    snoozes = MAX_IN_A_ROW + 1
    runs = []

    def write(job: Job, ctx: Context) -> None:
        runs.append(job.attempts)
        if len(runs) <= snoozes:
            raise Snooze(0, "the export is not ready")
        with engine.begin() as connection:
            connection.exec_driver_sql(INSERT)

    with serving(failover.primary.dsn(), {KIND: write}):
        eventually(lambda: skip_delay(failover.conn) or status(failover.conn, job_id) == "dlq")
    assert runs == [1] * (snoozes + MAX_IN_A_ROW + 1)


def skip_delay(conn: Connection) -> None:
    conn.execute("update mdm.aa_job set available_at = now() where status = 'pending' and available_at > now()")
    conn.execute("select pg_notify('mdm_jobs', %s)", [KIND])


def test_wait_gives_a_workflow_its_whole_allowance_back(conn: Connection) -> None:
    parent = start_parent(conn)
    conn.execute("update mdm.aa_job set last_error = 'released: ReadOnlyStandby_19: the last failover'")
    open_wait(conn, parent, {"job_kind": make_kind(conn, KIND)})
    assert job(conn, parent["id"])["last_error"] is None


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "pg8000"])
def test_serializable_connection_notices_a_standby(failover: Failover, driver: str) -> None:
    engine = sqlalchemy.create_engine(**failover.engine_options(driver), isolation_level="SERIALIZABLE")
    with serving(failover.primary.dsn(), {KIND: writer(engine)}):
        failover.check()
    engine.dispose()


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["psycopg", "pg8000"])
def test_handler_that_enqueues_on_a_standby_keeps_its_attempt(failover: Failover, driver: str) -> None:
    engine = sqlalchemy.create_engine(**failover.engine_options(driver))

    def write(job: Job, ctx: Context) -> None:
        with engine.begin() as connection:
            connection.exec_driver_sql("select mdm.enqueue_job(p_job_kind => 'reindex')")
            connection.exec_driver_sql(INSERT)

    with serving(failover.primary.dsn(), {KIND: write}):
        failover.check()
    engine.dispose()


@pytest.mark.slow
def test_runner_leaves_a_standby_that_refuses_to_read_an_unlogged_table(standby: Server, lines) -> None:
    session = Session(Target(standby.dsn()), "heartbeat")
    with pytest.raises(psycopg.errors.FeatureNotSupported) as raised:
        session.run(sign_off(runner_id="gone"))
    assert session.current is None
    assert is_transient(raised.value)
    OutageTracker().failed(raised.value)
    assert "connect to the primary" in said(lines, "database_lost")[0]["remedy"]


@pytest.mark.slow
def test_producer_that_enqueues_on_a_standby_is_told_so(standby: Server) -> None:
    @Jobs().handler("reindex")
    def reindex() -> None: ...

    with psycopg.connect(standby.dsn()) as conn, pytest.raises(psycopg.Error, match="read-only standby"):
        reindex.enqueue(conn)


@pytest.mark.slow
def test_other_unsupported_statement_on_a_standby_fails(failover: Failover, lines: pytest.LogCaptureFixture) -> None:
    engine = sqlalchemy.create_engine(**failover.engine_options("psycopg"))
    job_id = enqueue(failover.conn, KIND)
    drain(failover.primary.dsn(), {KIND: writer(engine, "select count(*) from public.effect for update")})
    engine.dispose()
    assert "FeatureNotSupported" in job(failover.conn, job_id)["last_error"]
    assert said(lines, "job_dead")[0]["remedy"] is None


@pytest.mark.slow
@pytest.mark.parametrize("statement", [INSERT, "begin isolation level serializable"])
def test_log_names_the_remedy_for_a_drivers_own_connection(
    failover: Failover, lines: pytest.LogCaptureFixture, statement: str
) -> None:
    enqueue(failover.conn, KIND)
    with psycopg.connect(**failover.where, autocommit=True) as own:
        drain(failover.primary.dsn(), {KIND: lambda job, ctx: own.execute(statement)})
    assert "target_session_attrs=read-write" in said(lines, "job_dead")[0]["remedy"]


def writer(engine: sqlalchemy.Engine, statement: str = INSERT) -> Callable[[Job, Context], None]:
    def write(job: Job, ctx: Context) -> None:
        with engine.begin() as connection:
            connection.exec_driver_sql(statement)

    return write


@pytest.fixture
def pooler(failover: Failover, standby: Server) -> Iterator[dict[str, Any]]:
    """A PgBouncer that has moved from the primary to the standby, and still tells its clients the primary's state."""
    failover.address = standby.base / "address"  # where PgBouncer's user can read it
    point(failover.address, failover.primary)
    behind = SimpleNamespace(socket_dir=failover.address, port=standby.port, superuser=standby.superuser)
    with pgbouncer(behind, servers=1, settings="server_lifetime = 0") as port:
        dsn = make_conninfo(through(standby.dsn(), port), connect_timeout=20)
        with psycopg.connect(dsn) as client:
            client.execute("select")
        point(failover.address, standby)
        with psycopg.connect(dsn) as client:
            assert client.execute("select pg_is_in_recovery()").fetchone() == (True,)
            assert client.info.parameter_status("in_hot_standby") != "on"
        yield conninfo_to_dict(dsn)


@pytest.mark.slow
@pytest.mark.parametrize("isolation", ["READ COMMITTED", "AUTOCOMMIT"])
def test_sqlalchemy_notices_a_standby_behind_a_pooler(
    failover: Failover, pooler: dict[str, Any], isolation: str
) -> None:
    engine = sqlalchemy.create_engine("postgresql+psycopg://", connect_args=pooler, isolation_level=isolation)
    jobs = Jobs()
    jobs.handler(KIND, retry_on=KeyError)(writer(engine))
    with serving(failover.primary.dsn(), jobs):
        failover.check()
    engine.dispose()


@pytest.mark.slow
def test_async_sqlalchemy_notices_a_standby_behind_a_pooler(failover: Failover, pooler: dict[str, Any]) -> None:
    engine = create_async_engine("postgresql+psycopg://", connect_args=pooler)

    async def write(job: Job, ctx: Context) -> None:
        async with AsyncSession(engine) as session, session.begin(), session.begin_nested():
            await session.execute(sqlalchemy.text(INSERT))
        await engine.dispose()

    with serving(failover.primary.dsn(), {KIND: write}):
        failover.check()


def test_handler_that_makes_its_sqlalchemy_transaction_read_only_fails(conn: Connection, dsn: str) -> None:
    engine = sqlalchemy.create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(dsn))
    job_id = enqueue(conn, make_kind(conn, KIND, max_attempts=1))

    def handler(job: Job, ctx: Context) -> None:
        with engine.begin() as connection:
            connection.exec_driver_sql("set transaction read only")
            connection.exec_driver_sql("create table public.effect ()")

    drain(dsn, {KIND: handler})
    engine.dispose()
    assert status(conn, job_id) == "dlq"


DJANGO_SETTINGS = """
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "CONN_MAX_AGE": None, "NAME": "%(dbname)s",
                         "HOST": "%(host)s", "PORT": "%(port)s", "USER": "%(user)s"}}
"""
SERIALIZABLE = """
from django.db.backends.postgresql.psycopg_any import IsolationLevel
DATABASES["default"]["OPTIONS"] = {"isolation_level": IsolationLevel.SERIALIZABLE}
"""
DJANGO_HANDLERS = f"""
import os
from asgiref.sync import sync_to_async
from django.db import connection, transaction

def write(job, ctx):
    with transaction.atomic(), connection.cursor() as cursor:
        if job.payload.get("read_only"):
            cursor.execute("set transaction read only")
        cursor.execute("{INSERT}")

def write_in_autocommit(job, ctx):
    with connection.cursor() as cursor:
        if job.payload.get("read_only"):
            cursor.execute("begin read only")
        cursor.execute("{INSERT}")

async def write_async(job, ctx):
    await sync_to_async(write)(job, ctx)

HANDLERS = dict({KIND}=globals()[os.environ["HANDLER"]])
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("handler", "setup"),
    [
        ("write", "direct"),
        ("write_async", "direct"),
        ("write", "serializable"),
        ("write", "pooler"),
        ("write_in_autocommit", "pooler"),
    ],
)
def test_django_drops_its_connection_and_the_job_keeps_its_attempt(
    failover: Failover, tmp_path: Path, request: pytest.FixtureRequest, handler: str, setup: str
) -> None:
    where = request.getfixturevalue("pooler") if setup == "pooler" else failover.where
    (tmp_path / "mysettings.py").write_text(DJANGO_SETTINGS % where + (SERIALIZABLE if setup == "serializable" else ""))
    (tmp_path / "myjobs.py").write_text(DJANGO_HANDLERS)
    environ = {"PYTHONPATH": str(tmp_path), "DJANGO_SETTINGS_MODULE": "mysettings", "HANDLER": handler}
    with jobrunner(failover.primary.dsn(), "--handlers", "myjobs", "--kinds", KIND, "--concurrency", "1", **environ):
        failover.check()
        own_fault = enqueue(failover.conn, KIND, {"read_only": True})
        eventually(lambda: job(failover.conn, own_fault)["last_error"])
        assert status(failover.conn, own_fault) == "dlq"
