"""The rows that an installation starts with come back when they are needed, after a test tool has deleted them."""

import psycopg
import pytest

from factories.jobs import call, claim, enqueue, job, make_kind, make_tenant, value

SEED = """
    select array(select to_jsonb(k)::text from mdm.aa_job_kind k where k.job_kind <> 'mine' order by k.job_kind),
      array(select r.table_name || r.purge_function from mdm.aa_job_retention r order by 1),
      array(select p.name || p.kind from mdm.aa_principal p)
"""
FIRST_CALLS = {
    "set_job_kind": ("mdm_admin", "select mdm.set_job_kind('mine')"),
    "set_job_kind of a built-in kind": ("mdm_admin", "select mdm.set_job_kind('email_send')"),
    "declare_job_kind": ("mdm_admin", "select mdm.declare_job_kind('email_send')"),
    "set_schedule": ("mdm_admin", "select mdm.set_schedule('nightly', '@daily', 'cleanup_jobs')"),
    "set_retention": ("mdm_admin", "select mdm.set_retention('aa_audit_log', '1 year')"),
    "enqueue_job": ("mdm_producer", "select mdm.enqueue_job('reindex')"),
    "enqueue_jobs": ("mdm_producer", """select mdm.enqueue_jobs('[{"job_kind": "reindex"}]')"""),
    "maintenance": ("mdm_worker", "select mdm.cleanup_step()"),
    "runner": ("mdm_worker", "select mdm.restore_seed_rows()"),
}


@pytest.fixture
def seed(conn, shared_admin):
    """Delete the seed, and return it."""
    found = conn.execute(SEED).fetchone()
    shared_admin.execute("delete from mdm.aa_job_kind; delete from mdm.aa_job_retention; delete from mdm.aa_principal")
    return found


@pytest.mark.parametrize("name", FIRST_CALLS)
def test_first_call_restores_the_seed(conn, connect, seed, name):
    role, statement = FIRST_CALLS[name]
    connect(role=role).execute(statement)
    assert conn.execute(SEED).fetchone() == seed


def test_enqueue_that_restores_the_seed_keeps_its_arguments(conn, seed):
    job_id = enqueue(conn, "reindex", {"n": 1}, idempotency_key="once", priority=3, max_attempts=2, lock_key="a")
    names = ("payload", "idempotency_key", "priority", "max_attempts", "lock_key")
    assert [job(conn, job_id)[name] for name in names] == [{"n": 1}, "once", 3, 2, "a"]
    assert value(conn, "select count(actor_principal_id) from mdm.aa_audit_log where action = 'job_enqueued'") == 1


def test_unknown_kind_is_still_refused(conn, seed):
    with pytest.raises(psycopg.Error, match="unknown job kind 'typo'"):
        enqueue(conn, "typo")


def test_maintenance_runs_and_is_recorded(conn, seed):
    conn.execute("call mdm.cleanup_jobs()")
    assert value(conn, "select count(*) from mdm.aa_job_upkeep where part in ('recover', 'purge')") == 2


def test_spared_kinds_keep_their_settings(conn):
    make_kind(conn, "reindex", max_attempts=99)
    conn.execute("delete from mdm.aa_job_retention")
    assert value(conn, "select mdm.restore_seed_rows()") is True
    assert value(conn, "select max_attempts from mdm.aa_job_kind where job_kind = 'reindex'") == 99
    assert value(conn, "select count(*) from mdm.table_retention() where table_name = 'aa_audit_log'") == 1


def test_deleted_built_in_kind_stays_deleted(conn):
    conn.execute("delete from mdm.aa_job_kind where job_kind = 'reindex'")
    assert value(conn, "select mdm.restore_seed_rows()") is False
    with pytest.raises(psycopg.Error, match="unknown job kind 'reindex'"):
        enqueue(conn, "reindex")


def test_other_kinds_do_not_wait_for_the_transaction_that_restores_the_seed(conn, connect, seed):
    first = connect(autocommit=False)
    enqueue(first, "reindex")
    conn.execute("set statement_timeout = '30s'")
    job_id = enqueue(conn, make_kind(conn, "mine"))
    assert value(conn, "select mdm.cleanup_step()") is False
    assert [row["id"] for row in claim(conn, "mine")] == [job_id]
    first.rollback()
    conn.execute("select mdm.cleanup_step()")
    assert conn.execute(SEED).fetchone() == seed


def test_purge_tenant_gets_its_lock_although_the_row_is_lost(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute("truncate mdm.aa_job_lock")
    call(conn, "purge_tenant", tenant_id=make_tenant(conn), reason="left")
    assert value(conn, "select count(*) from mdm.aa_job_lock") == 1025
