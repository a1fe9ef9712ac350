"""What becomes of jobs when a runner dies, or permanently loses the database."""

import threading
from collections.abc import Callable
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from devkit.devserver import Server
from factories.jobs import Connection, actions, age, claim_one, enqueue, job, make_kind, status, value
from jobrunner.db.connect_failures import is_login_refused
from jobrunner.errors import UnfinishedError
from jobrunner.model.job import Context, Job
from runnerkit import eventually, said, serving
from servers.cluster import crash

KIND = "left"


def create_password_login(conn: Connection) -> None:
    conn.execute("create role rotated login password 'first' in role mdm_worker")
    Path(value(conn, "show hba_file")).write_text("local all postgres trust\nlocal all all scram-sha-256\n")
    conn.execute("select pg_reload_conf()")


def test_runner_recovers_stale_jobs_at_startup(conn: Connection, dsn: str) -> None:
    job_id = enqueue(conn, make_kind(conn, KIND))
    claim_one(conn, KIND, worker_id="dead")
    age(conn, job_id)
    with serving(dsn, {KIND: lambda job, ctx: None}):
        eventually(lambda: status(conn, job_id) == "done")
    assert actions(conn, job_id) == ["job_enqueued", "job_done"]


@pytest.mark.slow
def test_runner_logs_the_jobs_that_it_leaves_to_recovery(
    migrated_server: Server,
    connect: Callable[..., Connection],
    lines: pytest.LogCaptureFixture,
    time_out_only: Callable[..., None],
) -> None:
    """One whose commit fails, one that is only to be finished, one whose time is up, and many that still run."""
    conn = connect(dsn=migrated_server.dsn())
    kinds = ("writes", "returns", "hangs", "runs")
    for kind in kinds:
        make_kind(conn, kind, handler_timeout="3 seconds" if kind == "hangs" else None)
    jobs = [enqueue(conn, kind) for kind in (*kinds, *["runs"] * 20)]
    inside, gone, out = threading.Semaphore(0), threading.Event(), threading.Event()
    time_out_only(lambda job_id: gone.is_set())

    def handler(job: Job, ctx: Context) -> None:
        if job.job_kind == "writes":
            ctx.connection().execute("create table public.written ()")
        inside.release()
        (gone if job.job_kind in ("writes", "returns") else out).wait(60)

    with serving(
        migrated_server.dsn(), dict.fromkeys(kinds, handler), concurrency=len(jobs), grace_seconds=0.3
    ) as served:
        for _ in jobs:
            assert inside.acquire(timeout=30)
        crash(migrated_server)
        gone.set()
        eventually(lambda: said(lines, "handler_timeout"))
        served.stop()
        out.set()
    assert isinstance(served.error, UnfinishedError)
    [left] = said(lines, "jobs_left_to_recovery")
    assert left == {"count": 24, "job_ids": ",".join(map(str, jobs[:20])) + ",..."}
    assert said(lines, "jobs_done") == said(lines, "job_done") == []


@pytest.mark.slow
def test_runner_whose_password_has_changed_releases_its_job_until_it_can_log_in(
    migrated_server: Server, connect: Callable[..., Connection], lines: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    conn = connect(dsn=migrated_server.dsn())
    create_password_login(conn)
    passfile = tmp_path / "pgpass"
    passfile.touch(0o600)
    passfile.write_text("*:*:*:*:first")
    dsn = make_conninfo(migrated_server.dsn(), user="rotated", passfile=str(passfile))

    def handler(job: Job, ctx: Context) -> None:
        if job.payload:
            ctx.connection()

    first = enqueue(conn, make_kind(conn, KIND, max_attempts=1))
    with serving(dsn, {KIND: handler}, listen=None) as served:
        eventually(lambda: status(conn, first) == "done")
        conn.execute("alter role rotated password 'second'")
        job_id = enqueue(conn, KIND, {"writes": True})
        eventually(lambda: job(conn, job_id)["releases"])
        conn.execute("alter role rotated password 'first' nologin")
        eventually(lambda: len(said(lines, "database_lost")) == 2)
        causes = [line["error"] for line in said(lines, "database_lost")]
        assert "password authentication failed" in causes[0]
        assert "not permitted to log in" in causes[1]
        row = job(conn, job_id)
        assert (row["status"], row["attempts"], row["releases"], served.pool.ready) == ("pending", 0, 1, False)
        conn.execute("alter role rotated password 'third' login")
        passfile.write_text("*:*:*:*:third")
        eventually(lambda: status(conn, job_id) == "done" and served.pool.ready)
    assert len(said(lines, "database_back")) == 1


@pytest.mark.slow
def test_outage_after_a_good_password_is_not_a_refused_login(
    migrated_server: Server, connect: Callable[..., Connection]
) -> None:
    """The job of a refused login is released, and so runs twice."""
    conn = connect(dsn=migrated_server.dsn())
    create_password_login(conn)
    conn.execute("alter role rotated set default_transaction_read_only = on")

    def failure(password: str) -> psycopg.Error:
        with pytest.raises(psycopg.OperationalError) as raised:
            psycopg.connect(migrated_server.dsn(), user="rotated", password=password, target_session_attrs="read-write")
        return raised.value

    eventually(lambda: is_login_refused(failure("wrong")))
    read_only = failure("first")
    assert "session is read-only" in str(read_only)
    assert not is_login_refused(read_only)
    for reason, is_refused in {
        "server is in hot standby mode": False,
        "server closed the connection unexpectedly": False,
        "FATAL:  terminating connection due to administrator command": False,
        'FATAL:  too many connections for role "rotated"': False,
        "FATAL:  Verbindung wird abgebrochen aufgrund von Anweisung des Administrators": False,
        "FATAL:  Passwort-Authentifizierung für Benutzer »rotated« fehlgeschlagen": True,
        "FATAL:  authentification par mot de passe échouée pour l'utilisateur  « rotated »": True,
        "FATAL:  Wrong password": True,
    }.items():
        message = f'connection failed: connection to server at "rotated", port 5432 failed: {reason}'
        assert is_login_refused(psycopg.OperationalError(message, pgconn=read_only.pgconn)) == is_refused, reason
