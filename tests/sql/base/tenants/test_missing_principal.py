"""If a platform's audit log demands an actor, everything that fails without the principal "unknown" names it."""

import pytest
from psycopg.conninfo import make_conninfo

from factories.jobs import audit, enqueue, refused, rows
from incli import run
from jobrunner import schema

MISSING = 'mdm.aa_principal has no principal "unknown"'
MANDATORY = "delete from mdm.aa_principal; alter table mdm.aa_audit_log alter actor_principal_id set not null"
AS_VIEW = """
    alter table mdm.aa_audit_log rename actor_principal_id to author;
    alter table mdm.aa_audit_log rename to trail;
    create view mdm.aa_audit_log as
    select id, occurred_at, action, author as actor_principal_id, session_role, tenant_id,
      object_type, object_id, payload
    from mdm.trail;
    grant select, insert on mdm.aa_audit_log to mdm_owner"""
TRIGGER = """
    create function public.fill() returns trigger language plpgsql as 'begin new.{} := {}; return new; end';
    create trigger fill before insert on mdm.aa_audit_log for each row execute function public.fill()"""
PLATFORM = """
    create schema mdm;
    create table mdm.aa_principal (
      id uuid primary key default gen_random_uuid(), name text, kind text, role_name name)"""


def problems(conn):
    return [row["problem"] for row in rows(conn, "select problem from mdm.isolation_problems()")]


@pytest.mark.parametrize(
    "log", ["select", AS_VIEW, TRIGGER.format("payload", "jsonb_build_object()")], ids=["table", "view", "trigger"]
)
def test_enqueue_names_the_principal_and_works_once_it_is_added(conn, log):
    with conn.transaction(force_rollback=True):
        conn.execute(f"{MANDATORY}; {log}")
        with refused("MJ007", match=MISSING), conn.transaction():
            enqueue(conn)
        [problem] = problems(conn)
        assert MISSING in problem
        conn.execute("insert into mdm.aa_principal (name) values ('unknown')")
        assert audit(conn, enqueue(conn))[0]["actor_principal_id"]
        assert problems(conn) == []


@pytest.mark.parametrize(
    "actor",
    [
        "insert into mdm.aa_principal (name, role_name) values ('app', session_user)",
        TRIGGER.format("actor_principal_id", "gen_random_uuid()"),
    ],
    ids=["principal", "trigger"],
)
def test_enqueue_that_has_another_actor_needs_no_such_principal(conn, actor):
    with conn.transaction(force_rollback=True):
        conn.execute(f"{MANDATORY}; {actor}")
        assert audit(conn, enqueue(conn))[0]["actor_principal_id"]


@pytest.mark.slow
def test_migrate_and_doctor_name_the_principal(empty_dsn, connect, caplog):
    conn = connect(dsn=empty_dsn)
    conn.execute(PLATFORM)
    schema.migrate(empty_dsn, engine_only=True)
    conn.execute(MANDATORY)
    conn.execute(
        "truncate mdm.aa_schema_migration, mdm.aa_job_kind, mdm._yoyo_migration cascade"
    )  # a dump without data
    schema.migrate(empty_dsn, engine_only=True)
    assert MISSING in caplog.text
    assert "insert a row with the name unknown" in caplog.text
    code, output, _ = run(make_conninfo(empty_dsn, user="test_mdm_producer"), "doctor")
    assert code == 1
    assert MISSING in output
