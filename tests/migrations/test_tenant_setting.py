"""The installer, doctor and uninstall on a platform that keeps its tenants apart by a setting."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from copies import dump_text
from factories.jobs import enqueue, make_tenant, value
from hostplatform.manual import statements_of
from jobrunner import schema
from jobrunner.errors import SchemaError
from jobrunner.schema.removal import uninstall
from releases.versions import RELEASED, printed_by
from runnerkit import eventually, run

NAME = "create or replace function mdm.tenant_setting() returns text return {};"
SETTING = NAME.format("'app.tenant_id'")
PLATFORM = """
    create schema if not exists mdm;
    create function mdm.current_tenant() returns uuid stable
    return nullif(current_setting('app.tenant_id', true), '')::uuid;
    create table mdm.invoice (tenant_id uuid);
    alter table mdm.invoice enable row level security;
    create policy apart on mdm.invoice using ({})"""
BY_SETTING = PLATFORM.format("tenant_id = mdm.current_tenant()")
SECURED = "select array_agg(relname::text order by relname) from pg_class where relrowsecurity and relname !~ '^aa_job'"


def failures(dsn):
    return [each for each in json.loads(run(dsn, "doctor", "--json")[1]) if each["state"] == "fail"]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("condition", "statements"),
    [
        ("tenant_id = mdm.current_tenant()", [SETTING]),
        ("tenant_id::text = current_setting('app.tenant_id')", [SETTING]),
        ("tenant_id::text = current_user", []),
        ("tenant_id::text in (current_setting('app.tenant'), current_setting('app.parent_tenant'))", []),
    ],
)
def test_platform_with_tenant_policies_is_refused_until_it_names_the_setting(empty_dsn, connect, condition, statements):
    conn = connect(dsn=empty_dsn)
    conn.execute(PLATFORM.format(condition))
    message = r"(?s)policy apart on mdm\.invoice.*each enqueue must be for the session's tenant.*--enable-row-security"
    with pytest.raises(SchemaError, match=message) as refusal:
        schema.migrate(empty_dsn)
    assert statements_of(refusal.value) == statements
    assert "mdm.tenant_setting() returns text" in str(refusal.value)
    assert value(conn, "select to_regclass('mdm.aa_job')") is None


@pytest.mark.quick
@pytest.mark.parametrize("body", ["current_setting('app.tenant_id')", "'tenant_id'", "''", "(1 / 0)::text"])
def test_anything_but_the_name_of_a_custom_setting_is_refused_without_running_it(empty_dsn, connect, body):
    connect(dsn=empty_dsn).execute("create schema mdm;" + NAME.format(body))
    with pytest.raises(SchemaError, match="must consist of RETURN and a constant"):
        schema.migrate(empty_dsn)


def test_setting_is_switched_on_and_off_by_migrate_and_doctor_misses_neither(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    job_id = enqueue(conn, "cleanup_jobs", tenant_id=make_tenant(conn))
    app = connect(dsn=fresh_dsn, role="mdm_producer")
    conn.execute(BY_SETTING)
    assert "mdm.tenant_setting()" in str(failures(fresh_dsn))
    for statement, seen, secured in (SETTING, 0, 10), (NAME.format("null"), 1, 1):
        conn.execute(statement)
        assert not schema.check(fresh_dsn).current
        assert failures(fresh_dsn) != []
        schema.migrate(fresh_dsn)
        assert schema.check(fresh_dsn).current
        assert failures(fresh_dsn) == []
        assert value(app, "select count(*) from mdm.get_job(%s)", job_id) == seen
        assert len(value(conn, SECURED)) == secured
    assert not value(conn, "select relforcerowsecurity from pg_class where oid = 'mdm.aa_job'::regclass")


def test_plain_sql_in_a_transaction_does_not_pass_over_a_new_setting(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute(SETTING)
    with pytest.raises(psycopg.Error, match="cannot run in a transaction"), conn.transaction():
        conn.execute(schema.plain_sql().encode())
    conn.execute(schema.plain_sql().encode())
    assert value(conn, "select mdm.active_tenant_setting()") == "app.tenant_id"
    assert len(value(conn, SECURED)) == 9


def test_stand_in_with_the_platforms_policy_is_left_alone_and_uninstall_opens_none(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    make_tenant(conn)
    conn.execute(f"""{SETTING}
        alter table mdm.aa_import enable row level security;
        create policy mdm_jobs on mdm.aa_import to mdm_owner using (true)""")
    schema.migrate(fresh_dsn)
    assert value(conn, "select count(*) from pg_policy where polrelid = 'mdm.aa_import'::regclass") == 1
    conn.execute("insert into mdm.aa_email_suppression (address) values ('ada@example.com')")
    uninstall(fresh_dsn)
    assert value(conn, SECURED) == ["aa_email_suppression", "aa_import"]
    assert value(conn, "select mdm.tenant_setting()") == "app.tenant_id"
    schema.migrate(fresh_dsn)
    assert value(conn, "select count(*) from pg_policy where polname = 'mdm_jobs_tenant'") == 8


def test_without_roles_a_login_that_may_only_enqueue_is_the_application(empty_dsn, owner_dsn, connect):
    owner = connect(dsn=owner_dsn)
    owner.execute("create schema mdm;" + SETTING)
    schema.migrate(owner_dsn, engine_only=True, no_roles=True)
    tenant = make_tenant(owner)
    job_id = enqueue(owner, "cleanup_jobs", tenant_id=tenant)
    app = connect(dsn=empty_dsn, role="mdm_producer")
    owner.execute(
        "grant usage on schema mdm to public; grant execute on function mdm.enqueue_job, mdm.get_job to public"
    )
    found = f"select count(*) from mdm.get_job({job_id})"
    assert value(owner, found) == 1
    assert value(app, found) == 0
    app.execute(f"set app.tenant_id = '{tenant}'")
    assert value(app, found) == 1


def test_setting_is_refused_for_an_owner_that_bypasses_row_security(empty_dsn, connect):
    conn = connect(dsn=empty_dsn)
    conn.execute("create schema mdm;" + SETTING)
    with pytest.raises(SchemaError, match="bypasses row-level security"):
        schema.migrate(empty_dsn, engine_only=True, no_roles=True)


def test_upgrade_under_traffic_fails_no_enqueue(empty_dsn, connect):
    conn = connect(dsn=empty_dsn)
    conn.execute(printed_by(RELEASED[-1]).encode())
    conn.execute(f"{BY_SETTING}; {SETTING}")
    ours, theirs = make_tenant(conn), make_tenant(conn)
    their_job = enqueue(conn, "cleanup_jobs", tenant_id=theirs)
    stopped = threading.Event()
    count = "select count(*) from mdm.aa_job"

    def write(app):
        while not stopped.wait(0.005):
            with app.transaction():
                app.execute("select set_config('app.tenant_id', %s, true)", (str(ours),))
                enqueue(app, "cleanup_jobs", tenant_id=ours)

    apps = [connect(dsn=empty_dsn, role="mdm_producer") for _ in range(2)]
    apps[1].isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write, app) for app in apps]
        try:
            eventually(lambda: value(conn, count) > 1)
            schema.migrate(empty_dsn)
            before = value(conn, count)
            eventually(lambda: value(conn, count) > before + 2)
        finally:
            stopped.set()
            for writer in writers:
                writer.result()
    assert value(apps[0], "select count(*) from mdm.get_job(%s)", their_job) == 0


@pytest.mark.parametrize("view", ["aa_principal", "aa_principal_tenant"])
def test_platform_with_a_view_of_principals_is_advised_a_dump_that_works(own_server, connect, view):
    conn = connect(dsn=own_server.dsn())
    conn.execute(f"""{BY_SETTING};
        create table mdm.aa_principal (id uuid primary key, name text unique, kind text, role_name name unique);
        create table mdm.aa_principal_tenant (principal_id uuid, tenant_id uuid);
        alter table mdm.{view} rename to theirs;
        create view mdm.{view} as table mdm.theirs""")
    with pytest.raises(SchemaError, match="pg_dump needs a login with BYPASSRLS") as refusal:
        schema.migrate(own_server.dsn(), engine_only=True)
    assert "--enable-row-security" not in str(refusal.value)
    conn.execute(SETTING)
    schema.migrate(own_server.dsn(), engine_only=True)
    enqueue(conn, "cleanup_jobs", payload={"marker": "in the backup"})
    conn.execute("create role backup login bypassrls in role pg_read_all_data")
    assert b"in the backup" in dump_text(own_server, make_conninfo(own_server.dsn(), user="backup"))
