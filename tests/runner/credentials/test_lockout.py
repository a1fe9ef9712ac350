"""A runner exits with code 4 if only a restart can help, and in no other case."""

import threading
from contextlib import closing

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from factories.jobs import enqueue, job, status
from jobrunner.db import lockout
from jobrunner.db.connect import Target, connect
from jobrunner.db.dsn_function import DsnFunction
from jobrunner.db.lockout import LockoutError
from jobrunner.db.session import Session
from jobrunner.deploy.api import dsn_of
from rotation import FUNCTION, SECRET, claim_in_progress
from runnerkit import TERM, eventually, said, serving

pytestmark = pytest.mark.slow

RUN = ("--handlers", "rotating", "--kinds", "connects,waits")


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(lockout, "LOCKOUT_SECONDS", 0)


def refuse(target):
    """Try to log in, and return the lockout."""
    with pytest.raises(psycopg.OperationalError):
        connect(target, "test")
    return target.logins.lockout


class Handlers(dict):
    def __init__(self):
        self.started, self.go = threading.Event(), threading.Event()
        super().__init__(waits=self.waits, connects=lambda job, ctx: ctx.connection() and None)

    def waits(self, job, ctx):
        self.started.set()
        self.go.wait(60)


def test_only_a_fixed_password_that_is_refused_is_a_lockout(admin, login, impatient, monkeypatch):
    wrong = make_conninfo(login.dsn, password="wrong")
    assert refuse(Target(wrong))
    assert refuse(Target(DsnFunction(lambda: wrong, "Django", is_djangos=True)))
    assert not refuse(Target(dsn_of(lambda: wrong)))
    assert not refuse(Target(login.without_password))
    passfile = login.folder / "pgpass"
    passfile.touch(0o600)
    passfile.write_text("*:*:*:*:wrong")
    assert not refuse(Target(make_conninfo(login.without_password, passfile=str(passfile))))
    monkeypatch.setenv("PGPASSWORD", "also wrong")
    assert refuse(Target(login.without_password))
    (login.folder / "services").write_text("[shop]\npassword=wrong\n")
    monkeypatch.setenv("PGSERVICEFILE", str(login.folder / "services"))
    assert not refuse(Target(make_conninfo(login.without_password, service="shop")))
    assert not refuse(Target(make_conninfo(login.dsn, port=1)))
    assert not refuse(Target(make_conninfo(login.dsn, dbname="absent")))
    for change in ("connection limit 0", "nologin"):
        admin.execute(f"alter role {login.user} {change}")
        assert not refuse(Target(login.dsn))
    admin.execute(f"alter role {login.user} login connection limit -1 valid until '2000-01-01'")
    assert refuse(Target(login.dsn))


def test_two_minutes_count_from_the_last_login_or_new_password(login, monkeypatch):
    now, password = 0, "wrong"
    monkeypatch.setattr(lockout, "monotonic", lambda: now)
    target = Target(DsnFunction(lambda: make_conninfo(login.dsn, password=password), "Django", is_djangos=True))
    assert not refuse(target)
    now = 119
    assert not refuse(target)
    now = 120
    assert refuse(target)
    password = "another token"
    assert not refuse(target)
    now = 240
    assert refuse(target)
    login.rotate(password)
    connect(target, "test").close()
    assert not target.logins.lockout
    login.rotate()
    now = 360
    assert not refuse(target)


def test_exit_waits_for_handlers_and_outcomes_and_a_login_cancels_it(admin, guarded_server, login, impatient, lines):
    handlers, first = Handlers(), login.password
    waiting = enqueue(admin, "waits")
    with serving(login.dsn, handlers, concurrency=3, grace_seconds=0, listen=None) as served:
        assert handlers.started.wait(60)
        login.rotate()
        connecting = enqueue(admin, "connects")
        eventually(lambda: said(lines, "restart_needed"))
        login.rotate(first)
        eventually(lambda: status(admin, connecting) == "done" and served.pool.ready)
        eventually(lambda: not served.pool._lockout._was_locked_out)  # real lockouts are two minutes apart
        login.rotate()
        login.end_sessions("fetcher")
        eventually(lambda: len(said(lines, "restart_needed")) == 2)
        with closing(psycopg.connect(guarded_server[1].dsn())) as other:
            other.execute("select from mdm.aa_job where id = %s for update", (waiting,))
            handlers.go.set()
            eventually(lambda: served.pool._completer._retries)
            assert not served.pool._lockout.reason_to_exit()
        served.end()
    assert isinstance(served.error, LockoutError)
    assert status(admin, waiting) == "done"


def test_outcome_that_cannot_be_stored_does_not_delay_the_exit(admin, login, impatient, lines):
    handlers = Handlers()
    waiting = enqueue(admin, "waits")
    with serving(login.dsn, handlers, waits_for_jobs=True) as served:
        assert handlers.started.wait(60)
        login.rotate()
        login.end_sessions()
        eventually(lambda: said(lines, "restart_needed"))
        handlers.go.set()
        served.end()
    assert isinstance(served.error, LockoutError)
    assert said(lines, "jobs_left_to_recovery") == [{"count": 1, "job_ids": str(waiting)}]


