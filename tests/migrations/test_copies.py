"""Lock keys and limits hold in a database that was copied without its rows, or emptied."""

import subprocess

import pytest

from factories.jobs import claim, enqueue, finish, make_kind, status, value, violations
from installed import program
from runnerkit import drain
from servers.cluster import database

TABLES = "select string_agg(format('%%I.%%I', schemaname, tablename), ', ') from pg_tables where schemaname = %s"
LIMITS = {
    "lock key": ({}, {"lock_key": "account"}),
    "max_running": ({"max_running": 1}, {}),
    "max_rate": ({"max_rate": "1/h"}, {}),
}


@pytest.fixture
def truncated(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute(f"truncate {value(conn, TABLES, 'mdm')} restart identity cascade")
    return fresh_dsn


@pytest.fixture
def schema_only(pg_server, fresh_dsn):
    server = pg_server.server
    text = subprocess.check_output([program(server, "pg_dump"), "--schema-only", fresh_dsn])
    with database(pg_server) as dsn:
        subprocess.check_output([program(server, "psql"), "-X", "-v", "ON_ERROR_STOP=1", dsn], input=text)
        yield dsn


@pytest.fixture(params=["truncated", "schema_only"])
def copy(request):
    return request.getfixturevalue(request.param)


@pytest.mark.parametrize("limit", LIMITS)
def test_first_claim_gets_a_limited_job_and_keeps_the_limit(copy, connect, limit):
    settings, options = LIMITS[limit]
    conn, worker = connect(dsn=copy), connect(dsn=copy, role="mdm_worker")
    kind = make_kind(conn, "sync", **settings)
    first_id = enqueue(conn, kind, **options)
    enqueue(conn, kind, **options)
    assert [job["id"] for job in claim(worker, kind, limit=2)] == [first_id]
    assert claim(worker, kind) == []
    assert violations(conn) == {}


def test_runner_runs_the_jobs_of_a_lock_key(copy, connect):
    conn = connect(dsn=copy)
    kind = make_kind(conn, "sync")
    ids = [enqueue(conn, kind, lock_key="account") for _ in range(3)]
    drain(copy, {kind: lambda job, ctx: None})
    assert [status(conn, job_id) for job_id in ids] == ["done"] * 3


@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_claim_does_not_wait_for_the_claim_that_creates_the_lock_rows(truncated, connect, ending):
    conn, creator = connect(dsn=truncated), connect(dsn=truncated, autocommit=False)
    kind = make_kind(conn, "sync", max_running=1)
    enqueue(conn, kind)
    enqueue(conn, kind)
    plain_id = enqueue(conn, make_kind(conn, "plain"))
    [first] = claim(creator, kind)

    conn.execute("set statement_timeout = '20s'")
    assert [job["id"] for job in claim(conn, kind, "plain", worker_id="w2", limit=3)] == [plain_id]

    getattr(creator, ending)()
    if ending == "commit":
        finish(conn, first)
    assert len(claim(conn, kind, worker_id="w2", limit=2)) == 1
