"""What a login of the dashboard can do with its session, and when none can be opened."""

from contextlib import closing

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from browser import ADMIN, PASSWORD, Browser
from factories.jobs import enqueue, status
from jobrunner.db.call import Call, function_call, value
from jobrunner.errors import UsageError
from jobrunner.web import logins
from jobrunner.web.logins import Logins


@pytest.fixture
def login(guarded, conn):
    everybody = Logins(make_conninfo(guarded.dsn(), target_session_attrs="read-write"))
    with closing(everybody.find(everybody.open(ADMIN, PASSWORD))) as found:
        yield found


def test_read_has_a_timeout_and_cannot_write(login, conn):
    job_id = enqueue(conn)
    assert login.ask(Call("show statement_timeout", value)) == "3s"
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        login.ask(function_call("stop_job", value, job_id=job_id))
    assert status(conn, job_id) == "pending"


def test_action_whose_answer_cannot_be_read_is_undone(login, conn):
    job_id, other_id = enqueue(conn), enqueue(conn)
    with pytest.raises(IndexError):
        login.act(function_call("stop_job", lambda rows: rows[1], job_id=job_id))
    login.act(function_call("stop_job", value, job_id=other_id))
    assert status(conn, job_id) == "pending"
    assert status(conn, other_id) == "failed"


def test_read_survives_an_upgrade_that_changes_its_result(login, conn):
    call = Call("select * from public.changing", list)
    conn.execute("create view public.changing as select 1 as a; grant select on public.changing to public")
    assert login.ask(call) == [(1,)]
    conn.execute("create or replace view public.changing as select 1 as a, 2 as b")
    assert login.ask(call) == [(1, 2)]


@pytest.mark.parametrize(("user", "password"), [("postgres\0", "any"), ("postgres", "any\0")])
def test_nul_in_a_name_or_password_is_refused(guarded, user, password):
    with pytest.raises(UsageError, match="Enter the name and password"):
        Logins(guarded.dsn()).open(user, password)


def test_login_page_says_that_libpq_is_too_old(dashboard, monkeypatch):
    monkeypatch.setattr(logins.pq, "version", lambda: 150_014)
    monkeypatch.setattr("jobrunner.web.app.REFUSED_SECONDS", 0)
    page = Browser(dashboard).post("/login", user=ADMIN, password=PASSWORD).text
    assert "Nobody can log in: libpq 15" in page
    assert "Install libpq 16 or newer" in page


@pytest.fixture
def olga(dashboard, conn):
    conn.execute(f"create role olga login password '{PASSWORD}' in role mdm_admin")
    yield Browser(dashboard).log_in("olga")
    conn.execute("drop role if exists olga")


LOCKOUTS = ["alter role olga password 'new'", "alter role olga nologin", "alter role olga valid until '2000-01-01'"]
LOCKOUTS += ["drop role olga"]
END_SESSIONS = "select pg_terminate_backend(pid, 30000) from pg_stat_activity where usename = 'olga'"


@pytest.mark.parametrize("lockout", LOCKOUTS)
def test_locked_out_login_changes_nothing(olga, conn, lockout):
    job_id = enqueue(conn)
    form = olga.form(f"/act/discard?job_id={job_id}")
    conn.execute(lockout)
    answer = olga.post("/act/discard", **form)
    assert answer.status_code == 401
    assert "no longer accepts your login, so you were logged out. Nothing was changed." in answer.text
    assert status(conn, job_id) == "pending"
    assert olga.get("/jobs").status_code == 401


@pytest.mark.parametrize("lockout", LOCKOUTS)
def test_locked_out_login_soon_sees_nothing(olga, conn, monkeypatch, lockout):
    monkeypatch.setattr(logins, "PASSWORD_SECONDS", 0)
    assert olga.get("/jobs").status_code == 200
    conn.execute(lockout)
    assert olga.get("/jobs", **{"hx-request": "true"}).status_code == 401


def test_first_page_after_a_lost_connection_works_or_asks_for_a_login(olga, conn):
    conn.execute(END_SESSIONS)
    assert olga.get("/jobs").status_code == 200
    conn.execute("alter role olga password 'new'")
    conn.execute(END_SESSIONS)
    assert olga.get("/jobs").status_code == 401


def test_refused_login_keeps_the_name(dashboard, monkeypatch):
    monkeypatch.setattr("jobrunner.web.app.REFUSED_SECONDS", 0)
    page = Browser(dashboard).post("/login", user='ol"ga', password="wrong one").text
    assert 'name="user" value="ol&#34;ga"' in page
    assert "wrong one" not in page


def test_open_session_keeps_working_when_no_connection_is_left(olga, conn, monkeypatch):
    monkeypatch.setattr(logins, "PASSWORD_SECONDS", 0)
    conn.execute("alter role olga connection limit 0")
    assert olga.get("/jobs").status_code == 200
    assert olga.post("/act/pause", job_kind="reindex").status_code == 303
    conn.execute("alter role olga nologin")
    assert olga.get("/jobs").status_code == 401


def test_refused_password_is_not_tried_again(olga, guarded, conn):
    """Requests that were waiting for their turn could otherwise lock the account."""
    everybody = Logins(guarded.dsn())
    login = everybody.find(everybody.open("olga", PASSWORD))
    conn.execute("alter role olga password 'new'")
    assert not login.is_accepted(is_change=True)
    conn.execute(f"alter role olga password '{PASSWORD}'")
    assert not login.is_accepted(is_change=True)
    everybody.close_all()
