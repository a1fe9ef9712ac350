"""`jobrunner doctor` after a platform has changed its own tables."""

import json

import pytest
from psycopg.conninfo import make_conninfo

from factories.jobs import claim_one, enqueue, make_tenant
from incli import run
from installed import bind_to_tenant
from servers.pgbouncer import pgbouncer, through

pytestmark = pytest.mark.slow

TABLES = ("aa_email_log", "aa_email_suppression", "aa_import", "aa_principal", "aa_tenant")
LOGINS = ("postgres", "test_mdm_monitor", "test_mdm_admin", "test_mdm_worker")


@pytest.fixture
def platform(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    for table in TABLES:
        conn.execute(f"alter table mdm.{table} owner to current_user")
    return conn


def found_by(check, dsn, user="test_mdm_monitor"):
    """Return the state and text of each finding of one check, in a session that cannot write."""
    read_only = make_conninfo(dsn, user=user, options="-c default_transaction_read_only=on")
    _, out, log = run(read_only, "doctor", "--json")
    assert out, log
    return [f"{each['state']} {each['found']}" for each in json.loads(out) if each["check"] == check]


def test_tables_that_fit_give_no_finding_to_a_bound_login_behind_a_pooler(pg_server, platform, fresh_dsn):
    bind_to_tenant(platform, "test_mdm_monitor", make_tenant(platform))
    with pgbouncer(pg_server.server, servers=1) as port:
        pooled = through(make_conninfo(fresh_dsn, user="test_mdm_monitor"), port)
        for _ in range(2):  # the second run gets the same session
            code, out, log = run(pooled, "doctor", "--pooler", "--json")
            assert code == 0, out + log
            assert "contract" not in {each["check"] for each in json.loads(out)}


def test_obstacle_fails_only_while_its_kind_has_unfinished_or_dead_jobs(platform, fresh_dsn):
    platform.execute(
        """alter table mdm.aa_import drop column file_name;
           alter type mdm.audit_action rename value 'email_suppressed' to 'optional';
           alter table mdm.aa_email_log rename column subject to title"""
    )
    enqueue(platform, "reindex")
    [warning] = found_by("contract", fresh_dsn)
    assert warning.startswith("warn email_send: column mdm.aa_email_log.subject (text) is missing")
    failure = warning.replace("warn", "fail", 1)

    enqueue(platform, "email_send", tenant_id=make_tenant(platform), max_attempts=1)
    for login in LOGINS:
        assert found_by("contract", fresh_dsn, login) == [failure]
    assert warning in found_by("contract", fresh_dsn, "test_mdm_producer")
    claimed = claim_one(platform, "email_send")
    platform.execute("select mdm.fail_job(%s, %s, 'no subject')", [claimed["id"], claimed["lease_no"]])
    assert found_by("contract", fresh_dsn) == [failure]


def test_obstacle_fails_without_jobs_until_the_platform_drops_the_kinds_trigger(platform, fresh_dsn):
    platform.execute("alter table mdm.aa_import rename last_row_no to other")
    [failure] = found_by("contract", fresh_dsn)
    assert failure.startswith("fail bulk_import: column mdm.aa_import.last_row_no")
    platform.execute("drop trigger aa_import_bulk_import on mdm.aa_import")
    platform.execute("alter table mdm.aa_import rename status to state")
    code, out, _ = run(make_conninfo(fresh_dsn, user="test_mdm_monitor"), "doctor")
    assert code == 0, out


def test_trigger_on_a_stand_in_does_not_make_its_kind_used(platform, fresh_dsn):
    platform.execute("""
        alter table mdm.aa_import owner to mdm_platform;
        alter table mdm.ddm_entity owner to current_user;
        alter table mdm.ddm_entity rename updated_at to changed_at""")
    [warning] = found_by("contract", fresh_dsn)
    assert warning.startswith("warn bulk_import:")


def test_audit_log_that_refuses_an_enqueue_fails_without_jobs(platform, fresh_dsn):
    platform.execute("alter table mdm.aa_audit_log owner to current_user")
    platform.execute("delete from mdm.aa_audit_log; alter table mdm.aa_audit_log add origin text not null")
    [failure] = found_by("contract", fresh_dsn)
    assert failure.startswith("fail the engine: column mdm.aa_audit_log.origin is mandatory")


def test_feed_in_a_schema_that_the_login_may_not_use_is_skipped(platform, fresh_dsn):
    platform.execute("""
        create schema shop;
        grant usage on schema shop to mdm_owner;
        create table shop.outbox (id int, tenant_id uuid, status text, payload jsonb);
        select mdm.feed_outbox('shop.outbox', $$'changed', 'order', id, payload$$)""")
    [finding] = found_by("writes", fresh_dsn)
    assert finding.startswith("skipped not checked: permission denied for schema shop")


def test_lost_label_and_grant_are_found_even_by_a_login_that_could_restore_them(platform, fresh_dsn):
    platform.execute(
        """alter type mdm.audit_action rename value 'email_sent' to 'mailed';
           revoke insert on mdm.aa_email_log from mdm_owner"""
    )
    for login in LOGINS[:2]:
        assert found_by("contract", fresh_dsn, login) == [
            "warn email_send: enum mdm.audit_action lacks email_sent.",
            "warn email_send: mdm jobs lacks privileges on mdm.aa_email_log.",
        ]


def test_new_serial_column_is_found_and_migrate_grants_its_sequence(platform, fresh_dsn):
    platform.execute("alter table mdm.aa_email_log add column line_no bigserial")
    for login in LOGINS:
        assert found_by("contract", fresh_dsn, login) == [
            "warn email_send: mdm jobs lacks privileges on sequence mdm.aa_email_log_line_no_seq."
        ]
    code, _, log = run(fresh_dsn, "migrate")
    assert code == 0, log
    assert found_by("contract", fresh_dsn) == []


def test_serial_column_of_a_table_that_a_view_only_reads_is_no_obstacle(platform, fresh_dsn):
    platform.execute(
        """create table public.hidden (line_no serial, tenant_id uuid);
           alter table mdm.aa_email_log rename to platform_email_log;
           create view mdm.aa_email_log as
           select * from mdm.platform_email_log l
           where not exists (select from public.hidden h where h.tenant_id = l.tenant_id);
           grant all on mdm.aa_email_log to mdm_owner"""
    )
    assert found_by("contract", fresh_dsn) == []


def test_obstacle_that_breaks_other_checks_is_still_named(platform, fresh_dsn):
    enqueue(platform, "reindex")
    for column in ("aa_email_suppression.address", "aa_tenant.metadata", "aa_principal.role_name"):
        platform.execute("alter table mdm.{} rename column {} to other".format(*column.split(".")))
        assert f"column mdm.{column} " in "".join(found_by("contract", fresh_dsn))


@pytest.mark.parametrize("table", ["aa_tenant", "aa_principal"])
def test_renamed_column_is_reported_beside_the_other_checks(platform, fresh_dsn, table):
    platform.execute(f"alter table mdm.{table} rename column name to title")
    for login in LOGINS[:2]:
        code, out, log = run(make_conninfo(fresh_dsn, user=login), "doctor", "--json")
        assert code == 1, log
        found = {each["check"]: each["found"] for each in json.loads(out)}
        assert f"column mdm.{table}.name (text) is missing" in found["contract"]
        assert {"connection", "grants", "autovacuum", "failover"} <= found.keys()
