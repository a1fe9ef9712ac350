"""Every installer reports all obstacles at once, before it changes anything, with the SQL that removes them."""

import re
import subprocess
import sys

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from factories.jobs import actions, enqueue, value
from incli import run
from installed import dump, hand_to_plain_owner, try_install
from jobrunner import schema
from jobrunner.errors import SchemaError
from jobrunner.schema.files import data_dir

ACME = """
do $$ begin create role acme nologin; exception when duplicate_object then null; end $$;
create schema mdm authorization acme;
set role acme;
"""
# The printed SQL removes all of these, except those that DECISIONS removes.
CURABLE = """
create type mdm.job_status as enum ('queued', 'over');
create table mdm.aa_job (id bigint generated always as identity primary key, status mdm.job_status);
create index ix_aa_job_claim on mdm.aa_job (status);
insert into mdm.aa_job (status) values ('queued');
create view mdm.v_webhook_dlq as select 1 as one;
create type mdm.job_kind as enum ('reindex');
create function mdm.enqueue_job(text, jsonb) returns int return 1;
create function mdm.enqueue_job(mdm.job_kind) returns int return 2;
create function mdm.job_metrics() returns int return 3;
create function mdm.get_job(uuid) returns int return 4;
create function mdm.get_job(int, int, int, int) returns int return 5;

create table mdm.aa_tenant (id uuid, name text);
create table mdm.aa_principal (id uuid primary key, name text, role_name name);
create type mdm.audit_action as enum ('insert');
create table mdm.aa_audit_log (
  id uuid primary key, occurred_at timestamptz, action mdm.audit_action, actor_principal_id uuid, session_role name,
  tenant_id uuid not null, object_type text, object_id text, payload jsonb);
create type mdm.email_status as enum ('sent', 'failed', 'suppressed');
create table mdm.aa_email_log (
  id uuid default gen_random_uuid(),
  tenant_id uuid, job_id bigint, recipient text, subject text, status mdm.email_status, provider text,
  provider_message_id text, error text, unknown_sends int, sent_at timestamptz);
create table mdm.ddm_entity_type (id uuid primary key, type_key text, is_external_source_target boolean);
create table mdm.ddm_entity (
  id uuid primary key default gen_random_uuid(), tenant_id uuid, entity_type_id uuid, entity_key text, attributes jsonb,
  search_vector tsvector, updated_at timestamptz, created_by uuid not null, deleted_at timestamptz);
create unique index on mdm.ddm_entity (tenant_id, entity_type_id, entity_key) where created_by is not null;
create table mdm.blocked_address (address text);
"""
DECISIONS = """
alter table mdm.aa_audit_log alter column tenant_id drop not null;
alter table mdm.ddm_entity alter column created_by set default gen_random_uuid();
create unique index on mdm.ddm_entity (tenant_id, entity_type_id, entity_key);
create view mdm.aa_email_suppression as select null::uuid as tenant_id, address from mdm.blocked_address;
"""
CURABLE_BY_HEADING = {
    "The engine": [
        "table mdm.aa_job has a name reserved for mdm jobs, but belongs to acme",
        "sequence mdm.aa_job_id_seq has a name reserved",
        "index mdm.aa_job_pkey has a name reserved",
        "function mdm.enqueue_job(mdm.job_kind) has a name reserved for mdm jobs, and its calls would be ambiguous, or",
        "function mdm.enqueue_job(text, jsonb) has a name reserved for mdm jobs, and its calls would be ambiguous, or",
        "index mdm.ix_aa_job_claim has a name reserved",
        "function mdm.job_metrics() has a name reserved",
        "type mdm.job_status has a name reserved",
        "column mdm.aa_tenant.metadata (jsonb) is missing",
        "column mdm.aa_audit_log.id is mandatory",
        "column mdm.aa_audit_log.tenant_id is NOT NULL",
        "table mdm.aa_tenant lacks a unique index on (id)",
        'mdm.aa_principal refuses the principal "unknown"',
        "Only a warning: function mdm.get_job(uuid) has a name reserved",
        "Only a warning: table mdm.aa_principal lacks an index on (name)",
        "Only a warning: table mdm.aa_principal lacks an index on (role_name)",
    ],
    "All built-in kinds": ["view mdm.v_webhook_dlq has a name reserved"],
    "bulk_import": [
        "column mdm.ddm_entity.created_by is mandatory",
        "table mdm.ddm_entity lacks a unique index on (tenant_id, entity_type_id, entity_key). That would",
    ],
    "email_send": [
        "mdm.aa_email_suppression is missing",
        "enum mdm.email_status lacks sending",
        "column mdm.aa_email_log.refused (boolean) is missing",
        "table mdm.aa_email_log lacks a unique index on (job_id, recipient)",
    ],
    "gin_backfill": ["column mdm.ddm_entity_type.gin_index_status (mdm.index_status) is missing"],
}
# These need a decision.
INCURABLE = """
create table mdm._yoyo_migration (migration_hash text, migration_id text, applied_at_utc timestamp);
insert into mdm._yoyo_migration values ('hash', '0001_theirs', now());
create type mdm.principal_type as enum ('user', 'service_account');
create table mdm.aa_principal (
  id uuid primary key, name text unique, kind mdm.principal_type not null, role_name name unique);
create table mdm.client (id uuid primary key, name text, metadata jsonb);
create view mdm.aa_tenant as select distinct id, name, metadata from mdm.client;
create table mdm.aa_principal_tenant (principal_id uuid, tenant_id uuid, primary key (principal_id, tenant_id));
create domain mdm.import_status as text;
create table mdm.aa_outbox_event (
  id uuid primary key, tenant_id uuid, event_type text, object_type text, object_id text, payload jsonb,
  created_at timestamptz, dispatched_at timestamptz);
create table mdm.ddm_entity (
  id uuid primary key default gen_random_uuid(), tenant_id uuid, entity_type_id uuid, entity_key text, attributes jsonb,
  search_vector tsvector generated always as (to_tsvector('german', attributes)) stored, updated_at timestamptz,
  version int not null, unique (entity_key, entity_type_id, tenant_id));
create type mdm.import_row_status as enum ('pending', 'imported', 'rejected');
create table mdm.aa_import_row (
  import_id uuid, row_no int, entity_key text, attributes jsonb, status mdm.import_row_status not null, error text,
  entity_id uuid);
create type mdm.webhook_delivery_status as enum ('pending', 'delivered', 'failed', 'dlq');
create table mdm.aa_webhook_delivery (
  event_id bigint, endpoint_id uuid, status mdm.webhook_delivery_status not null, attempts int not null,
  available_at timestamptz, job_id bigint, lease_no bigint, response_status int, last_error text,
  completed_at timestamptz);
create function mdm.number() returns trigger language plpgsql as 'begin new.version := 1; return new; end';
create trigger number before insert on mdm.ddm_entity for each row execute function mdm.number();
"""


