"""Which real runners count as gone. Their silence is backdated, but their sessions and servers are real."""

import os
import signal
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from multiprocessing import get_context
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from chaos.failover import kill_all, pair
from devkit import devserver
from factories.jobs import enqueue, job, make_kind, recover, status, value
from factories.runners import let_time_pass, register
from handlers.held import Held
from jobrunner.db import session
from jobrunner.worker.background import announcer, maintenance, presence
from runnerkit import KILL, TERM, eventually, hurried, jobrunner, said, serving
from servers.cluster import OPTIONS, crash, end_sessions, missing
from servers.pgbouncer import pgbouncer, through
from watched import sessions

pytestmark = pytest.mark.new_sessions

KIND = "endless"
SESSIONS = """
    select count(*) from pg_stat_activity a join mdm.aa_job_known_runner k on a.pid = any (k.backend_pids)
    where k.runner_id like %s
"""
SEEN_AT = "select seen_at from mdm.aa_job_runner"
STOPPING = "select count(grace_ends_at) from mdm.aa_job_known_runner"


@pytest.fixture
def start(tmp_path):
    """Start a runner process. Returns it and its job, once the handler runs."""
    with ExitStack() as stack:

        def start_one(conn, dsn, *arguments, holds_gil=False, pool_pid=None, **parameters):
            started = tmp_path / "started"
            payload = {"started": str(started), "holds_gil": holds_gil, "pool_pid": pool_pid}
            job_id = enqueue(conn, make_kind(conn, KIND), payload, **parameters)
            command = stack.enter_context(jobrunner(dsn, "--kinds", KIND, "--handlers", "handlers.endless", *arguments))
            eventually(started.exists)
            return command, job_id

        yield start_one


@contextmanager
def witness(conn, dsn):
    with serving(dsn, {KIND: lambda job, ctx: None}, runner_id="witness"):
        eventually(lambda: value(conn, SESSIONS, "witness") == 3)
        yield


def kill(conn, command):
    command.signal(KILL)
    command.end()
    eventually(lambda: not value(conn, SESSIONS, "%/%"))


def recover_beside_a_new_runner(conn):
    register(conn, "witness")
    let_time_pass(conn, 600, reporting="witness")
    return recover(conn)


def test_frozen_runner_keeps_its_job_until_it_is_killed(migrated_server, connect, start, monkeypatch):
    """The runners have logins of their own, which may not read the details of each other's sessions."""
    monkeypatch.setattr(maintenance, "RECOVER_SECONDS", 0.1)
    conn = connect(dsn=migrated_server.dsn())
    conn.execute("create role one login password 'secret' in role mdm_worker")
    conn.execute("create role two login password 'secret' in role mdm_worker")
    Path(value(conn, "show hba_file")).write_text("local all postgres trust\nlocal all all scram-sha-256\n")
    conn.execute("select pg_reload_conf()")
    one, two = (make_conninfo(migrated_server.dsn(), user=user, password="secret") for user in ("one", "two"))
    command, job_id = start(conn, one, holds_gil=True)
    with witness(conn, two):
        let_time_pass(conn, 600, reporting="witness")
        assert recover(connect(dsn=two)) == {}
        assert job(conn, job_id)["recoveries"] == 0
        kill(conn, command)
        eventually(lambda: status(conn, job_id) == "done")


@pytest.mark.parametrize("arguments", [(), ("--processes", "1")])
def test_runner_that_is_killed_during_its_grace_gives_up_every_job(conn, dsn, start, arguments):
    command, job_id = start(conn, dsn, *arguments, lock_key="key", max_attempts=1)
    command.signal(TERM)
    eventually(lambda: value(conn, STOPPING))
    kill(conn, command)
    assert recover_beside_a_new_runner(conn) == {job_id: "pending"}
    assert job(conn, job_id)["attempts"] == 0


