"""With a function for the DSN, runners and commands live through new passwords on a real server."""

import asyncio
import os
import signal
import threading

import psycopg
import pytest
from celery import Celery
from psycopg.conninfo import make_conninfo

from devkit.processes import children
from factories.jobs import enqueue, job, status, value
from jobrunner import Jobs
from jobrunner.celery import attach, detach
from jobrunner.db.connect import Target
from jobrunner.deploy.api import dsn_of
from jobrunner.errors import ConnectError
from jobrunner.web.logins import Logins
from procfs import require_proc
from rotation import FUNCTION, SECRET
from runnerkit import TERM, eventually, said, serving

pytestmark = pytest.mark.slow

RUN = ("--handlers", "rotating", "--kinds", "connects,waits")
ELSEWHERE = "host=/absent dbname=absent"
LISTENERS = "select count(*) from pg_stat_activity where usename = %s and application_name = 'jobrunner listener'"


def run_job(admin):
    job_id = enqueue(admin, "connects")
    eventually(lambda: status(admin, job_id) == "done")
    assert job(admin, job_id)["attempts"] == 1


def test_runner_and_its_listener_live_through_new_passwords(admin, login):
    listen = f"--listen-dsn={login.without_password}"
    with login.command(ELSEWHERE, *RUN, listen, JOBRUNNER_DSN_FROM=FUNCTION) as runner:
        for _ in range(2):
            run_job(admin)
            login.rotate()
            login.end_sessions()
        run_job(admin)
        newest = "select max(backend_start) from pg_stat_activity"
        began = value(admin, newest)
        login.rotate()
        login.end_sessions("listener")
        eventually(lambda: value(admin, f"{LISTENERS} and backend_start > %s", login.user, began))
        runner.signal(TERM)
        assert runner.end() == 0
        assert SECRET not in runner.log
    assert (login.folder / "variable").read_text() == ELSEWHERE


def test_supervisor_recovers_a_dead_child_and_starts_the_next_with_a_new_password(admin, login):
    require_proc()
    enqueue(admin, "waits")
    with login.command(ELSEWHERE, *RUN, "--dsn-from", FUNCTION, "--processes", "1") as runner:
        eventually((login.folder / "waiting").exists)
        login.rotate()
        [child] = children(runner.pid)
        os.kill(child, signal.SIGKILL)
        (login.folder / "go").touch()
        eventually(lambda: runner.events("jobs_recovered"))
        run_job(admin)
        assert SECRET not in runner.log


def test_database_option_keeps_its_text_and_hides_the_function_from_handlers(admin, login):
    enqueue(admin, "connects")
    variables = {"JOBRUNNER_DSN_FROM": "absent:function"}
    with login.command(ELSEWHERE, *RUN, "--drain", f"--database=north={login.dsn}", **variables) as runner:
        assert runner.end() == 0
    assert (login.folder / "variable").read_text() == login.dsn


def test_commands_take_the_function(admin, guarded_server, login):
    def run(*arguments):
        with login.command(ELSEWHERE, *arguments, "--dsn-from", FUNCTION) as command:
            return command.end(), command.out + command.log

    for arguments in (["enqueue", "connects"], ["status"], ["jobs", "list"]):
        code, output = run(*arguments)
        assert code == 0, output
    assert f"{login.user} in database" in run("doctor")[1]
    (login.folder / "dsn").write_text(guarded_server[1].dsn())
    assert run("migrate")[0] == 0
    (login.folder / "dsn").unlink()
    for arguments in (["status"], ["migrate"], RUN):
        code, output = run(*arguments)
        assert code == 4
        assert f"cannot connect: {FUNCTION} raised FileNotFoundError at {login.folder}/rotating.py" in output


@pytest.mark.parametrize("fault", ["raises", "hangs"])
def test_failing_function_is_an_outage_in_which_heartbeats_go_on(admin, login, lines, fault):
    works, started, go = threading.Event(), threading.Event(), threading.Event()
    works.set()

    def current():
        if fault == "raises" and not works.is_set():
            raise ValueError(login.dsn)
        works.wait(60)
        return login.dsn

    def waits(job, ctx):
        started.set()
        go.wait(60)

    handlers = {"waits": waits, "connects": lambda job, ctx: ctx.connection() and None}
    target = Target(dsn_of(current))
    waiting = enqueue(admin, "waits")
    with serving("", handlers, target=target, listen=None, concurrency=2) as served:
        assert started.wait(60)
        works.clear()
        connecting = enqueue(admin, "connects")
        eventually(lambda: status(admin, connecting) == "running")
        before = job(admin, waiting)["heartbeat_at"]
        served.pool._heartbeat.wake()
        eventually(lambda: job(admin, waiting)["heartbeat_at"] != before)
        if fault == "raises":
            eventually(lambda: said(lines, "database_lost") and not served.pool.ready)
        go.set()
        eventually(lambda: status(admin, waiting) == "done")
        login.rotate()
        works.set()
        eventually(lambda: status(admin, connecting) == "done" and served.pool.ready)
    assert job(admin, connecting)["attempts"] == 1
    assert job(admin, connecting)["releases"] == 0
    assert SECRET not in str([vars(record) for record in lines.records])


def test_python_calls_take_the_function(admin, guarded_server, login):
    jobs = Jobs()
    done = threading.Event()

    @jobs.handler("embedded")
    def embedded(ctx):
        ctx.connection()
        done.set()

    jobs.install(guarded_server[1].dsn)

    async def serve():
        async with jobs.running(lambda: login.dsn):
            login.rotate()
            login.end_sessions()
            enqueue(admin, "embedded")
            assert await asyncio.to_thread(done.wait, 60)

    asyncio.run(serve())
    with pytest.raises(ConnectError, match="raised ZeroDivisionError"):
        jobs.install(lambda: 1 / 0)


def test_celery_asks_again_for_its_own_connections(admin, guarded_server, login):
    app = Celery("rotating", set_as_current=False)
    jobs = attach(app, dsn=lambda: login.dsn)

    @app.task(name="rotating.task", shared=False)
    def task():
        pass

    try:
        jobs.install(guarded_server[1].dsn())
        for _ in range(2):
            task.delay()
            app.close()
            login.rotate()
    finally:
        detach(app)
    assert value(admin, "select count(*) from mdm.aa_job where job_kind = 'rotating.task'") == 2


def test_web_logs_in_as_the_visitor(guarded_server, login):
    logins = Logins(dsn_of(lambda: make_conninfo(guarded_server[1].dsn(), password=login.password)))
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        logins.open(login.user, "wrong")
    session = logins.find(logins.open(login.user, login.password))._session
    assert session.connection().info.user == login.user
    logins.close_all()