def obstacles_in(report):
    """Return the lines under each heading of a report."""
    sections = re.findall(r"^(\w.*):\n((?:  - .*\n)+)", report, re.MULTILINE)
    return {heading: re.findall(r"  - (.*)", lines) for heading, lines in sections}


def assert_lists(report, expected):
    """Assert that the report has exactly these obstacles, each given by its beginning."""
    found = obstacles_in(report)
    assert list(found) == list(expected), report
    for heading, beginnings in expected.items():
        shortened = [next((each for each in beginnings if line.startswith(each)), line) for line in found[heading]]
        assert sorted(shortened) == sorted(beginnings)


def sql_in(report):
    return re.findall(r"^  (\w.*;)$", report, re.MULTILINE)


def renames_in(report):
    """Return the renames, which are comments so that pasting the report breaks no application."""
    return re.findall(r"^  -- (alter .* rename to .*;)$", report, re.MULTILINE)


def refusal(attempt, dsn, **options):
    with pytest.raises(SchemaError) as raised:
        attempt(dsn, **options)
    return str(raised.value)


def refusals(server, dsn, *, engine_only=False, no_roles=False):
    """Return what --check and each of the three installers say."""
    options = {"engine_only": engine_only, "no_roles": no_roles}
    flags = ["--engine"] * engine_only + ["--no-roles"] * no_roles
    exit_code, _, printed = run(dsn, "migrate", "--check", *flags)
    assert exit_code == 3
    said = [printed, refusal(schema.migrate, dsn, **options)]
    code, errors = try_install(server, dsn, "engine.sql" if engine_only else "install.sql", f"-vno_roles={no_roles}")
    assert code == 3
    with psycopg.connect(dsn, autocommit=True) as conn, pytest.raises(psycopg.Error) as raised:
        conn.execute(schema.plain_sql(**options).encode())
    return [*said, errors, raised.value.diag.message_primary]


