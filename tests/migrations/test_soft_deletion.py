"""What the installer does about a platform's deleted_at."""

import pytest

from factories.shapes import LIVE_KEYS, SOFT_ENTITIES, SOFT_TYPES
from jobrunner import schema
from jobrunner.errors import SchemaError
from jobrunner.schema.obstacles import find_obstacles

OLD_TRIGGERS = """
    create or replace trigger ddm_entity_type_gin_backfill
      after insert or delete or update of is_external_source_target, type_key on mdm.ddm_entity_type
      for each row execute function mdm.enqueue_gin_backfill();
    create or replace trigger ddm_entity_type_attribute_index_sync
      after insert or delete or update of searchable, sortable on mdm.ddm_entity_type_attribute
      for each row execute function mdm.enqueue_index_sync()"""
TRIGGERS = "select pg_get_triggerdef(oid) from pg_trigger where tgname ~ '^ddm_entity_type_' order by 1"
HAS_PLACEHOLDER = "deleted_at is NOT NULL or has a default"
BEHIND_A_VIEW = """
    alter table mdm.ddm_entity_type_attribute add deleted_at timestamptz not null default 'infinity';
    alter table mdm.ddm_entity_type_attribute rename to attribute;
    create view mdm.ddm_entity_type_attribute as select entity_type_id, {} from mdm.attribute"""


@pytest.mark.quick
@pytest.mark.parametrize(
    ("change", "is_refused"),
    [
        ("alter table mdm.ddm_entity add deleted_at timestamptz not null", True),
        ("alter table mdm.ddm_entity_type add deleted_at bigint default 0", True),
        ("alter table mdm.ddm_entity add deleted_at timestamp(3) default null", False),
        ("alter table mdm.ddm_entity add deleted_at text generated always as (attributes ->> 'gone') stored", False),
        (BEHIND_A_VIEW.format("deleted_at"), True),
        (BEHIND_A_VIEW.format("nullif(deleted_at, 'infinity') as deleted_at"), False),
    ],
)
def test_placeholder_in_live_rows_is_an_obstacle(conn, change, is_refused):
    with conn.transaction(force_rollback=True):
        conn.execute(change)
        assert any(HAS_PLACEHOLDER in each.problem for each in find_obstacles(conn)) == is_refused


def test_upgrade_refuses_a_placeholder_until_it_is_gone(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute(f"{SOFT_ENTITIES} not null default 'infinity'; {LIVE_KEYS}")
    with pytest.raises(SchemaError, match=HAS_PLACEHOLDER):
        schema.migrate(fresh_dsn)
    conn.execute("alter table mdm.ddm_entity alter deleted_at drop not null, alter deleted_at drop default")
    assert find_obstacles(conn) == []


def test_upgrade_prints_the_triggers_that_it_cannot_replace(fresh_dsn, connect, lines):
    conn = connect(dsn=fresh_dsn)
    current = conn.execute(TRIGGERS).fetchall()
    conn.execute(f"{SOFT_TYPES}; {OLD_TRIGGERS}")
    conn.execute("revoke trigger on mdm.ddm_entity_type from mdm_platform")
    schema.migrate(fresh_dsn)
    [statement] = [line.partition(" run: ")[2] for line in lines.messages if "deleting or restoring" in line]
    assert "enqueue_index_sync" not in statement
    conn.execute(statement)
    assert conn.execute(TRIGGERS).fetchall() == current


def test_upgrade_removes_our_column_lists_but_not_a_platforms_own(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    listing = "select array_agg(tgname::text) from pg_trigger where tgfoid::regproc::text ~ 'enqueue' and tgattr <> ''"
    conn.execute("""
        alter table mdm.ddm_attachment owner to current_user;
        create or replace trigger aa_import_bulk_import after insert or update of status on mdm.aa_import
          for each row execute function mdm.enqueue_bulk_import();
        create or replace trigger ddm_attachment_virus_scan
          after insert or update of virus_scan_status, storage_key, size_bytes on mdm.ddm_attachment
          for each row execute function mdm.enqueue_virus_scan();
        create trigger own after update of virus_scan_status on mdm.ddm_attachment
          for each row execute function mdm.enqueue_virus_scan()""")
    schema.migrate(fresh_dsn)
    assert conn.execute(listing).fetchone() == (["own"],)
