"""A reused backend shows a test nothing of the one before."""

import psycopg
import pytest

from factories.jobs import value

STATE = """
    select current_user, current_setting('work_mem'), current_setting('application_name'), to_regclass('scratch'),
      (select count(*) from pg_prepared_statements), (select count(*) from pg_listening_channels()),
      (select count(*) from pg_cursors where name <> ''),
      (select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid())
"""
CHANGES = """
    set work_mem = '7MB';
    create temp table scratch ();
    prepare nothing as select;
    listen news;
    notify news;
    declare kept cursor with hold for select;
    select pg_advisory_lock(1);
    set role mdm_worker
"""


@pytest.fixture(autouse=True)
def reuses_backends(request):
    if request.config.getoption("--new-sessions"):
        pytest.skip("--new-sessions reuses no backend")


def test_next_connection_gets_the_backend_without_its_state(connect):
    first = connect()
    pid, state = first.info.backend_pid, first.execute(STATE).fetchone()
    first.execute(CHANGES)
    first.close()
    second = connect()
    assert (second.info.backend_pid, second.execute(STATE).fetchone()) == (pid, state)
    assert list(second.notifies(timeout=0)) == []
    assert (first.closed, first.broken) == (True, False)
    with pytest.raises(psycopg.OperationalError, match="closed"):
        first.execute("select")


def test_other_login_or_options_get_another_backend(connect):
    connect().close()
    assert value(connect(role="mdm_worker"), "select session_user") == "test_mdm_worker"
    assert value(connect(options="-c work_mem=7MB"), "show work_mem") == "7MB"


def test_setting_of_a_role_applies_exactly_while_it_is_stored(conn, connect):
    def work_mem():
        with connect(role="mdm_monitor") as monitor:
            return value(monitor, "show work_mem")

    default = work_mem()
    conn.execute("alter role test_mdm_monitor set work_mem = '7MB'")
    try:
        assert work_mem() == "7MB"
    finally:
        conn.execute("alter role test_mdm_monitor reset work_mem")
    assert work_mem() == default


def test_login_that_is_refused_gets_no_idle_backend(conn, connect):
    connect(role="mdm_monitor").close()
    conn.execute("alter role test_mdm_monitor connection limit 0")
    try:
        with pytest.raises(psycopg.OperationalError, match="too many connections"):
            connect(role="mdm_monitor")
    finally:
        conn.execute("alter role test_mdm_monitor connection limit -1")


@pytest.mark.new_sessions
def test_marked_test_reuses_no_backend(connect):
    with connect() as first:
        first.execute("set mdm.probe = 'x'")
    assert value(connect(), "select current_setting('mdm.probe', true)") is None