def test_first_installation_lists_everything_and_its_sql_clears_the_way(pg_server, empty_dsn, connect, caplog):
    conn = connect(dsn=empty_dsn)
    conn.execute(f"{ACME}{CURABLE} reset role")
    before = dump(pg_server.server, empty_dsn, seed=False)
    reports = refusals(pg_server.server, empty_dsn)
    for report in reports:
        assert_lists(report, CURABLE_BY_HEADING)
        assert "has 21 obstacles" in report
        assert "`jobrunner migrate --engine`" in report
    for no_roles in (False, True):
        for report in refusals(pg_server.server, empty_dsn, engine_only=True, no_roles=no_roles):
            assert_lists(report, {"The engine": CURABLE_BY_HEADING["The engine"]})
            assert "--engine" not in report
    assert dump(pg_server.server, empty_dsn, seed=False) == before
    assert value(conn, "select count(*) from mdm.aa_principal") == 0

    for statement in sql_in(reports[0]):
        conn.execute(statement)
    assert value(conn, "select status from mdm.aa_job") == "queued", "the platform still finds its objects"
    assert value(conn, "select mdm.enqueue_job('a', '{}')") == 1
    for statement in renames_in(reports[0]):
        conn.execute(statement)
    left = refusal(schema.check, empty_dsn)
    assert "has 4 obstacles" in left
    assert 'See "Soft deletion"' in left
    assert re.findall(r".*drop not null;", left) == [f"  -- {DECISIONS.splitlines()[1]}"]
    assert sql_in(left) == []
    conn.execute(DECISIONS)
    schema.migrate(empty_dsn)
    assert actions(conn, enqueue(conn, "reindex")) == ["job_enqueued"]
    assert value(conn, "select status from mdm.platform_aa_job") == "queued"
    assert value(conn, "select mdm.platform_enqueue_job('a', '{}') + mdm.get_job(1, 2, 3, 4)") == 6
    [summary] = [message for message in caplog.messages if "stand-ins" in message]
    used = "aa_audit_log, aa_email_log, aa_email_suppression, aa_principal, aa_tenant, ddm_entity, ddm_entity_type"
    assert f"platform: {used}. It creates empty stand-ins for these: aa_import," in summary
    caplog.clear()
    assert schema.check(empty_dsn).current
    assert "stand-ins" not in caplog.text
    conn.execute("alter function mdm.platform_get_job rename to get_job")
    overloads = [line for line in run(empty_dsn, "doctor")[1].splitlines() if "get_job" in line]
    assert len(overloads) == 1, "no call can be meant for both functions if they take different numbers of arguments"
    assert "get_job(uuid)" in overloads[0]


def test_obstacles_that_need_a_decision_get_no_sql(empty_dsn, connect):
    connect(dsn=empty_dsn).execute(ACME + INCURABLE)
    report = refusal(schema.migrate, empty_dsn)
    found = "\n".join(f"{heading}: {line}" for heading, lines in obstacles_in(report).items() for line in lines)
    for expected in (
        "The engine: yoyo's tables in schema mdm hold the history of another application",
        "The engine: mdm.aa_tenant does not allow UPDATE",
        "(id, name, kind) select gen_random_uuid(), 'unknown', <kind> where not exists",
        "bulk_import: type mdm.import_status is not an enum",
        "bulk_import: Only a warning: column mdm.ddm_entity.version is mandatory",
        "column mdm.aa_import_row.status is mandatory, but `jobrunner import` does not fill it. Give it a default,",
        "email_send: mdm.aa_tenant is not a table, so the stand-in for mdm.aa_email_log cannot have a foreign key",
        "outbox_dispatch: column mdm.aa_outbox_event.id is uuid instead of bigint",
        "outbox_dispatch: column mdm.aa_outbox_event.planned_at (timestamptz) is missing",
        "reindex: column mdm.ddm_entity.search_vector is generated",
    ):
        assert expected in found
    assert "unique index" not in found
    assert "column mdm.aa_webhook_delivery" not in found
    assert sql_in(report) == []


def test_installer_that_owns_nothing_hears_what_the_owner_must_run(own_server):
    """On a new server, the refusal also takes back the roles to which the owner must grant."""
    admin_dsn = own_server.dsn()
    dsn = hand_to_plain_owner(admin_dsn, attributes="createrole")
    with psycopg.connect(admin_dsn, autocommit=True) as admin, psycopg.connect(dsn, autocommit=True) as installer:
        admin.execute(
            f"""{ACME} create type mdm.audit_action as enum ('job_done');
            create table mdm.aa_tenant (id uuid primary key, name text, metadata jsonb);
            create table mdm.aa_email_suppression (tenant_id uuid, address text);
            create table mdm.aa_principal (id uuid primary key, name text, kind text, role_name name)"""
        )
        for flags in ([], ["--check"]):
            _, _, printed = run(dsn, "migrate", *flags)
            assert 'grant usage, create on schema mdm to "Shop Owner" with grant option' in printed
        admin.execute('grant usage on schema mdm to "Shop Owner"')
        report = refusal(schema.migrate, dsn)
        assert "and only its owner acme may add labels" in report
        assert "Only a warning: enum mdm.audit_action lacks attachment_scanned" in report
        assert value(admin, "select to_regrole('mdm_owner')") is None

        for statement in sql_in(report):
            (installer if statement.startswith("create role") else admin).execute(statement)
        schema.migrate(dsn)
        assert actions(installer, enqueue(installer, "reindex")) == ["job_enqueued"]


