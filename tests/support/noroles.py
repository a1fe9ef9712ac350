"""A pytest plugin (`-p noroles`) that runs the engine's tests on an installation without roles.

A plain database owner installs the engine, and the server has none of our roles. The test logins are members of that
owner. The names of the built-in kinds, which the tests use as examples, are registered as ordinary kinds.
"""

import re

import psycopg
import pytest

from installed import hand_to_plain_owner
from jobrunner import schema
from jobrunner.schema.files import text_of
from servers import cluster, shared

OWNER = "owner_of_all"
# These tests expect separate privileges, or the results of a built-in kind.
NOT_APPLICABLE = {
    "test_producer_cannot_send_a_signal_without_its_key",
    "test_set_default_rate_limits_needs_the_admin_role",
    "test_schedule_cleanup_is_idempotent_and_ticks",
    "test_schedule_cleanup_repairs_copied_entries_and_switches_none_on",
    "test_schedule_cleanup_refuses_roles_that_could_not_do_it",
    "test_cancel_job_can_be_granted_alone_and_respects_tenants",
    "test_bound_login_keeps_the_order_and_sees_only_its_own_blocked_keys",
    "test_limit_of_a_kind_counts_jobs_that_a_bound_worker_does_not_see",
    "test_bound_worker_counts_the_jobs_that_it_cannot_see",
    "test_bound_login_is_not_told_of_another_tenants_job",
    "test_bound_login_that_may_read_all_tables_sees_its_tenants_jobs_only",
    "test_job_metrics_reports_the_time_since_maintenance",
    "test_job_metrics_has_the_size_of_each_log_without_a_retention_even_if_it_is_locked",
    "test_doctor_warns_of_a_large_table_without_retention",
    "test_monitor_reads_redacted_snapshots_of_its_own_tenant",
    "test_enum_has_the_specified_values",
    "test_each_gap_refuses_only_bound_logins_and_names_its_cause[alter policy aa_job_all on mdm.aa_job to public]",
    "test_each_cleanup_part_runs_although_the_others_fail",
    "test_run_sql_jobs_fails_a_job_the_usual_way_and_goes_on",
    "test_v_job_health_knows_of_maintenance[compact]",
    "test_result_is_stored_with_the_end_of_the_job[writes-written]",
}
ABSENT = re.compile(
    r'(role "mdm_|mdm\.(ddm_|aa_(email|outbox|webhook)|v_(reindex|webhook)|request_reindex)).* does not exist'
)
migrate = schema.migrate


def migrate_as_owner(dsn):
    migrate(hand_to_plain_owner(dsn, OWNER), no_roles=True)
    with psycopg.connect(dsn, autocommit=True) as conn:
        conn.execute(kinds_seed())
        for role in cluster.ROLES:
            if conn.execute("select to_regrole(%s)", (f"test_{role}",)).fetchone() == (None,):
                conn.execute(f"create role test_{role} login in role {OWNER}")


def kinds_seed():
    [statements] = re.findall(r"^begin$(.*)^end$", text_of("kinds/common/_seed.sql"), re.DOTALL | re.MULTILINE)
    return re.sub(r"'mdm\.\w+'", "null", statements)


def pytest_configure(config):
    schema.migrate = migrate_as_owner
    shared.kinds_seed = kinds_seed


def pytest_collection_modifyitems(items):
    items[:] = [item for item in items if not {item.name, item.originalname} & NOT_APPLICABLE]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call():
    """Skip a test whose own SQL names a role or an object of the kinds. An error in our functions has a context."""
    try:
        return (yield)
    except psycopg.Error as error:
        if error.diag.context is None and ABSENT.search(str(error)):
            pytest.skip("needs the roles or the built-in kinds")
        raise


pytest_runtest_setup = pytest_runtest_call
