"""The database calls of the installer: its settings, the installed version, and the files that were loaded last."""

from collections.abc import Mapping
from typing import Any, Final, LiteralString

import psycopg

type Connection = psycopg.Connection[Any]

# The test of sql/setup/check_database.sql, in a form that needs no privilege on the schema.
HAS_KINDS: Final = """(
    exists (select from pg_catalog.pg_class
        where relnamespace = to_regnamespace('mdm') and relname = 'v_reindex_progress')
    or exists (select from pg_catalog.pg_proc
        where pronamespace = to_regnamespace('mdm') and proname = 'reindex_chunk' and pronargs = 3))"""


def job_schema_version(conn: Connection) -> int | None:
    """Return the version of the installed schema (mdm.job_schema_version); None when there is no schema."""
    if not is_installed(conn):
        return None
    return int(scalar(conn, "select mdm.job_schema_version()"))


def is_installed(conn: Connection) -> bool:
    """Return whether the database has mdm jobs. Calls none of its functions, which in a copy may be anybody's."""
    return _has_function(conn, "job_schema_version")


def _has_function(conn: Connection, name: str) -> bool:
    # Unlike to_regprocedure, this needs no privilege on the schema, so the caller gets to name the missing grant.
    query = """select exists (select from pg_proc
        where pronamespace = to_regnamespace('mdm') and proname = %s and pronargs = 0)"""
    return bool(scalar(conn, query, (name,)))


def is_copy(conn: Connection) -> bool:
    """Return whether sql/setup/adoption/find_copy.sql has found a copy to adopt, in this transaction."""
    return bool(scalar(conn, "select current_setting('mdm.adopting')"))


def has_kinds(conn: Connection) -> bool:
    """Return whether the built-in kinds are installed."""
    return bool(scalar(conn, f"select {HAS_KINDS}"))


def installs_kinds(conn: Connection) -> bool:
    """Return whether sql/setup/check_database.sql has decided to install the built-in kinds."""
    return bool(scalar(conn, "select current_setting('mdm.with_kinds')::boolean"))


def obstacles(conn: Connection) -> list[dict[str, Any]]:
    """Return what the checks in sql/setup/obstacles have found."""
    return list(scalar(conn, "select current_setting('mdm.obstacles')::jsonb"))


def blocking_functions(conn: Connection) -> dict[str, str]:
    """Return what sql/kinds/setup/blocking_functions.sql has found."""
    return dict(scalar(conn, "select current_setting('mdm.blocking_functions')::jsonb"))


def plan_conditions(conn: Connection) -> list[dict[str, Any]]:
    """Return what sql/kinds/setup/compat/plan_conditions.sql has found."""
    return list(scalar(conn, "select current_setting('mdm.plan_conditions')::jsonb"))


def parse_feed(conn: Connection, table: str, columns: str) -> None:
    """Have the server parse the statements of the outbox's feed. That needs no privilege on a table, and runs nothing.

    They are those of mdm._copy_events_statements and mdm.report_fed_event, which few logins may call.
    """
    statements = (
        f"""insert into mdm.aa_outbox_event (platform_event_id, tenant_id, event_type, object_type, object_id, payload)
            select c.* from (select id, tenant_id, {columns}
            from {table} e where e.status = 'pending') c""",
        f"update {table} set status = 'dispatched'",
        f"update {table} set status = 'failed'",
    )
    with conn.transaction(force_rollback=True):
        conn.execute("set local search_path = pg_catalog, pg_temp")
        for statement in statements:
            conn.execute(f"prepare mdm_feed as {statement}".encode(), binary=True)  # binary allows only one statement
            conn.execute("deallocate mdm_feed")


def job_schema_revision(conn: Connection, *, assumed: int) -> int | None:
    """Return the revision of the installed schema: None before 0.2.0, and `assumed` if the login may not ask."""
    may_call = scalar(conn, "select has_function_privilege(to_regprocedure('mdm.job_schema_revision()'), 'execute')")
    if may_call is None:
        return None
    # A login with direct grants instead of one of our roles can only see that the function exists.
    return int(scalar(conn, "select mdm.job_schema_revision()")) if may_call else assumed


def migration_checksums(conn: Connection) -> dict[str, str]:
    """Return the checksum of each applied migration by its id."""
    if scalar(conn, "select to_regclass('mdm.aa_schema_migration')") is None:
        return {}
    return dict(conn.execute("select id, sha256 from mdm.aa_schema_migration").fetchall())


