"""Installing into a schema that a platform has already: its tables are used, and what they miss is said."""

import re
from collections.abc import Iterator
from typing import Any, LiteralString

import psycopg
import pytest

from factories.jobs import actions, claim_one, enqueue, finish, value
from installed import dump, try_install
from jobrunner import schema
from jobrunner.errors import JobrunnerError
from jobrunner.schema.files import text_of
from servers.cluster import PgServer

Connection = psycopg.Connection[Any]

# What a platform called acme brings: the tables of the data model in its own words, with columns that we do not know.
ACME: LiteralString = """
do $$ begin create role acme nologin; exception when duplicate_object then null; end $$;
create schema mdm authorization acme;
set role acme;
create type mdm.audit_action as enum ('login', 'logout');
create table mdm.aa_tenant (id uuid primary key, name text, metadata jsonb default '{}', country text default 'DE');
create table mdm.aa_principal (id uuid primary key, name text unique, kind text, role_name name, email text);
create table mdm.aa_principal_tenant (
  principal_id uuid references mdm.aa_principal, tenant_id uuid references mdm.aa_tenant);
create table mdm.aa_audit_log (
  id bigint generated always as identity, occurred_at timestamptz, action mdm.audit_action, actor_principal_id uuid,
  session_role name, tenant_id uuid, object_type text, object_id text, payload jsonb, hash bytea);
create table mdm.aa_email_suppression (tenant_id uuid, address text);
"""
# Its master data has the columns of our stand-ins and more.
ACME_OBJECTS = ("index_status", "ddm_entity_type", "ddm_entity_type_attribute", "ddm_entity")


@pytest.fixture
def acme(empty_dsn: str) -> Iterator[Connection]:
    """A database with the tables of a platform."""
    with psycopg.connect(empty_dsn, autocommit=True) as conn:
        conn.execute(ACME)
        blocks = re.findall(r"^do \$\$.*?^\$\$;", text_of("kinds/migrations/kinds_0001_platform.sql"), re.M | re.S)
        for name in ACME_OBJECTS:
            [block] = [block for block in blocks if re.search(rf"create (table|type) mdm\.{name} ", block)]
            conn.execute(block.encode())
        conn.execute("alter table mdm.ddm_entity add column golden_record boolean")
        conn.execute("reset role")
        yield conn


def test_migrate_uses_the_tables_of_a_platform(acme: Connection) -> None:
    schema.migrate(dsn(acme))
    tenant = value(acme, "insert into mdm.aa_tenant (id, country) values (gen_random_uuid(), 'FR') returning id")

    job_id = enqueue(acme, tenant_id=tenant)
    finish(acme, claim_one(acme))

    assert actions(acme, job_id) == ["job_enqueued", "job_done"]
    assert value(acme, "select relowner::regrole::text from pg_class where oid = 'mdm.aa_tenant'::regclass") == "acme"
    assert value(acme, "select 'login'::mdm.audit_action is not null")
    assert schema.migrate(dsn(acme)).migrations == ()


def test_rename_tenant_leaves_the_table_of_a_platform_alone(acme: Connection) -> None:
    schema.migrate(dsn(acme))
    with pytest.raises(psycopg.Error, match="Rename the tenant in the platform"):
        acme.execute("select mdm.rename_tenant(gen_random_uuid(), 'Acme')")


def test_create_tenant_leaves_the_table_of_a_platform_alone(acme: Connection) -> None:
    schema.migrate(dsn(acme))
    assert not value(acme, "select has_table_privilege('mdm_owner', 'mdm.aa_tenant', 'insert')")
    acme.execute("grant insert on mdm.aa_tenant to mdm_owner")
    with pytest.raises(psycopg.Error, match=r"mdm\.aa_tenant belongs to the platform") as raised:
        acme.execute("select mdm.create_tenant(gen_random_uuid())")
    assert raised.value.sqlstate == "MJ007"
    assert value(acme, "select count(*) from mdm.aa_tenant") == 0


def test_plain_sql_extends_the_enum_of_a_platform_in_one_transaction(acme: Connection) -> None:
    with acme.transaction():
        acme.execute(schema.plain_sql().encode())
    job_id = enqueue(acme)
    assert value(acme, "select action from mdm.v_job_audit where object_id = %s", str(job_id)) == "job_enqueued"
    assert schema.check(dsn(acme)).current