@pytest.mark.parametrize("assumes_role", [False, True])
@pytest.mark.parametrize("is_djangos", [False, True])
def test_dropped_role_that_is_fixed_ends_the_runner_after_its_handlers(
    admin, login, impatient, lines, assumes_role, is_djangos
):
    handlers = Handlers()
    login.replace_role(assumes_role=assumes_role)
    target = Target(DsnFunction(login.current_dsn, "Django", is_djangos=True) if is_djangos else login.dsn)
    enqueue(admin, "waits")
    with serving("", handlers, target=target, listen=None, concurrency=2) as served:
        assert handlers.started.wait(60)
        login.drop_role()
        later = enqueue(admin, "connects")
        eventually(lambda: said(lines, "restart_needed") and not served.pool.ready)
        handlers.go.set()
        served.end()
    assert "has been dropped" in str(served.error)
    assert job(admin, later)["attempts"] == 0


def test_job_claimed_during_the_drop_of_a_fixed_role_is_left_to_recovery(admin, login, monkeypatch, lines):
    with serving(login.dsn, Handlers()) as served:
        with claim_in_progress(admin, "connects") as job_id:
            admin.execute(f"drop role {login.user}")
        eventually(lambda: served.pool.fetcher.backoff.lasting_error)  # so the claim has returned
        monkeypatch.setattr(lockout, "LOCKOUT_SECONDS", 0)
        served.end()
    assert isinstance(served.error, LockoutError)
    assert status(admin, job_id) == "running"
    assert said(lines, "jobs_left_to_recovery") == [{"count": 1, "job_ids": str(job_id)}]


def test_session_whose_role_was_dropped_fails_only_one_transaction(admin, login):
    with closing(Session(Target(dsn_of(lambda: login.dsn)), "worker")) as session:
        connection, old = session.begin(60), login.user
        session.rollback()
        login.replace_role()
        admin.execute(f"drop role {old}")
        assert session.begin(60) is connection
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            connection.execute("select from mdm.v_job")
        session.rollback()
        assert session.begin(60).info.user == login.user


@pytest.mark.parametrize("case", ["embedded", "one of several databases", "revoked", "listener"])
def test_other_runners_keep_waiting(admin, login, impatient, lines, case):
    first = login.password
    plan = {
        "embedded": {"embedded": True},
        "one of several databases": {"outlasts_lockout": True},
        "listener": {"listen": Target(make_conninfo(login.dsn, password="wrong"))},
    }
    with serving(login.dsn, Handlers(), **plan.get(case, {})) as served:
        eventually(lambda: served.pool.ready)
        if case == "revoked":
            login.revoke_worker()
        elif case != "listener":
            login.rotate()
        job_id = enqueue(admin, "connects")
        eventually(
            lambda: said(lines, "database_lost") if case == "listener" else served.pool.fetcher.backoff.lasting_error
        )
        assert not served.pool._lockout.reason_to_exit()
        admin.execute(f"grant mdm_worker to {login.user}")
        login.rotate(first)
        eventually(lambda: status(admin, job_id) == "done")
    assert served.error is None


@pytest.mark.parametrize("supervised", [(), ("--processes", "1")], ids=["alone", "supervised"])
@pytest.mark.parametrize("case", ["password", "dropped"])
def test_command_exits_with_4_and_the_remedy(admin, login, case, supervised):
    login.shorten_lockout()
    with login.command(login.dsn, *RUN, *supervised) as runner:
        eventually(lambda: runner.events("runner_started"))
        if case == "password":
            login.rotate()
        else:
            admin.execute(f"drop role {login.user}")
        enqueue(admin, "connects")
        assert runner.end() == 4
        assert "for two minutes" in runner.log.splitlines()[-1]
        assert "restart with" in runner.log.splitlines()[-1]
        assert SECRET not in runner.log


def test_supervisor_waits_for_the_last_handler(admin, login):
    login.shorten_lockout()
    waiting = enqueue(admin, "waits")
    with login.command(login.dsn, *RUN, "--processes", "2", "--grace", "0") as runner:
        eventually(lambda: len(runner.events("runner_started")) == 2 and (login.folder / "waiting").exists())
        login.rotate()
        login.end_sessions("fetcher")
        eventually(lambda: runner.events("restart_needed") and runner.events("recovery_failed"))
        assert not runner.events("supervisor_giving_up")
        (login.folder / "go").touch()
        assert runner.end() == 4
    assert status(admin, waiting) == "done"


def test_supervisor_whose_next_child_cannot_log_in_exits(admin, login):
    login.shorten_lockout()
    enqueue(admin, "waits")
    with login.command(login.dsn, *RUN, "--max-jobs", "1") as runner:
        eventually((login.folder / "waiting").exists)
        login.rotate()
        login.end_sessions()
        (login.folder / "go").touch()
        assert runner.end() == 4


def test_child_with_a_function_outlives_its_role(admin, login):
    login.shorten_lockout()
    old = login.user
    with login.command("", *RUN, "--processes", "1", "--dsn-from", FUNCTION) as runner:
        eventually(lambda: runner.events("runner_started"))
        login.replace_role()
        admin.execute(f"drop role {old}")
        job_id = enqueue(admin, "connects")
        eventually(lambda: status(admin, job_id) == "done")
        assert len(runner.events("runner_started")) == 1
        runner.signal(TERM)
        assert runner.end() == 0
