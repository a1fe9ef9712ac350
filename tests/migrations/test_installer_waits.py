"""How the installer waits for the transactions of running jobs."""

import psycopg
import pytest

from factories.jobs import value
from jobrunner.schema.files import text_of
from runnerkit import eventually
from sessions import background, result

pytestmark = pytest.mark.quick

IS_WAITING = "select wait_event in ('PgSleep', 'relation') from pg_stat_activity where pid = %s"


def test_upgrade_waits_for_open_transactions_before_it_drops_old_functions(connect):
    job, installer = connect(autocommit=False), connect()
    job.execute("select")
    installer.execute("set mdm.upgrading = true; set statement_timeout = '1s'")
    with pytest.raises(psycopg.errors.QueryCanceled):
        installer.execute(text_of("setup/compat/await_old_calls.sql"))


@pytest.mark.new_sessions  # for its temporary routines
def test_installer_gives_up_its_locks_instead_of_deadlocking_with_a_job(conn, connect):
    conn.execute("create table public.first (); create table public.second ()")
    # In a deadlock, the job would be the one to fail.
    job = connect(autocommit=False, options="-c deadlock_timeout=10s")
    installer = connect(options="-c deadlock_timeout=100s")
    installer.execute(text_of("setup/session.sql"))
    pid = installer.info.backend_pid
    job.execute("select from public.second")
    ddl = "alter table public.first add a int; alter table public.second add b int"
    installing = background(installer.execute, "call pg_temp.run_with_retries(%s)", [ddl])
    eventually(lambda: installing.done() or value(conn, IS_WAITING, pid))
    job.execute("select from public.first")
    job.commit()
    result(installing)
    assert conn.execute("select a, b from public.first, public.second").fetchall() == []
