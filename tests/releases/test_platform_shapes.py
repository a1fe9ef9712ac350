"""Platforms with their own entities and forced policies upgrade from 0.17.0, with or without its recipes."""

import io

import pytest

from factories.entities import chunk
from factories.jobs import call, claim_one, make_tenant, value
from factories.uploads import claimed_import, run_chunks
from jobrunner import schema
from jobrunner.kinds.bulk_import import import_file
from jobrunner.schema.obstacles import find_obstacles
from releases.versions import printed_by

pytestmark = pytest.mark.release

COMMIT = "dab9bfcb"
TABLES = """
    do $$ begin create role acme nologin; exception when duplicate_object then null; end $$;
    create schema mdm authorization acme;
    set role acme;
    create table mdm.aa_email_suppression (tenant_id uuid, address text);
    create type mdm.index_status as enum ('none', 'building', 'active', 'failed');
    create table mdm.ddm_entity_type (
      id uuid primary key default gen_random_uuid(), type_key text not null,
      is_external_source_target boolean not null default true, gin_index_status mdm.index_status default 'none');
    create table mdm.ddm_entity_type_attribute (
      entity_type_id uuid references mdm.ddm_entity_type, attribute_key text, data_type text default 'text',
      required boolean default false, reference_type_id uuid, searchable boolean default true,
      sortable boolean default false, index_status mdm.index_status default 'none', index_error text);
    create table mdm.ddm_entity (
      id uuid primary key default gen_random_uuid(), tenant_id uuid, entity_type_id uuid, entity_key text,
      attributes jsonb, search_vector tsvector, updated_at timestamptz, unique (tenant_id, entity_type_id, entity_key));
    reset role"""
POLICY = """
    alter table mdm.{0} enable row level security, force row level security;
    create policy mdm_jobs on mdm.{0} to mdm_owner, acme using (true)"""
# Keys that include the tenant, deleted entities that give up their key, and views that hide deleted rows.
RECIPES = """
    set role acme;
    alter table mdm.ddm_entity_type add tenant_id uuid, add deleted_at timestamptz;
    alter table mdm.ddm_entity_type rename type_key to local_key;
    alter table mdm.ddm_entity_type
      add type_key text generated always as (local_key || coalesce('_' || tenant_id::text, '')) stored;
    alter table mdm.ddm_entity_type_attribute add deleted_at timestamptz;
    alter table mdm.ddm_entity add deleted_at timestamptz, add deleted_key text;
    alter table mdm.ddm_entity_type rename to platform_type;
    alter table mdm.ddm_entity_type_attribute rename to platform_attribute;
    create view mdm.ddm_entity_type as select * from mdm.platform_type where deleted_at is null;
    create view mdm.ddm_entity_type_attribute as select * from mdm.platform_attribute where deleted_at is null;
    grant select, update on mdm.ddm_entity_type, mdm.ddm_entity_type_attribute to mdm_owner;
    reset role;
    create or replace trigger ddm_entity_type_gin_backfill
      after insert or delete or update of is_external_source_target, type_key on mdm.platform_type
      for each row execute function mdm.enqueue_gin_backfill()"""
INDEXES = "select indexrelid from pg_index where indexrelid::regclass::text ~ 'ix_entity_attribute' order by 1"


def build_indexes(conn):
    for kind in "gin_backfill", "index_sync":
        while value(conn, "select count(*) from mdm.aa_job where status = 'pending' and job_kind = %s", kind):
            conn.execute("update mdm.aa_job set lock_key = null where lock_key = 'ddm_entity'")
            claimed = claim_one(conn, kind)
            while steps := call(conn, "sync_index", job_id=claimed["id"], lease_no=claimed["lease_no"]):
                for step in steps:
                    conn.execute(step["statement"].encode())
    return conn.execute(INDEXES).fetchall()


@pytest.mark.parametrize("has_recipes", [False, True])
def test_platform_works_as_before(empty_dsn, connect, lines, has_recipes):
    conn = connect(dsn=empty_dsn)
    conn.execute(TABLES)
    conn.execute(printed_by(COMMIT).encode())
    conn = connect(dsn=empty_dsn)
    for table in "ddm_entity_type", "ddm_entity_type_attribute", "ddm_entity":
        conn.execute(POLICY.format(table))
    conn.execute("select mdm.set_search_vector_function(null)")
    tenant = make_tenant(conn)
    if has_recipes:
        conn.execute(RECIPES)
        conn.execute("insert into mdm.ddm_entity_type (local_key, tenant_id) values ('city', %s)", (tenant,))
    else:
        conn.execute("insert into mdm.ddm_entity_type (type_key) values ('city')")
    conn.execute("insert into mdm.ddm_entity_type_attribute select id, 'name' from mdm.ddm_entity_type")
    key = value(conn, "select type_key from mdm.ddm_entity_type")
    indexes = build_indexes(conn)
    assert len(indexes) == 2
    call(conn, "enqueue_job", job_kind="gin_backfill", payload={"type_key": key})
    conn.execute("delete from mdm.aa_job where job_kind = 'reindex'")
    call(conn, "request_reindex", tenant_id=tenant, entity_type=key)

    schema.migrate(empty_dsn)
    assert "deleting or restoring" not in lines.text
    assert find_obstacles(conn) == []
    assert build_indexes(conn) == indexes
    import_file(conn, io.BytesIO(b"code,name\nber,Berlin\n"), tenant=tenant, entity_type=key, key="code")
    conn.commit()
    run_chunks(conn, claimed_import(conn))
    assert chunk(conn, claim_one(conn, "reindex"))["is_last"]
    assert value(conn, "select entity_key from mdm.ddm_entity where search_vector @@ 'berlin'") == "ber"

    if not has_recipes:
        conn.execute("alter table mdm.ddm_entity_type add deleted_at timestamptz")
    conn.execute("update mdm.ddm_entity_type set deleted_at = now()")
    assert build_indexes(conn) == []
