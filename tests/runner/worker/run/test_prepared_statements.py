"""No statement that one job has prepared fails a later job, whatever has changed in between."""

from dataclasses import dataclass

import pytest

from factories.jobs import enqueue, enqueue_many, make_kind, statuses, value
from jobrunner import Jobs
from runnerkit import drain, eventually, serving

READ = "select * from public.item where id = %s"
PREPARED = "select count(*) from pg_prepared_statements where starts_with(statement, 'select * from public.item')"
REPEATS = 8  # psycopg prepares a statement at its sixth use


@dataclass
class Nothing:
    pass


@pytest.fixture(autouse=True)
def item(conn):
    make_kind(conn, "read", max_attempts=1)
    conn.execute("create table public.item as select 1 as id")


def read(connection):
    for _ in range(REPEATS):
        connection.execute(READ, [1])


def in_transaction(job, ctx):
    read(ctx.connection())


def in_chunk(job, ctx):
    with ctx.chunk() as chunk:
        read(chunk.connection)


def in_last_chunk(job, ctx):
    with ctx.chunk() as chunk:
        read(chunk.connection)
        chunk.finish()


def in_step(job, ctx):
    ctx.step("read", lambda: in_chunk(job, ctx))


def on_request(job, ctx):
    ctx.connection().execute(READ, [1], prepare=True)


def with_own_threshold(job, ctx):
    assert ctx.connection().prepare_threshold == 5
    ctx.connection().prepare_threshold = 0
    ctx.connection().execute(READ, [1])


def in_sql(job, ctx):
    ctx.connection().execute("prepare mine as select * from public.item")
    ctx.connection().execute("execute mine")


jobs = Jobs()


@jobs.bulk(Nothing, size=2)
def in_bulk(ctx, items):
    read(ctx.connection())


@pytest.mark.parametrize(
    "handler",
    [in_transaction, in_chunk, in_last_chunk, in_step, on_request, with_own_threshold, in_sql, jobs["in_bulk"]],
)
def test_jobs_succeed_after_a_migration(conn, dsn, handler):
    with serving(dsn, {"read": handler}):
        for column in ("note", "price", "weight"):
            enqueue_many(conn, "read", 2)
            eventually(lambda: statuses(conn).keys() <= {"done", "dlq"})
            conn.execute(f"alter table public.item add {column} text")
    assert statuses(conn) == {"done": 6}


def test_failed_job_leaves_no_prepared_statement(conn, dsn):
    def fails(job, ctx):
        assert value(ctx.connection(), PREPARED) == 0
        read(ctx.connection())
        assert value(ctx.connection(), PREPARED) == 1
        raise RuntimeError("the API is down")

    enqueue_many(conn, "read", 2)
    drain(dsn, {"read": fails})
    assert value(conn, "select count(*) from mdm.aa_job where last_error ~ 'the API is down'") == 2


def test_long_job_goes_on_after_a_migration_between_its_chunks(conn, dsn):
    def long_job(job, ctx):
        for column in ("note", "price", "weight"):
            with ctx.chunk() as chunk:
                read(chunk.connection)
                assert value(chunk.connection, PREPARED) == 1
            conn.execute(f"alter table public.item add {column} text")

    enqueue(conn, "read")
    drain(dsn, {"read": long_job})
    assert statuses(conn) == {"done": 1}


def test_statement_prepared_in_sql_lasts_for_all_chunks_of_its_job(conn, dsn):
    def long_job(job, ctx):
        for statement in ("prepare mine as select 1", "execute mine"):
            with ctx.chunk() as chunk:
                chunk.connection.execute(statement)

    enqueue(conn, "read")
    drain(dsn, {"read": long_job})
    assert statuses(conn) == {"done": 1}


def test_jobs_of_customers_with_their_own_schemas_share_a_connection(conn, dsn):
    def for_customer(job, ctx):
        customer = f"customer_{job.id}"
        ctx.connection().execute(f"create schema {customer}; set local search_path = {customer}")
        ctx.connection().execute("create type state as enum ('new'); create table item as select 'new'::state as state")
        for _ in range(REPEATS):
            ctx.connection().execute("select state from item")

    ids = [enqueue(conn, "read") for _ in range(2)]
    drain(dsn, {"read": for_customer})
    for job_id in ids:
        conn.execute(f"drop schema if exists customer_{job_id} cascade")
    assert statuses(conn) == {"done": 2}
