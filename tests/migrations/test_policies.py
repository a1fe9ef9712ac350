"""The installers and `doctor` report row-level security that hides the platform's rows, with the policy to add."""

import json

import pytest
from psycopg.conninfo import make_conninfo

from factories.jobs import enqueue, make_tenant, refused, rows, value
from incli import run
from installed import bind_to_tenant, try_install
from jobrunner import schema
from jobrunner.errors import SchemaError
from releases.versions import RELEASED, printed_by

SUPPRESSIONS = """
    create schema mdm;
    create table mdm.aa_email_suppression (tenant_id uuid, address text);
    alter table mdm.aa_email_suppression enable row level security"""
POLICY = "create policy mdm_jobs on mdm.{} to mdm_owner using (true);"


def failed_checks(dsn, check):
    _, out, _ = run(make_conninfo(dsn, user="test_mdm_monitor"), "doctor", "--json")
    found = [each for each in json.loads(out) if each["check"] == check]
    assert {each["state"] for each in found} <= {"fail"}
    return {each["found"]: each["remedy"] for each in found}


def test_first_installation_is_refused_until_the_policy_exists(pg_server, empty_dsn, connect):
    conn = connect(dsn=empty_dsn)
    conn.execute(SUPPRESSIONS)
    policy = POLICY.format("aa_email_suppression")
    for attempt in schema.check, schema.migrate:
        with pytest.raises(SchemaError) as raised:
            attempt(empty_dsn)
        assert policy in str(raised.value)
    code, errors = try_install(pg_server.server, empty_dsn)
    assert code == 3
    assert policy in errors
    with refused("55000", match=policy):
        conn.execute(schema.plain_sql().encode())
    assert value(conn, "select to_regclass('mdm.aa_job')") is None
    conn.execute(policy)
    schema.migrate(empty_dsn)


def test_upgrade_warns_of_a_table_of_the_kinds_and_refuses_one_of_the_engine(empty_dsn, connect, caplog):
    conn = connect(dsn=empty_dsn)
    conn.execute(printed_by(RELEASED[-1]).encode())
    conn.execute("""
        insert into mdm.ddm_entity_type (type_key) values ('city');
        insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, sortable)
        select id, 'name', true from mdm.ddm_entity_type""")
    tables = ("ddm_attachment", "ddm_entity_type", "ddm_entity_type_attribute")
    for table in tables:  # this policy makes any query of the installer fail
        conn.execute(f"""
            alter table mdm.{table} enable row level security;
            create policy tenant on mdm.{table} using (current_setting('app.tenant_id') <> '')""")
    conn.execute("create function mdm.tenant_setting() returns text return 'app.tenant_id'")
    schema.migrate(empty_dsn)
    assert all(POLICY.format(table) in caplog.text for table in tables)
    conn.execute(f"""
        alter table mdm.aa_audit_log enable row level security; {POLICY.format("aa_audit_log")}
        create policy narrow on mdm.aa_audit_log as restrictive for insert with check (tenant_id is not null);
        create policy append_only on mdm.aa_audit_log as restrictive for delete using (false)""")
    with pytest.raises(SchemaError, match=r"(?s)has 1 obstacle.*Needs: alter policy narrow on mdm\.aa_audit_log to <"):
        schema.migrate(empty_dsn)


def test_doctor_names_every_hidden_table_and_a_bound_login_that_reads_the_jobs_directly(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    bind_to_tenant(conn, "test_mdm_producer", make_tenant(conn))
    tables = ("aa_principal_tenant", "ddm_entity")
    for table in tables:
        conn.execute(f"alter table mdm.{table} enable row level security")
    assert failed_checks(fresh_dsn, "policies") == {
        f"row-level security hides rows of mdm.{table} from mdm_owner": (
            f"for the owner of the table: {POLICY.format(table)}"
        )
        for table in tables
    }
    conn.execute("".join(POLICY.format(table) for table in tables))
    assert failed_checks(fresh_dsn, "policies") == failed_checks(fresh_dsn, "isolation") == {}
    conn.execute("grant select on mdm.aa_job, mdm.aa_principal, mdm.aa_principal_tenant to test_mdm_producer")
    [found] = failed_checks(fresh_dsn, "isolation")
    assert found.startswith("test_mdm_producer is bound to tenants, but sees all jobs in the table mdm.aa_job")


def test_without_roles_only_a_forced_policy_hides_rows_and_it_stays_forced(owner_dsn, connect):
    conn = connect(dsn=owner_dsn)
    conn.execute("""
        create schema mdm;
        create table mdm.aa_tenant (id uuid primary key, name text, metadata jsonb);
        create table mdm.invoice (tenant_id uuid);
        alter table mdm.aa_tenant enable row level security;
        alter table mdm.invoice enable row level security, force row level security;
        create policy invoice_tenant on mdm.invoice using (false)""")
    schema.migrate(owner_dsn, engine_only=True, no_roles=True)
    assert rows(conn, "select from pg_class where relname = 'invoice' and relforcerowsecurity")
    tenant = make_tenant(conn)
    enqueue(conn, "cleanup_jobs", tenant_id=tenant)
    conn.execute("alter table mdm.aa_tenant force row level security")
    with refused("MJ007", match='hides rows of mdm.aa_tenant from "Shop Owner"'):
        enqueue(conn, "cleanup_jobs", tenant_id=tenant)
    with pytest.raises(SchemaError, match=r"sees all rows too: see docs/\S+#row-level-security") as refusal:
        schema.migrate(owner_dsn, engine_only=True, no_roles=True)
    assert "create policy" not in str(refusal.value), "it would lift the application's own row-level security"
    conn.execute('create policy mdm_jobs on mdm.aa_tenant to "Shop Owner" using (true)')
    schema.migrate(owner_dsn, engine_only=True, no_roles=True)