def test_platforms_owner_without_createrole_is_sent_to_the_guide(own_server):
    dsn = hand_to_plain_owner(own_server.dsn())
    with psycopg.connect(dsn, autocommit=True) as owner, psycopg.connect(own_server.dsn(), autocommit=True) as admin:
        owner.execute("create schema mdm; create table mdm.aa_tenant (id uuid primary key, name text, metadata jsonb)")
        reports = [run(dsn, "migrate", *flags)[2] for flags in ([], ["--check"])]
        reports.append(try_install(own_server, dsn, "install.sql")[1])
        schema.migrate(own_server.dsn("postgres"), engine_only=True)  # now the roles exist
        reports.append(run(dsn, "migrate")[2])
        assert value(admin, "select to_regclass('mdm.aa_job')") is None
    for report in reports:
        assert "docs/built-in-jobs/platform-tables.md#create-the-roles" in report
        assert not re.search("superuser|no.roles", report)


def test_sequence_of_another_owner_stops_only_a_first_installation(own_server, caplog):
    dsn = hand_to_plain_owner(own_server.dsn(), attributes="createrole")
    grant = 'grant usage on sequence public."Lines" to mdm_owner;'
    with psycopg.connect(own_server.dsn(), autocommit=True) as admin:
        admin.execute(
            f"""create sequence public."Lines";
            {ACME} grant usage, create on schema mdm to "Shop Owner" with grant option;
            create table mdm.aa_audit_log (
              id bigint default nextval('public."Lines"'), occurred_at timestamptz, actor_principal_id uuid,
              session_role name, tenant_id uuid, object_type text, object_id text, payload jsonb);
            reset role;
            set role "Shop Owner";
            create type mdm.audit_action as enum ();
            create view mdm.aa_email_suppression as select null::uuid as tenant_id, '' as address where false;
            reset role;
            alter table mdm.aa_audit_log add column action mdm.audit_action, owner to "Shop Owner";"""
        )
        statements = sql_in(refusal(schema.migrate, dsn))
        assert statements[-1] == grant
        with psycopg.connect(dsn, autocommit=True) as installer:
            for statement in statements:
                (installer if statement.startswith("create role") else admin).execute(statement)
        schema.migrate(dsn)
        assert actions(admin, enqueue(admin, "reindex")) == ["job_enqueued"]

        new_owners = 'alter sequence public."Lines" owner to "Shop Owner"; alter schema public owner to acme'
        for change in (
            'revoke usage on sequence public."Lines" from mdm_owner',
            f'{new_owners}; revoke all on schema public from public, "Shop Owner"',
        ):
            admin.execute(change)
            caplog.clear()
            schema.migrate(dsn)
            assert grant in caplog.text


def test_printed_sql_names_no_missing_column_and_repeats_no_failed_index(own_server):
    dsn = hand_to_plain_owner(own_server.dsn(), attributes="createrole")
    with psycopg.connect(own_server.dsn(), autocommit=True) as admin:
        admin.execute(
            f"""{ACME} grant usage, create on schema mdm to "Shop Owner" with grant option;
            create table mdm.aa_principal (id uuid primary key, login text);
            create table mdm.aa_email_log (recipient text);
            create table mdm.ddm_entity (id uuid primary key, tenant_id uuid, entity_type_id uuid, code text);
            create table mdm.ddm_entity_type (id uuid unique deferrable);
            create table mdm.aa_tenant as select md5('same')::uuid as id from generate_series(1, 2);
            reset role"""
        )
        with pytest.raises(psycopg.errors.UniqueViolation):
            admin.execute("create unique index concurrently on mdm.aa_tenant (id)")
        report = refusal(schema.check, dsn)
        for statement in sql_in(report):
            admin.execute(statement)
    assert re.findall(r"create unique index concurrently on (\S+)", report) == ["mdm.aa_email_log"]
    assert re.findall(r"grant (update.*) on mdm.ddm_entity ", report) == ["update (search_vector)"]
    assert 'needs the missing columns first. See "Columns with other names"' in report
    assert "must not be deferrable" in report
    assert "aa_tenant_id_idx has not finished" in report


