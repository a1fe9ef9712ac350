"""Which real runners count as gone. Their silence is backdated, but their sessions and servers are real."""

from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from psycopg.conninfo import make_conninfo

from chaos.failover import kill_all, pair
from devkit import devserver
from factories.jobs import enqueue, job, make_kind, recover, status, value
from factories.runners import let_time_pass, register
from handlers.held import Held
from jobrunner.worker.background import announcer, maintenance, presence
from runnerkit import KILL, TERM, eventually, jobrunner, serving
from servers.cluster import OPTIONS, crash, end_sessions, missing
from servers.pgbouncer import pgbouncer, through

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

        def start_one(conn, dsn, *arguments, holds_gil=False, **parameters):
            started = tmp_path / "started"
            job_id = enqueue(
                conn, make_kind(conn, KIND), {"started": str(started), "holds_gil": holds_gil}, **parameters
            )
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
