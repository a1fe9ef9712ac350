"""With a function for the DSN, a dropped role costs a reconnection, and no attempt."""

import asyncio
import threading
from collections import Counter

import psycopg
import pytest
import sqlalchemy

from factories.jobs import enqueue, job, value
from jobrunner import Jobs
from jobrunner.db import lockout
from jobrunner.db.connect import Target
from jobrunner.deploy.api import dsn_of
from rotation import claim_in_progress, ending
from runnerkit import eventually, said, serving
from servers.pgbouncer import pgbouncer, through

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("assumes_role", [False, True], ids=["plain", "set role"])]

INSERT = "insert into public.effect values (%s)"


def serve(login, handlers, **options):
    target = Target(dsn_of(login.current_dsn))
    return serving("", handlers, target=target, listen=target, **options)


@pytest.fixture
def engine(login):
    made = sqlalchemy.create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(login.current_dsn()))
    yield made
    made.dispose()


def test_jobs_that_the_drop_interrupts_keep_their_attempts(admin, login, engine, assumes_role):
    runs, go = Counter(), threading.Event()

    def pause(job):
        runs[job.payload["way"]] += 1
        go.wait(60)

    def nothing(job, ctx):
        pause(job)

    def step(job, ctx):
        ctx.step("first", lambda: 1)
        pause(job)
        ctx.step("second", lambda: 2)

    def write(job, ctx):
        pause(job)
        ctx.write(INSERT, [job.id])

    def before_statement(job, ctx):
        connection = ctx.connection()
        pause(job)
        with connection.transaction():
            connection.execute(INSERT, [job.id])

    def before_commit(job, ctx):
        ctx.connection().execute(INSERT, [job.id])
        pause(job)

    def chunk(job, ctx):
        with ctx.chunk() as last:
            last.connection.execute(INSERT, [job.id])
            pause(job)
            last.finish()

    def orm(job, ctx):
        with engine.begin() as connection:
            pause(job)
            connection.exec_driver_sql(INSERT, (job.id,))
            ctx.finish(connection)

    def driver(job, ctx):
        with psycopg.connect(login.current_dsn()) as connection:
            pause(job)
            connection.execute(INSERT, [job.id])
            ctx.finish(connection)

    ways = {each.__name__: each for each in (nothing, step, write, before_statement, before_commit, chunk, orm, driver)}
    login.replace_role(assumes_role=assumes_role)
    ids = {way: enqueue(admin, "waits", {"way": way}) for way in ways}
    with serve(login, {"waits": lambda job, ctx: ways[job.payload["way"]](job, ctx)}, concurrency=len(ways)) as served:
        eventually(lambda: len(runs) == len(ways))
        login.end_lease(assumes_role=assumes_role)
        go.set()
        for way, job_id in ids.items():
            assert ending(admin, job_id) == "done", (way, job(admin, job_id)["last_error"])
            effects = value(admin, "select count(*) from public.effect where job_id = %s", job_id)
            assert effects == (0 if way in ("nothing", "step") else 1)
        eventually(lambda: served.pool.ready)
    assert runs["nothing"] == runs["step"] == runs["write"] == 1


def test_one_error_renews_the_pool_of_an_engine(admin, login, engine, assumes_role):
    def orm(job, ctx):
        with engine.begin() as connection:
            ctx.finish(connection)

    login.replace_role(assumes_role=assumes_role)
    with engine.connect(), engine.connect(), engine.connect():
        login.end_lease()
    job_id = enqueue(admin, "waits")
    with serve(login, {"waits": orm}):
        assert ending(admin, job_id) == "done"
    assert job(admin, job_id)["releases"] == 1


def test_missing_privilege_is_still_the_jobs_failure(admin, login, engine, assumes_role):
    def orm(job, ctx):
        with engine.begin() as connection:
            connection.exec_driver_sql("select from pg_authid")

    login.replace_role(assumes_role=assumes_role)
    handlers = {"waits": orm, "connects": lambda job, ctx: ctx.connection().execute("select from pg_authid")}
    with serve(login, handlers):
        for kind in handlers:
            job_id = enqueue(admin, kind)
            assert ending(admin, job_id) == "dlq"
            assert job(admin, job_id)["releases"] == 0


def test_runner_waits_until_the_function_has_a_new_role(admin, login, assumes_role, monkeypatch, lines):
    monkeypatch.setattr(lockout, "LOCKOUT_SECONDS", 0)
    login.replace_role(assumes_role=assumes_role)
    with serve(login, {"connects": lambda job, ctx: None}) as served:
        assert ending(admin, enqueue(admin, "connects")) == "done"
        login.drop_role()
        job_id = enqueue(admin, "connects")
        eventually(lambda: "authentication failed" in str(said(lines, "database_lost")))
        assert not served.pool.ready
        assert job(admin, job_id)["attempts"] == 0
        login.replace_role()
        assert ending(admin, job_id) == "done"
        eventually(lambda: served.pool.ready)
    assert served.error is None


def test_job_claimed_during_the_drop_keeps_its_attempt(admin, login, assumes_role, lines):
    login.replace_role(assumes_role=assumes_role)
    handlers = {"connects": lambda job, ctx: ctx.connection().execute(INSERT, [job.id]) and None}
    with serve(login, handlers):
        with claim_in_progress(admin, "connects") as job_id:
            admin.execute(f"drop role {login.user}")
        eventually(lambda: "authentication failed" in str(said(lines, "database_lost")))
        if assumes_role:  # its open sessions keep their privileges, so it can release the job at once
            eventually(lambda: job(admin, job_id)["releases"])
        else:
            assert job(admin, job_id)["status"] == "running"
        login.replace_role()
        assert ending(admin, job_id) == "done"
    assert job(admin, job_id)["attempts"] == 1
    assert value(admin, "select count(*) from public.effect where job_id = %s", job_id) == 1


def test_runner_leaves_a_dropped_role_that_a_pooler_still_accepts(admin, guarded_server, login, assumes_role, lines):
    dsns, passwords = [], {}
    for _ in range(2):
        login.replace_role(assumes_role=assumes_role)
        dsns.append(login.dsn)
        passwords[login.user] = login.password
    with pgbouncer(guarded_server[1], passwords=passwords) as port:
        target = Target(dsn_of(lambda: through(dsns[0], port)), pooler=True)
        with serving("", {"connects": lambda job, ctx: None}, target=target, listen=None) as served:
            assert ending(admin, enqueue(admin, "connects")) == "done"
            admin.execute(f"drop role {next(iter(passwords))}")
            job_id = enqueue(admin, "connects")
            eventually(lambda: said(lines, "database_lost") and not served.pool.ready)
            del dsns[0]
            assert ending(admin, job_id) == "done"
            eventually(lambda: served.pool.ready)
    assert served.error is None


def test_embedded_runner_replaces_idle_connections_before_a_job_uses_them(admin, guarded_server, login, assumes_role):
    jobs = Jobs()

    @jobs.handler("embedded", max_attempts=1)
    def embedded(ctx):
        ctx.connection().execute("select from public.effect")

    async def serve_three_leases():
        async with jobs.running(login.current_dsn, concurrency=1):
            for _ in range(3):
                login.end_lease(assumes_role=assumes_role)
                job_id = enqueue(admin, "embedded")
                assert await asyncio.to_thread(ending, admin, job_id) == "done"
                assert job(admin, job_id)["releases"] == 0

    jobs.install(guarded_server[1].dsn())
    asyncio.run(serve_three_leases())
