"""The connection that a handler borrows: its transactions belong to the job, also under an ORM."""

import logging
from collections.abc import Callable
from typing import Any

import psycopg
import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session
from sqlalchemy.pool import StaticPool

from factories.jobs import Connection, enqueue, enqueue_many, job, make_due, make_kind, value
from jobrunner.model.job import Context, Job
from jobrunner.worker import reporter, runner
from runnerkit import drain, said

KIND = "tried"
INSERT = "insert into public.points (customer) values ('dup')"


@pytest.fixture(autouse=True)
def points(conn: Connection) -> Any:
    """A table of the application, and a kind that tries three times."""
    make_kind(conn, KIND, base_delay="1 hour", max_delay="6 hours", max_attempts=3)
    conn.execute("create table public.points (id int generated always as identity, customer text)")
    yield
    conn.execute("drop table public.points")


def run_out_of_attempts(conn: Connection, dsn: str, handler: Callable[[Job, Context], None]) -> str:
    """Run a job until it is dead; gives its last error."""
    job_id = enqueue(conn, KIND)
    for _ in range(3):
        make_due(conn, job_id)
        drain(dsn, {KIND: handler})
    row = job(conn, job_id)
    assert (row["status"], row["attempts"]) == ("dlq", 3)
    return str(row["last_error"])


def sqlalchemy_session(job: Job, ctx: Context) -> None:
    engine = create_engine("postgresql+psycopg://", creator=ctx.connection, poolclass=StaticPool)
    with Session(engine) as session:
        session.execute(text(INSERT))
        raise RuntimeError("the API is down")


def commits_in_a_savepoint(job: Job, ctx: Context) -> None:
    with ctx.connection().transaction():
        ctx.connection().execute(INSERT)
        ctx.connection().commit()


def rolls_back(job: Job, ctx: Context) -> None:
    ctx.connection().execute(INSERT)
    ctx.connection().rollback()


def leaves_its_block(job: Job, ctx: Context) -> None:
    with ctx.connection() as given:
        given.execute(INSERT)


def commits_a_chunk(job: Job, ctx: Context) -> None:
    with ctx.chunk() as chunk:
        chunk.connection.execute(INSERT)
        chunk.connection.commit()


@pytest.mark.parametrize(
    ("handler", "advice"),
    [
        (sqlalchemy_session, "With an ORM, open your own session and call ctx.finish(session)"),
        (commits_in_a_savepoint, "commit() forbidden"),
        (rolls_back, "use `with connection.transaction()`"),
        (leaves_its_block, "the runner commits when your handler returns"),
        (commits_a_chunk, "commit() on the job's connection: "),
    ],
)
def test_lent_connection_keeps_nothing_of_three_failed_attempts(
    conn: Connection, dsn: str, handler: Callable[[Job, Context], None], advice: str
) -> None:
    assert advice in run_out_of_attempts(conn, dsn, handler)
    assert value(conn, "select count(*) from public.points") == 0


def test_lent_connection_has_savepoints(conn: Connection, dsn: str) -> None:
    enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        given = ctx.connection()
        with given.transaction():
            given.execute(INSERT)
        with pytest.raises(psycopg.errors.DivisionByZero), given.transaction():
            given.execute(INSERT)
            given.execute("select 1/0")
        with given.transaction(force_rollback=True):
            given.execute(INSERT)

    assert drain(dsn, {KIND: handler}).done == 1
    assert value(conn, "select count(*) from public.points") == 1


def test_lent_connection_that_was_committed_with_sql_is_told_when_the_job_fails(
    conn: Connection, dsn: str, lines: pytest.LogCaptureFixture
) -> None:
    job_id = enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        ctx.connection().execute("commit")
        raise ValueError("broken")

    assert drain(dsn, {KIND: handler}).failed == 1
    assert [line["job_id"] for line in said(lines, "handler_committed")] == [job_id]


@pytest.mark.parametrize(
    ("end", "state", "rows"), [("returns", "done", 2), ("raises", "pending", 1), ("lost", "running", 0)]
)
def test_commit_needs_the_lease_and_begins_a_new_transaction(
    conn: Connection, dsn: str, lines: pytest.LogCaptureFixture, end: str, state: str, rows: int
) -> None:
    job_id = enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        given = ctx.connection()
        given.execute(INSERT)
        if end == "lost":
            conn.execute("update mdm.aa_job set lease_no = lease_no + 1")
        try:
            given.commit()
        finally:
            given.execute(INSERT)
        if end == "raises":
            raise ValueError

    drain(dsn, {KIND: handler})
    assert (job(conn, job_id)["status"], value(conn, "select count(*) from public.points")) == (state, rows)
    assert len(said(lines, "handler_committed")) == 1


def test_jobs_that_commit_in_quick_succession_share_a_log_line(conn: Connection, dsn: str, lines, monkeypatch):
    monkeypatch.setattr(reporter, "GATHER_SECONDS", 3600)
    monkeypatch.setattr(runner, "FAST_TICK_SECONDS", 0.5)

    def begin(job, ctx):
        ctx.connection()

    make_kind(conn, "logged")
    enqueue_many(conn, "logged", 30)
    with lines.at_level(logging.INFO, "jobrunner"):
        totals = drain(dsn, {"logged": begin})
    alone, shared = said(lines, "job_done"), said(lines, "jobs_done")
    assert alone  # the first job waits for no other
    assert shared
    assert totals.done == len(alone) + sum(line["count"] for line in shared) == 30