COLUMNS = r"mdm\.aa_principal\.role_name \(name\) is missing.\n.*mdm\.aa_audit_log\.session_role"
UNFIT: dict[str, tuple[LiteralString, str]] = {
    "columns": (
        "alter table mdm.aa_principal drop column role_name; alter table mdm.aa_audit_log drop column session_role",
        COLUMNS,
    ),
    "type of a column of the engine": (
        "alter table mdm.aa_tenant alter metadata drop default, alter metadata type json",
        r"mdm\.aa_tenant\.metadata is json instead of jsonb",
    ),
    "type of a column of the kinds": (
        "alter table mdm.ddm_entity_type alter gin_index_status drop default, alter gin_index_status type text",
        r"mdm\.ddm_entity_type\.gin_index_status is text instead of mdm\.index_status",
    ),
    "a name of ours": (
        "create table mdm.aa_job (title text)",
        r"mdm\.aa_job has a name reserved for mdm jobs, but belongs to postgres",
    ),
}


@pytest.mark.parametrize("problem", UNFIT)
def test_platform_that_is_refused_is_left_as_it_was(acme: Connection, pg_server: PgServer, problem: str) -> None:
    statement, said = UNFIT[problem]
    acme.execute(statement)
    before = dump(pg_server.server, dsn(acme), seed=False)
    for attempt in (schema.check, schema.migrate):
        with pytest.raises(JobrunnerError, match=said):
            attempt(dsn(acme))
    code, errors = try_install(pg_server.server, dsn(acme))
    assert code == 3
    assert re.search(said, errors)
    assert dump(pg_server.server, dsn(acme), seed=False) == before


def test_migrate_keeps_the_comment_on_a_platforms_type(acme: Connection) -> None:
    acme.execute("comment on type mdm.audit_action is 'as acme has it'")
    schema.migrate(dsn(acme))
    assert value(acme, "select obj_description('mdm.audit_action'::regtype, 'pg_type')") == "as acme has it"


def test_install_that_fails_in_the_end_leaves_no_version(acme: Connection, pg_server: PgServer) -> None:
    """A runner would take the schema for whole."""
    acme.execute(
        """create function public.refuse() returns event_trigger language plpgsql
             as $$ begin if to_regclass('mdm.v_job_health') is not null then raise 'no v_job_health'; end if; end $$;
           create event trigger refuse on ddl_command_end when tag in ('CREATE VIEW')
             execute function public.refuse()"""
    )
    assert try_install(pg_server.server, dsn(acme))[0] == 3
    with pytest.raises(JobrunnerError, match="v_job_health"):
        schema.migrate(dsn(acme))
    assert value(acme, "select to_regprocedure('mdm.job_schema_version()')") is None


def test_migrate_says_which_grants_an_installer_has_to_ask_for(acme: Connection, pg_server: PgServer) -> None:
    acme.execute("do $$ begin create role acme_dba login createrole; exception when duplicate_object then null; end $$")
    acme.execute(f"grant create on database {acme.info.dbname} to acme_dba".encode())
    acme.execute("grant usage, create on schema mdm to acme_dba with grant option")
    for role in ("mdm_owner", "mdm_platform", "mdm_entity_owner"):
        acme.execute(
            f"do $$ begin create role {role} nologin; exception when duplicate_object then null; end $$".encode()
        )
    admin = " with admin option" if acme.info.server_version >= 160000 else ""
    acme.execute(f"grant mdm_owner, mdm_platform, mdm_entity_owner to acme_dba{admin}".encode())
    acme.execute("alter type mdm.audit_action owner to mdm_platform")

    plain = dsn(acme).replace("postgres@", "acme_dba@")
    with pytest.raises(JobrunnerError, match=r"grant references on mdm\.aa_tenant to mdm_platform"):
        schema.migrate(plain)


def dsn(conn: Connection) -> str:
    """Return where a connection leads."""
    return f"postgresql://postgres@/{conn.info.dbname}?host={conn.info.host.replace('/', '%2F')}&port={conn.info.port}"
