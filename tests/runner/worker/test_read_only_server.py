"""After a failover, the database's address may lead to a standby for a while. No handler gets such a connection."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from devkit import devserver
from devkit.devserver import Server
from factories.jobs import Connection, enqueue, job, make_kind, status, value
from jobrunner import Jobs
from jobrunner.db.connect import Target
from jobrunner.db.session import Session
from jobrunner.job import Context, Job
from runnerkit import drain, eventually, said, serving
from servers.cluster import OPTIONS, running_server

pytestmark = pytest.mark.any_version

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
        else:
            ctx.connection().execute(INSERT)

    async def write_async(ctx: Context) -> None:
        await asyncio.to_thread(write, ctx)

    def write_bulk(ctx: Any, items: list[Item]) -> None:
        write(ctx)

    if style == "bulk":
        jobs.bulk(Item, name=KIND)(write_bulk)
    else:
        jobs.handler(KIND)(write_async if style == "async" else write)
    return jobs


@pytest.mark.slow
@pytest.mark.parametrize(
    ("style", "pooler"), [("plain", False), ("plain", True), ("chunk", False), ("async", False), ("bulk", False)]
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


def test_session_that_is_read_only_by_default_is_closed(dsn: str) -> None:
    session = Session(Target(make_conninfo(dsn, options="-c default_transaction_read_only=on")), "test")
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        session.begin_writable(10)
    assert session.current is None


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
