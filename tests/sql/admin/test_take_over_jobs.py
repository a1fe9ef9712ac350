"""A copy claims nothing until take_over_jobs or clear_jobs. Real copies are in e2e."""

import psycopg
import pytest

from factories.jobs import call, claim, enqueue, ids, make_kind, refused, rows, status, value, violations
from factories.outbox import endpoint, make_endpoint
from installed import bind_to_tenant

KIND = "sync"
NAMES = "select array(select database_name from mdm.aa_job_served_name)"
INCIDENTS = "select * from mdm.job_incidents() where name = 'copied_database'"


def announce(conn, runner_id="w1"):
    call(conn, "announce_runner", runner_id=runner_id, kinds=[KIND])


def become_copy(conn):
    announce(conn)
    conn.execute("update mdm.aa_job_served_name set database_name = 'production'")


def test_only_a_registration_records_the_name(conn, connect, kind):
    worker = connect(role="mdm_worker")
    claim(worker, kind)
    call(worker, "announce_runner", runner_id="w1", kinds=[])
    assert value(conn, NAMES) == []
    announce(worker)
    announce(worker, "w2")
    assert value(conn, NAMES) == [conn.info.dbname]


def test_first_runners_do_not_wait_for_each_other(conn, connect, kind):
    first, second = connect(autocommit=False), connect()
    second.execute("set lock_timeout = '1ms'")
    announce(first)
    announce(second, "w2")
    first.commit()
    job_id = enqueue(conn, kind)
    assert ids(claim(conn, kind)) == [job_id]


def test_copy_refuses_claims_until_the_takeover(conn, connect, kind):
    worker = connect(role="mdm_worker")
    assert claim(worker, kind) == []
    job_id = enqueue(conn, kind)
    become_copy(conn)
    announce(worker, "w2")
    with refused("MJ008", match=f"database {conn.info.dbname} is a copy of production"):
        claim(worker, kind)
    assert "copied database" in [row["reason"] for row in call(conn, "explain_job", job_id=job_id)]

    assert value(conn, "select mdm.take_over_jobs()") is True
    assert value(conn, "select mdm.take_over_jobs()") is False
    assert ids(claim(worker, kind)) == [job_id]
    assert value(conn, NAMES) == [conn.info.dbname]  # so a copy of this database is noticed at once


def test_takeover_is_audited_only_if_it_decides(conn, kind):
    become_copy(conn)
    for _ in range(2):
        conn.execute("select mdm.take_over_jobs()")
    entries = rows(conn, "select action::text, object_id, payload from mdm.aa_audit_log where object_type = 'database'")
    assert entries == [
        {"action": "job_kind_changed", "object_id": conn.info.dbname, "payload": {"taken_over_from": "production"}}
    ]


def test_runners_do_not_wait_for_each_other_to_record_a_new_server(conn, connect, kind):
    announce(conn, "before the upgrade")
    conn.execute("update mdm.aa_job_served_name set system_id = 1")
    first, second = connect(autocommit=False), connect()
    second.execute("set lock_timeout = '1ms'")
    announce(first)
    announce(second, "w2")
    first.commit()
    assert value(conn, "select system_id = system_identifier from mdm.aa_job_served_name, pg_control_system()")


def test_copy_runs_no_sql_jobs(conn):
    job_id = enqueue(conn, "cleanup_jobs")
    become_copy(conn)
    with refused("MJ008"):
        conn.execute("call mdm.run_sql_jobs()")
    assert status(conn, job_id) == "pending"


@pytest.mark.parametrize("decision", ["take_over_jobs", "clear_jobs"])
def test_incident_explains_the_copy_until_the_decision(conn, connect, kind, tenant, decision):
    monitor = connect(role="mdm_monitor")
    bind_to_tenant(conn, "test_mdm_monitor", tenant)
    become_copy(conn)
    [incident] = rows(monitor, INCIDENTS)
    assert incident["is_critical"]
    assert "is a copy of production" in incident["summary"]
    assert value(monitor, "select value from mdm.job_metrics() where metric = 'mdm_jobs_warning_copied_database'") == 1
    call(conn, decision)
    assert rows(monitor, INCIDENTS) == []


@pytest.mark.parametrize("is_copy", [True, False])
def test_clearing_pauses_schedules_and_endpoints_only_in_a_copy(conn, kind, tenant, is_copy):
    endpoint_id = make_endpoint(conn, tenant)
    for tenant_id in (None, tenant):
        call(conn, "set_schedule", name="nightly", cron="@daily", job_kind=kind, tenant_id=tenant_id)
    enqueue(conn, kind)
    (become_copy if is_copy else announce)(conn)

    conn.execute("select mdm.clear_jobs()")

    assert value(conn, "select array_agg(paused) from mdm.v_job_schedule") == [is_copy] * 2
    assert endpoint(conn, endpoint_id)["enabled"] is not is_copy
    assert value(conn, NAMES) == []
    job_id = enqueue(conn, kind)
    assert ids(claim(conn, kind)) == [job_id]
    assert violations(conn) == {}


def test_clearing_a_copy_leaves_no_job_of_a_cleanup_function(conn, kind):
    """Such a job might tell a customer that the order has failed, while production completes it."""
    with conn.transaction(force_rollback=True):
        conn.execute(f"""
            create function public.apologize(bigint[]) returns int language sql security definer
            return (select count(mdm.enqueue_job('{make_kind(conn, "apology")}')) from unnest($1))""")
        enqueue(conn, make_kind(conn, kind, cleanup_function="public.apologize"))
        become_copy(conn)
        assert value(conn, "select mdm.clear_jobs()") == 1
        assert value(conn, "select count(*) from mdm.aa_job") == 0


def test_clearing_a_copy_waits_for_an_enqueue_in_flight(conn, connect, kind):
    """Its job would be unseen, and run afterwards."""
    become_copy(conn)
    enqueue(connect(autocommit=False), kind)
    conn.execute("set lock_timeout = '1ms'")
    with pytest.raises(psycopg.errors.LockNotAvailable):
        conn.execute("select mdm.clear_jobs()")


def test_session_of_one_tenant_cannot_clear_a_copy(conn, tenant):
    become_copy(conn)
    with conn.transaction(force_rollback=True):
        conn.execute("create role test_loader in role mdm_owner")
        bind_to_tenant(conn, "test_loader", tenant)
        conn.execute("set local session authorization test_loader")
        with refused("MJ007", match="restricted to some tenants"):
            conn.execute("select mdm.clear_jobs()")


def test_login_that_may_call_the_takeover_still_needs_the_table(conn):
    """In a copy without privileges, everybody may call every function."""
    become_copy(conn)
    with conn.transaction(force_rollback=True):
        conn.execute("grant execute on all functions in schema mdm to public; set local role mdm_admin")
        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="for table"):
            conn.execute("select mdm.take_over_jobs()")
