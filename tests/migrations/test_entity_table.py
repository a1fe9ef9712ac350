"""What an upgrade changes in ddm_entity, and what it says about the platform's triggers."""

import re

from factories.entities import add_entities, make_type
from factories.jobs import make_tenant
from jobrunner import schema
from servers.cluster import ROOT

FORGET = """
    delete from mdm.aa_schema_migration where id = 'kinds_0010_ordered_ids';
    delete from mdm._yoyo_migration where migration_id = 'kinds_0010_ordered_ids'"""
NOOP = "create function public.noop() returns trigger language plpgsql as 'begin return new; end'"
TRIGGERS = {
    "any_update": "after insert or update on mdm.ddm_entity for each row",
    "lists_vector": "before update of attributes, search_vector on mdm.ddm_entity for each row",
    "per_statement": "after update on mdm.ddm_entity",
    "other_columns": "after update of attributes on mdm.ddm_entity for each row",
    "conditional": "after update on mdm.ddm_entity for each row when (old.attributes <> new.attributes)",
    "no_update": "after insert or delete on mdm.ddm_entity for each row",
    "disabled": "after update on mdm.ddm_entity for each row",
}


def test_upgrade_changes_only_our_own_default_for_ids_and_rewrites_no_row(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    thing = make_type(conn)
    stored = "select id, xmin, pg_relation_filenode(tableoid) from mdm.ddm_entity order by id"
    for default, version in {"gen_random_uuid()::text::uuid": 4, "gen_random_uuid()": 7}.items():
        conn.execute(f"{FORGET}; alter table mdm.ddm_entity alter id set default {default}")
        before = conn.execute(stored).fetchall()
        schema.migrate(fresh_dsn)
        assert conn.execute(stored).fetchall() == before
        [entity] = add_entities(conn, make_tenant(conn), thing, [{}])
        assert entity.version == version


def test_migrate_names_the_triggers_that_a_reindex_would_fire(fresh_dsn, connect, lines):
    conn = connect(dsn=fresh_dsn)
    conn.execute(NOOP)
    for name, event in TRIGGERS.items():
        conn.execute(f"create trigger {name} {event} execute function public.noop()")
    conn.execute("alter table mdm.ddm_entity disable trigger disabled")
    schema.migrate(fresh_dsn)
    assert re.findall(r"(\w+) on mdm\.ddm_entity", lines.text) == ["any_update", "lists_vector", "per_statement"]


def test_triggers_of_a_partitioned_table_are_named_once(conn):
    warnings = []
    conn.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    with conn.transaction(force_rollback=True):
        conn.execute(f"""{NOOP};
            alter table mdm.ddm_entity rename to set_aside;
            create table mdm.ddm_entity (like mdm.set_aside) partition by list (tenant_id);
            create table public.part partition of mdm.ddm_entity default;
            create trigger inherited after update on mdm.ddm_entity for each row execute function public.noop();
            create trigger own after update on public.part for each row execute function public.noop();
            create trigger not_fired after update on public.part execute function public.noop()""")
        conn.execute((ROOT / "sql/kinds/setup/update_triggers.sql").read_bytes())
    [warning] = warnings
    assert warning.endswith(": inherited on mdm.ddm_entity, own on public.part")
