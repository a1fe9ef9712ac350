"""A real copy under another name, with real runners: nothing runs there until somebody decides."""

import asyncio
from contextlib import ExitStack

import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from copies import copy_database
from factories.jobs import call, enqueue, make_kind, make_tenant, status, value
from factories.outbox import make_endpoint, make_event
from jobrunner import Jobs, schema, testing
from runnerkit import drain, eventually, jobrunner, options, run
from scraped import get
from servers.cluster import database
from stages import port_of

NOOP = {"noop": lambda job, ctx: None}
SECTION = "docs/operate/copies.md#take-over-or-clear-the-jobs"


def as_worker(dsn):
    return make_conninfo(dsn, user="test_mdm_worker")


@pytest.fixture
def production(fresh_dsn, connect):
    """A connection to a database that a runner has served."""
    conn = connect(dsn=fresh_dsn)
    make_kind(conn, "noop")
    with jobrunner(as_worker(fresh_dsn), *options(["noop"])):
        eventually(lambda: value(conn, "select mdm.count_runners('noop')"))
    return conn


@pytest.fixture
def clone(pg_server):
    """Return a function that makes a database from a template."""
    with ExitStack() as stack:
        yield lambda dsn: stack.enter_context(database(pg_server, conninfo_to_dict(dsn)["dbname"]))


@pytest.mark.parametrize("more", [(), ("--processes", "1")], ids=" ".join)
def test_runner_waits_unready_until_the_takeover(production, fresh_dsn, clone, connect, more):
    job_id = enqueue(production, "noop")
    dsn = clone(fresh_dsn)
    conn = connect(dsn=dsn)

    code, _, log = run(as_worker(dsn), *options(["noop"], "--drain", *more))
    assert code == 1
    assert SECTION in log.splitlines()[-1]
    assert SECTION in run(dsn, "status")[1]

    with jobrunner(as_worker(dsn), *options(["noop"], "--metrics-port", "0", *more)) as command:
        eventually(lambda: command.events("database_is_copy"))
        eventually(lambda: get(port_of(command), "/readyz")[0] == 503)
        assert status(conn, job_id) == "pending"
        conn.execute("select mdm.take_over_jobs()")
        eventually(lambda: status(conn, job_id) == "done")
        eventually(lambda: get(port_of(command), "/readyz")[0] == 200)
        assert command.events("database_lost") == []


def test_application_starts_in_a_copy(production, fresh_dsn, clone, connect, lines):
    jobs = Jobs()

    @jobs.handler
    def noop() -> None: ...

    job_id = enqueue(production, "noop")
    dsn = clone(fresh_dsn)
    conn = connect(dsn=dsn)

    async def application():
        async with jobs.running(dsn):
            await asyncio.to_thread(eventually, lambda: "database_is_copy" in lines.text)

    asyncio.run(application())
    assert status(conn, job_id) == "pending"


def test_cleared_dump_tries_no_delivery_to_productions_endpoint(pg_server, production, fresh_dsn, empty_dsn, connect):
    tenant_id = make_tenant(production)
    make_endpoint(production, tenant_id)
    make_event(production, tenant_id)
    call(production, "set_schedule", name="nightly", cron="@daily", job_kind="noop")
    copy_database(pg_server.server, fresh_dsn, empty_dsn, "-O -x")
    schema.migrate(empty_dsn)
    conn = connect(dsn=empty_dsn)
    assert value(conn, "select count(*) from mdm.job_incidents() where name = 'copied_database'") == 1

    conn.execute("select mdm.clear_jobs()")
    make_event(conn, tenant_id)
    code, _, log = run(as_worker(empty_dsn), "--kinds", "outbox_dispatch", "--drain")

    assert code == 0, log
    statuses = value(conn, "select array_agg(status::text) from mdm.aa_job where job_kind = 'outbox_dispatch'")
    assert statuses == ["done", "done"], "the new event's job, and the one that a starting runner enqueues"
    assert value(conn, "select count(*) from mdm.aa_webhook_delivery") == 0
    assert value(conn, "select paused from mdm.v_job_schedule")


@pytest.mark.parametrize("use", ["run_due", "a runner, and then clear"])
def test_clone_of_a_test_database_needs_no_decision(fresh_dsn, clone, connect, use):
    conn = connect(dsn=fresh_dsn)
    enqueue(conn, make_kind(conn, "noop"))
    call(conn, "set_schedule", name="nightly", cron="@daily", job_kind="noop")
    if use == "run_due":
        with conn.transaction():
            testing.run_due(conn, NOOP)
    else:
        drain(fresh_dsn, NOOP)
        testing.clear(conn)
    dsn = clone(fresh_dsn)
    conn = connect(dsn=dsn)
    job_id = enqueue(conn, "noop")
    drain(dsn, NOOP)
    assert status(conn, job_id) == "done"
    assert not value(conn, "select paused from mdm.v_job_schedule")