@pytest.mark.parametrize("plan", [{"embedded": True}, {"waits_for_jobs": True}, {"max_jobs": 1}])
def test_runner_whose_handlers_may_go_on_promises_no_stop(conn, dsn, plan, monkeypatch):
    monkeypatch.setattr(announcer, "ANNOUNCE_SECONDS", 0)
    enqueue(conn, make_kind(conn, KIND))
    held = Held()
    announcements = set()
    with serving(dsn, {KIND: held}, grace_seconds=90, **plan) as runner:
        held.entered()
        if "max_jobs" not in plan:
            runner.signal()
        eventually(lambda: runner.pool.fetcher.has_stopped_claiming or not runner.pool.ready)
        for _ in range(4):
            announcements.update(eventually(lambda: {value(conn, SEEN_AT)} - announcements))
        stopping = value(conn, STOPPING)
        held.out.set()
    assert stopping == 0


def test_frozen_runner_keeps_its_job_after_all_connections_were_cut(conn, dsn, start):
    _, job_id = start(conn, dsn, holds_gil=True)
    with witness(conn, dsn):
        end_sessions(conn)
        eventually(lambda: value(conn, "select count(reconnected_at) from mdm.aa_job_known_runner"))
        let_time_pass(conn, 600, reporting="witness")
        recover(conn)
    assert job(conn, job_id)["recoveries"] == 0


def test_runner_reports_again_after_its_row_was_deleted(conn, dsn, monkeypatch):
    monkeypatch.setattr(announcer, "ANNOUNCE_SECONDS", 0)
    monkeypatch.setattr(presence, "REPEAT_SECONDS", 0)
    with witness(conn, dsn):
        conn.execute("select mdm.recover_runner('witness')")
        eventually(lambda: value(conn, SESSIONS, "witness") == 3)


@pytest.mark.parametrize("stop", [devserver.stop, crash])
def test_frozen_runner_keeps_its_job_through_a_restart(migrated_server, connect, start, stop):
    server = migrated_server
    start(connect(dsn=server.dsn()), server.dsn(), holds_gil=True)
    stop(server)
    devserver.start(server.base, server.bin, OPTIONS, socket_dir=server.socket_dir, port=server.port)
    assert recover_beside_a_new_runner(connect(dsn=server.dsn())) == {}


@pytest.mark.parametrize(("stop", "end"), [(devserver.stop, KILL), (crash, KILL), (devserver.stop, signal.SIGSTOP)])
def test_stopping_runner_gives_up_all_but_its_lock_keys_after_a_restart(
    migrated_server, connect, start, tmp_path, stop, end
):
    """As in `docker compose down` and `up`. The server cannot tell the killed runner from the frozen one."""
    server = migrated_server
    conn = connect(dsn=server.dsn())
    command, _ = start(conn, server.dsn(), lock_key="key")
    job_id = enqueue(conn, KIND, {"started": str(tmp_path / "second")}, max_attempts=1)
    eventually((tmp_path / "second").exists)
    command.signal(TERM)
    eventually(lambda: value(conn, STOPPING))
    command.signal(end)
    conn.execute("checkpoint")  # test servers commit asynchronously
    stop(server)
    devserver.start(server.base, server.bin, OPTIONS, socket_dir=server.socket_dir, port=server.port)
    conn = connect(dsn=server.dsn())
    assert recover(conn) == {}
    assert recover_beside_a_new_runner(conn) == {job_id: "pending"}
    assert job(conn, job_id)["attempts"] == 0


def test_frozen_runner_keeps_its_job_through_a_failover(connect, start):
    if not (devserver.find_bin() / "pg_basebackup").exists():
        missing("pg_basebackup", "these PostgreSQL binaries have no pg_basebackup")
    with pair() as (primary, standby):
        _, job_id = start(connect(dsn=primary.dsn()), primary.dsn(), holds_gil=True)
        kill_all(primary)
        promoted = connect(dsn=standby.dsn())
        promoted.execute("select pg_promote()")
        recover_beside_a_new_runner(promoted)
        assert status(promoted, job_id) == "running"


