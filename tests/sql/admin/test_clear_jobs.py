"""clear_jobs: empties the queue between tests, for the installer only."""

import psycopg
import pytest

from factories.jobs import STATES, call, claim, enqueue, make_job, make_kind, refused, value, violations


def test_jobs_and_signals_go_and_kinds_and_schedules_stay(conn):
    for state in reversed(STATES):
        make_job(conn, state)
    kind = make_kind(conn, "sync")
    enqueue(conn, kind, lock_key="a", idempotency_key="once")
    enqueue(conn, kind, lock_key="a")
    assert len(claim(conn, kind, limit=2)) == 1
    call(conn, "send_signal", key="approved")
    call(conn, "set_schedule", name="nightly", cron="@daily", job_kind=kind)

    assert value(conn, "select mdm.clear_jobs()") == len(STATES) + 2

    counts = [value(conn, f"select count(*) from mdm.aa_job{name}") for name in ("", "_signal", "_schedule")]
    assert counts == [0, 0, 1]
    job_id = enqueue(conn, kind, lock_key="a", idempotency_key="once")
    assert [row["id"] for row in claim(conn, kind)] == [job_id]
    assert violations(conn) == {}


def test_login_that_may_call_it_still_needs_the_tables(conn):
    """In a copy without privileges, everybody may call every function."""
    enqueue(conn)
    with conn.transaction(force_rollback=True):
        conn.execute("grant execute on all functions in schema mdm to public; set local role mdm_admin")
        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="for table"):
            conn.execute("select mdm.clear_jobs()")


def test_unusable_cleanup_function_is_reported(conn):
    enqueue(conn, make_kind(conn, "sync"))
    conn.execute("update mdm.aa_job_kind set cleanup_function = 'public.gone' where job_kind = 'sync'")
    with refused("MJ007"):
        conn.execute("select mdm.clear_jobs()")
