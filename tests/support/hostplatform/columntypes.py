"""Platforms that have every table of the contract, with other types than the stand-ins."""

from psycopg import sql

from devkit.manual.platform_contract import entries

# What each platform has in place of our types. "domain" stands for a domain over ours.
PLATFORMS = {
    "narrow": {
        "text": "varchar(8192)",
        "name": "varchar(63)",
        "text[]": "varchar(200)[]",
        "bigint": "int",
        "integer": "smallint",
        "timestamp with time zone": "timestamptz(3)",
    },
    "wide": {"integer": "bigint", "name": "text", "timestamp with time zone": "timestamptz(0)"},
    "numeric": {
        "integer": "numeric",
        "bigint": "numeric(20)",
        "text": "citext",
        "name": "citext",
        "text[]": "citext[]",
    },
    "domains": dict.fromkeys(
        ["text", "name", "text[]", "integer", "bigint", "boolean", "timestamp with time zone"], "domain"
    ),
}
COLUMNS = """
    select a.attname, format_type(a.atttypid, null), a.attnotnull, a.attidentity <> '', pg_get_expr(d.adbin, d.adrelid)
    from pg_attribute a
    left join pg_attrdef d on d.adrelid = a.attrelid and d.adnum = a.attnum
    where a.attrelid = %s::regclass and a.attnum > 0 and not a.attisdropped
    order by a.attnum"""
ENUMS = """
    select format('create type %s as enum (%s)', t.oid::regtype, string_agg(quote_literal(e.enumlabel), ', '
      order by e.enumsortorder))
    from pg_type t join pg_enum e on e.enumtypid = t.oid
    where t.typowner = 'mdm_platform'::regrole
    group by t.oid"""
INDEXES = r"""
    select d from pg_index i, pg_get_indexdef(i.indexrelid) d
    where i.indrelid = %s::regclass and d !~ 'mdm\.\w+\(|brin'"""
TRIGGERS = """
    select replace(pg_get_triggerdef(t.oid), 'CREATE', 'create or replace')
    from pg_trigger t join pg_proc p on p.oid = t.tgfoid
    where p.proname ~ '^enqueue_'"""


def create_platform(conn, installed, types):
    """Copy the stand-ins of the database `installed` to an empty one. `types` is keyed by type, or by table.column."""
    statements = ["create schema mdm", *(each for (each,) in installed.execute(ENUMS))]
    if "citext" in types.values():
        statements.append("create extension citext")
    types = {"aa_webhook_delivery.lease_no": "bigint"} | types
    for number, ours in enumerate([ours for ours, theirs in types.items() if theirs == "domain"]):
        types[ours] = f"public.domain_{number}"
        statements.append(f"create domain {types[ours]} as {ours}")
    for table in dict.fromkeys(entry.name for entry in entries(installed) if "table" in entry.needs):
        columns = []
        for name, ours, is_mandatory, is_identity, default in installed.execute(COLUMNS, [f"mdm.{table}"]).fetchall():
            if is_identity:
                statements.append(f"create sequence mdm.{table}_numbers")
                default = f"nextval('mdm.{table}_numbers')"
            elif default and (name, ours) == ("id", "uuid"):
                default = "gen_random_uuid()"
            theirs = types.get(f"{table}.{name}") or types.get(ours, ours)
            columns.append(f"{name} {theirs}{' not null' * is_mandatory} default {default or 'null'}")
        statements.append(f"create table mdm.{table} ({', '.join(columns)})")
        statements += [each for (each,) in installed.execute(INDEXES, [f"mdm.{table}"])]
    conn.execute(sql.SQL(";".join(statements)))


def add_triggers(conn, installed):
    """Give the platform the triggers that enqueue the built-in kinds."""
    for (statement,) in installed.execute(TRIGGERS):
        conn.execute(statement)
