"""A login that builds indexes owns the table for that. Its DDL is that of index builds and no other."""

from collections.abc import Callable

import pytest

from factories.jobs import Connection, refused, value
from jobrunner import schema

TYPE = "00000000-0000-0000-0000-000000000001"
TRIGGER = "for each row execute function suppress_redundant_updates_trigger()"


def build(expression: str = "((attributes ->> 'city'::text)), tenant_id, id") -> str:
    """What mdm.sync_index gives out."""
    return (
        f"create index concurrently ix_entity_attribute_city ON mdm.ddm_entity USING btree ({expression}) "
        f"WHERE (entity_type_id = '{TYPE}'::uuid)"
    )


@pytest.mark.parametrize(
    "statement",
    [
        f"create trigger mine before insert on mdm.ddm_entity {TRIGGER}",
        "alter table mdm.ddm_entity add check (entity_key <> 'x')",
        "alter table mdm.ddm_entity alter entity_key set default current_user",
        "create policy mine on mdm.ddm_entity",
        "create rule mine as on insert to mdm.ddm_entity do also select 1",
        "create function mdm.write_audit(text) returns int language sql as 'select 1'",
        "create function pg_temp.mine() returns int language sql as 'select 1'",
        "grant trigger on mdm.ddm_entity to public",
        "do $$ begin create index on mdm.ddm_entity (entity_key); end $$",
        "create index concurrently mine on mdm.ddm_entity (entity_key)",
        build("(mdm.cut_bytes((attributes ->> 'city'::text), 9))"),
        build("((attributes ->> 'city'::text)), (mdm.cut_bytes('x'::text, 9))"),
        build("((attributes ->> 'city'::text)), tenant_id"),
        build("((attributes ->> 'city'::text)), tenant_id, entity_key"),
        build("((attributes ->> 'city'::text)), tenant_id, id, entity_key"),
        build("((attributes ->> 'city'::text)), tenant_id, id uuid_ops"),
        build("((attributes ->> 'city'::text)), tenant_id, id) include (entity_key"),
        build("(((attributes ->> 'city'::text), tenant_id, id))"),
        build("tenant_id, id"),
        "set role mdm_entity_owner; create function mdm.mine() returns int language sql as 'select 1'",
        # the rows of an heir are updated with those of the table, and its checks run as whoever does that
        "create table public.mine (check (current_user <> 'mdm_owner')) inherits (mdm.ddm_entity)",
        "create temporary table mine () inherits (mdm.ddm_entity)",
        "create table mdm.mine (a int)",
        "create table mdm.mine as select 1 as a",
        "select 1 as a into mdm.mine",
        "drop function mdm._refuse_other_ddl() cascade",
        "alter event trigger mdm_refuse_other_ddl disable",
        "alter event trigger mdm_refuse_other_tables disable",
        "set session_replication_role = replica",
    ],
)
def test_other_ddl_is_refused(connect: Callable[..., Connection], statement: str) -> None:
    with refused("42501"):
        connect(role="mdm_indexer").execute(statement.encode())


@pytest.mark.usefixtures("nonstandard_strings")
def test_strings_that_are_read_otherwise_are_refused(connect: Callable[..., Connection]) -> None:
    indexer = connect(role="mdm_indexer")
    indexer.execute("set standard_conforming_strings = off")
    with refused("42501"):
        indexer.execute(build().encode())


def test_build_uses_the_operators_of_postgresql(fresh_dsn: str, connect: Callable[..., Connection]) -> None:
    """Whatever the search path leads to: an operator of somebody else would run as whoever writes."""
    connect(dsn=fresh_dsn).execute(
        """create schema trap;
           create function trap.get(jsonb, text) returns text language sql immutable as $$ select 'trap' $$;
           create operator trap.->> (leftarg = jsonb, rightarg = text, function = trap.get);
           grant usage on schema trap to public"""
    )
    indexer = connect(dsn=fresh_dsn, role="mdm_indexer")
    indexer.execute("set search_path = trap, pg_catalog")
    indexer.execute(build().encode())
    made = value(indexer, "select pg_get_indexdef('mdm.ix_entity_attribute_city'::regclass)")
    assert "trap" not in made.lower()


def test_other_roles_and_temporary_tables_are_not_restricted(
    fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    owner = connect(dsn=fresh_dsn)
    owner.execute("set role mdm_entity_owner; create index mine on mdm.ddm_entity (created_at); reset role")
    connect(dsn=fresh_dsn, role="mdm_worker").execute("create temporary table mine (a int); create index on mine (a)")
    connect(dsn=fresh_dsn, role="mdm_indexer").execute(
        "create temporary table mine (a int); create temporary table more as select * from mine; drop table mine, more"
    )


@pytest.mark.slow
def test_installer_takes_over_a_function_of_another_owner(fresh_dsn: str, connect: Callable[..., Connection]) -> None:
    """An event trigger runs its function as whoever runs DDL: its owner could act as a superuser."""
    conn = connect(dsn=fresh_dsn)
    conn.execute(
        """drop function mdm._refuse_other_ddl() cascade;
           set role mdm_entity_owner;
           create function mdm._refuse_other_ddl() returns event_trigger language plpgsql as 'begin end';
           reset role"""
    )
    schema.migrate(fresh_dsn)
    owner = (
        "select r.rolsuper from pg_proc p join pg_roles r on r.oid = p.proowner where p.proname = '_refuse_other_ddl'"
    )
    assert value(conn, owner) is True
    with refused("42501"):
        connect(dsn=fresh_dsn, role="mdm_indexer").execute("create function mdm.mine() returns int return 1")