def applied_migrations(conn: Connection) -> frozenset[str]:
    """Return the ids of the applied migrations, including those that 0.1.0 recorded only in yoyo's table."""
    applied = frozenset(migration_checksums(conn))
    if scalar(conn, "select to_regclass('mdm._yoyo_migration')") is None:
        return applied
    return applied | {row[0] for row in conn.execute("select migration_id from mdm._yoyo_migration")}


def loaded_files(conn: Connection) -> dict[str, str]:
    """Return path -> sha256 of the files that migrate loaded last."""
    if scalar(conn, "select to_regclass('mdm.aa_schema_object')") is None:
        return {}
    return dict(conn.execute("select path, sha256 from mdm.aa_schema_object").fetchall())


def has_new_tenant_setting(conn: Connection) -> bool:
    """Return whether mdm.tenant_setting() names another setting than the one that migrate loaded last."""
    query = """
        select count(distinct coalesce(substring(s.source from $$'(.+)'$$), ''))
        from unnest(array['tenant_setting', 'active_tenant_setting']) f (name)
        left join pg_proc p on p.pronamespace = to_regnamespace('mdm') and p.proname = f.name and p.pronargs = 0
        cross join lateral coalesce(pg_get_function_sqlbody(p.oid), p.prosrc) s (source)"""
    return bool(scalar(conn, query) > 1)


def save_loaded_files(conn: Connection, hashes: Mapping[str, str]) -> None:
    """Store the hashes of the loaded files. Unchanged files keep their rows; removed files lose theirs."""
    conn.execute("delete from mdm.aa_schema_object where path <> all(%s)", (list(hashes),))
    conn.execute(
        "insert into mdm.aa_schema_object as o (path, sha256) select * from unnest(%s::text[], %s::text[])"
        " on conflict (path) do update set sha256 = excluded.sha256, loaded_at = clock_timestamp()"
        " where o.sha256 <> excluded.sha256",
        (list(hashes), list(hashes.values())),
    )


def existing_objects(conn: Connection) -> set[tuple[str, str]]:
    """Return the kind and name of the routines, views and triggers in schema mdm, and of the event triggers."""
    query = """
        select 'routine', proname::text from pg_proc where pronamespace = to_regnamespace('mdm')
        union all
        select 'view', relname from pg_class where relnamespace = to_regnamespace('mdm') and relkind = 'v'
        union all
        select 'trigger', t.tgname
        from pg_trigger t join pg_class c on c.oid = t.tgrelid where c.relnamespace = to_regnamespace('mdm')
        union all
        select 'event trigger', evtname from pg_event_trigger"""
    return set(conn.execute(query))


def existing_relations(conn: Connection) -> set[tuple[str, str]]:
    """Return the kind and name of the tables and valid indexes in schema mdm. A view may stand for a table."""
    query = """
        select case when i.indexrelid is null then 'table' else 'index' end, c.relname::text
        from pg_class c left join pg_index i on i.indexrelid = c.oid
        where c.relnamespace = to_regnamespace('mdm') and (c.relkind in ('r', 'p', 'v', 'm', 'f') or i.indisvalid)"""
    return set(conn.execute(query))


def our_tables(conn: Connection) -> set[str]:
    """Return the tables in schema mdm that the installer may add triggers to: its own and the stand-ins."""
    query = """
        select relname::text from pg_class
        where relnamespace = to_regnamespace('mdm') and relkind = 'r'
          and (pg_get_userbyid(relowner) in ('mdm_platform', 'mdm_entity_owner')
            or relowner = (select j.relowner from pg_class j where j.oid = to_regclass('mdm.aa_job')))"""
    return {name for (name,) in conn.execute(query)}


def manages_event_triggers(conn: Connection) -> bool:
    """Return whether event triggers were installed, and by this login or one whose privileges it has."""
    query = """select exists (select from pg_proc
        where pronamespace = to_regnamespace('mdm') and prorettype = 'event_trigger'::regtype
          and pg_has_role(proowner, 'usage'))"""
    return bool(scalar(conn, query))


def uses_roles(conn: Connection) -> bool:
    """Return False if the schema was installed with --no-roles."""
    return not _has_function(conn, "_no_roles")


def configure(conn: Connection, settings: Mapping[str, str]) -> None:
    """Change settings for the rest of the session."""
    for setting in settings.items():
        conn.execute("select set_config(%s, %s, false)", setting)


def scalar(conn: Connection, query: LiteralString, parameters: tuple[Any, ...] = ()) -> Any:
    """Return the single value of a query."""
    row = conn.execute(query, parameters).fetchone()
    return None if row is None else row[0]