def test_without_roles_the_logins_own_objects_are_not_taken_for_ours(owner_dsn, connect, caplog):
    conn = connect(dsn=owner_dsn)
    conn.execute(
        """create schema mdm;
           create type mdm.job_status as enum ('queued');
           create table mdm.aa_job (status mdm.job_status);
           create function mdm.job_schema_revision() returns text return 'theirs'"""
    )
    report = refusal(schema.migrate, owner_dsn, no_roles=True)
    taken = ["table mdm.aa_job has", "function mdm.job_schema_revision() has", "type mdm.job_status has"]
    assert_lists(report, {"The engine": taken})
    for statement in renames_in(report):
        conn.execute(statement)
    schema.migrate(owner_dsn, no_roles=True)
    assert "uses none of the other tables in schema mdm. It creates empty stand-ins for these: aa_audit" in caplog.text


def test_adding_the_kinds_is_their_first_installation(empty_dsn, connect):
    conn = connect(dsn=empty_dsn)
    conn.execute(f"{ACME} create type mdm.email_status as enum ('sent'); create table mdm.aa_import_lock ()")
    schema.migrate(empty_dsn, engine_only=True)
    assert schema.check(empty_dsn).current
    conn.execute("reset role; select mdm.set_shared_limit('reindex')")
    for attempt in (schema.check, schema.migrate):
        report = refusal(attempt, empty_dsn, engine_only=False)
        expected = {
            "All built-in kinds": ["table mdm.aa_import_lock has"],
            "email_send": ["enum mdm.email_status lacks"],
            "reindex": ["the shared limit reindex has"],
        }
        assert_lists(report, expected)
        assert "installs the engine alone." in report


def test_upgrade_only_warns_of_what_earlier_releases_accepted(pg_server, fresh_dsn, connect, caplog):
    conn = connect(dsn=fresh_dsn)
    conn.execute(
        """comment on table mdm.aa_email_log is null;
           alter table mdm.aa_email_log owner to current_user;
           drop index mdm.uq_aa_email_log_job_recipient;
           alter type mdm.email_status rename value 'sending' to 'queued';
           alter table mdm.ddm_entity add column created_by uuid not null;
           create function mdm.enqueue_job(text, jsonb) returns int return 1;
           alter table mdm.aa_import_lock owner to current_user;
           grant all on mdm.aa_import_lock to mdm_owner"""
    )
    accepted = {
        "The engine": ["function mdm.enqueue_job(text, jsonb) has"],
        "bulk_import": ["column mdm.ddm_entity.created_by is mandatory"],
        "email_send": ["enum mdm.email_status lacks sending", "table mdm.aa_email_log lacks a unique index"],
    }
    read_only = make_conninfo(fresh_dsn, options="-c default_transaction_read_only=on")
    assert schema.check(read_only).current
    assert_lists(caplog.text, accepted)
    caplog.clear()
    conn.execute("alter type mdm.email_status rename value 'queued' to 'sending'")
    del accepted["email_send"][0]
    schema.migrate(fresh_dsn)
    assert_lists(caplog.text, accepted)

    conn.execute("alter table mdm.aa_email_log drop column refused; alter view mdm.v_job_dlq owner to current_user")
    for report in (refusal(schema.check, read_only), *refusals(pg_server.server, fresh_dsn)):
        assert "has 2 obstacles" in report
        assert "Rename it, or restore its owner if it is ours" in report
        assert "platform_v_job_dlq" not in report
        assert "--engine" not in report
    assert schema.check(fresh_dsn, find_obstacles=False).current, "an application that starts is not stopped"


def test_yoyo_alone_names_the_command_and_applies_nothing(pg_server, empty_dsn, connect):
    conn = connect(dsn=empty_dsn)
    address = f"postgresql+psycopg://postgres@/{conn.info.dbname}?host={conn.info.host}&port={conn.info.port}"
    program = "import sys; from yoyo.scripts.main import main; sys.exit(main())"
    command = [sys.executable, "-c", program, "apply", "--batch", "--no-config-file", "-d", address]
    done = subprocess.run([*command, data_dir("migrations")], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "run `jobrunner migrate --engine`" in done.stderr
    assert "Traceback" not in done.stderr
    assert value(conn, "select to_regnamespace('mdm')") is None
    assert value(conn, "select (select count(*) from _yoyo_migration) + (select count(*) from yoyo_lock)") == 0
