"""Where row-level security would not restrict a bound login, every function and view refuses it."""

import pytest

from factories.jobs import call, enqueue, refused, rows, value
from installed import bind_to_tenant
from isolation import not_refused

LOGIN = "test_mdm_monitor"
GAPS = {
    "alter table mdm.aa_job no force row level security": "not enforced",
    "alter table mdm.aa_job disable row level security": "not enforced",
    "alter table mdm.aa_job_schedule disable row level security": "not enforced",
    "alter policy aa_job_all on mdm.aa_job to public": "not enforced",
    "alter role mdm_owner bypassrls": "mdm_owner owns the queue and bypasses row-level security",
    "grant mdm_platform to mdm_owner": "mdm_owner owns the queue and is exempt",
}


def test_every_function_and_view_checks_the_isolation(conn, tenant):
    """A new one starts with `perform mdm.require_isolation()`."""
    bind_to_tenant(conn, LOGIN, tenant)
    with conn.transaction(force_rollback=True):
        conn.execute(f"grant mdm_producer, mdm_worker, mdm_admin, mdm_indexer to {LOGIN}")
        conn.execute("alter table mdm.aa_job no force row level security")
        conn.execute(f"set local session authorization {LOGIN}")
        assert not_refused(conn) == {}


@pytest.mark.parametrize("gap", GAPS)
def test_each_gap_refuses_only_bound_logins_and_names_its_cause(conn, tenant, gap):
    job_id = enqueue(conn)
    bind_to_tenant(conn, LOGIN, tenant)
    assert rows(conn, "select * from mdm.isolation_problems()") == []
    with conn.transaction(force_rollback=True):
        conn.execute(gap)
        assert GAPS[gap] in value(conn, "select problem from mdm.isolation_problems()")
        assert call(conn, "get_job", job_id=job_id)
        conn.execute(f"set local session authorization {LOGIN}")
        with refused("MJ007", match=GAPS[gap]):
            conn.execute("select from mdm.v_job")


def test_gap_is_no_problem_while_nobody_is_bound(conn):
    with conn.transaction(force_rollback=True):
        conn.execute("alter table mdm.aa_job no force row level security")
        assert rows(conn, "select * from mdm.isolation_problems()") == []


def test_login_with_a_grant_on_one_view_needs_no_other(conn):
    job_id = enqueue(conn)
    with conn.transaction(force_rollback=True):
        conn.execute("create role test_reader; grant usage on schema mdm to test_reader")
        conn.execute("grant select on mdm.v_job to test_reader; set local session authorization test_reader")
        assert [row["job_id"] for row in rows(conn, "select * from mdm.v_job")] == [job_id]