@pytest.mark.parametrize("mode", ["transaction", "session"])
def test_frozen_runner_keeps_its_job_when_a_pooler_loses_its_sessions(migrated_server, connect, start, mode):
    conn = connect(dsn=migrated_server.dsn())
    with pgbouncer(migrated_server, servers=10, mode=mode) as port:
        command, _ = start(conn, through(migrated_server.dsn(), port), holds_gil=True)
        end_sessions(conn)
        assert recover_beside_a_new_runner(conn) == {}
        command.signal(KILL)


def test_forked_pool_does_not_keep_the_job_of_a_killed_runner(conn, dsn, start, tmp_path):
    pool_pid = tmp_path / "pool"
    command, job_id = start(conn, dsn, pool_pid=str(pool_pid))
    try:
        kill(conn, command)
        eventually(lambda: not sessions(conn))  # the job's transaction has ended too
        assert recover_beside_a_new_runner(conn) == {job_id: "pending"}
    finally:
        os.kill(int(pool_pid.read_text()), KILL)  # raises unless it has outlived the runner


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_pool_does_not_harm_the_connections_of_its_runner(conn, dsn, caplog):
    def handler(job, ctx):
        connection = ctx.connection()
        with ProcessPoolExecutor(1, get_context("fork"), initializer=connection.close) as pool:
            pool.submit(os.getpid).result()
        connection.execute("select")

    pids = "select backend_pids from mdm.aa_job_known_runner"
    with serving(dsn, {make_kind(conn, KIND): handler}, runner_id="forking"):
        eventually(lambda: value(conn, SESSIONS, "forking") == 3)
        before = value(conn, pids)
        job_id = enqueue(conn, KIND, max_attempts=1)
        eventually(lambda: job(conn, job_id)["completed_at"])
        assert status(conn, job_id) == "done"
        assert value(conn, SESSIONS, "forking") == 3
        assert value(conn, pids) == before
    assert said(caplog, "database_lost") == []


def test_runner_whose_heartbeat_is_locked_out_does_not_claim_its_own_job(conn, dsn, monkeypatch):
    """A connection limit would let in whichever thread comes first, so the test chooses."""
    connect = session.connect

    def connect_all_but_the_heartbeat(target, name, **options):
        if name == "heartbeat":
            raise psycopg.OperationalError("too many connections for role")
        return connect(target, name, **options)

    monkeypatch.setattr(announcer, "ANNOUNCE_SECONDS", 0)
    held = Held()
    job_id = enqueue(conn, make_kind(conn, KIND))
    with serving(dsn, {KIND: held}, concurrency=2, runner_id="cut off") as runner:
        held.entered()
        eventually(lambda: value(conn, SESSIONS, "cut off") == 3)
        monkeypatch.setattr(session, "connect", connect_all_but_the_heartbeat)
        end_sessions(conn)
        eventually(lambda: runner.pool._heartbeat.backoff.lasting_error and sessions(conn))
        assert recover_beside_a_new_runner(conn) == {job_id: "pending"}
        assert not held.inside.acquire(timeout=2)  # an idle runner polls every second
        assert not runner.pool.ready
        monkeypatch.setattr(session, "connect", connect)
        held.entered()
        assert held.contexts[0].cancelled
        held.out.set()


def test_long_jobs_run_together_after_two_crashes_and_apart_after_three(conn, dsn, tmp_path):
    files = [tmp_path / name for name in "ab"]
    jobs = [enqueue(conn, make_kind(conn, KIND), {"started": str(each)}, max_attempts=1) for each in files]
    with hurried(dsn, "--kinds", KIND, "--handlers", "handlers.endless", "--processes", "1"):
        for _ in range(3):
            eventually(lambda: all(each.exists() for each in files))
            for each in files:
                each.unlink()
            os.kill(int(job(conn, jobs[0])["claimed_by"].split("/")[1]), KILL)
        eventually(lambda: any(job(conn, each)["releases"] for each in jobs))
        assert sum(each.exists() for each in files) == 1
        assert {job(conn, each)["recoveries"] for each in jobs} == {3}
