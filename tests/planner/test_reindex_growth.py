"""A chunk of a reindex costs what its own rows cost: in every scope, at any position, and beside any other data."""

from uuid import UUID

import pytest

from factories.entities import chunk, stale
from factories.jobs import claim_one, enqueue, finish
from planner.growth import STATISTICS, assert_flat, loading, measuring
from planner.life import TENANTS

CHUNK = 20
OWN_TYPE = UUID(int=1 << 127)
TENANT = sorted(TENANTS)[1]
SCOPES = {
    "tenant and type": (TENANT, {"entity_type": "own"}),
    "tenant": (TENANT, {}),
    "type": (None, {"entity_type": "own"}),
    "all": (None, {}),
}
TABLES = ("ddm_entity", "ddm_entity_type", "ddm_entity_type_attribute")
# Their IDs are on both sides of the own type's.
OTHER_TYPES = """
    with types as (
      insert into mdm.ddm_entity_type (id, type_key)
      select (case g %% 2 when 0 then '0' else 'f' end || left(md5(g::text), 31))::uuid, 'other ' || g
      from generate_series(0, %s) g
      returning id)
    insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, searchable)
    select t.id, k.key, true from types t, unnest('{name,note}'::text[]) k (key)
"""
ENTITIES = """
    insert into mdm.ddm_entity (id, tenant_id, entity_type_id, entity_key, attributes)
    select md5(concat(n.id, t.id, g))::uuid, n.id, t.id, g::text, '{"name": "Rome"}'
    from mdm.ddm_entity_type t, unnest(%s::uuid[]) n (id), generate_series(%s::int, %s::int) g
    where t.type_key = any (%s)
"""


def prepare(conn):
    """Make the own type, and plan every statement while the tables are nearly empty."""
    for table in TABLES:
        conn.execute(f"alter table mdm.{table} disable trigger user")
    conn.execute("drop index mdm.ix_ddm_entity_search_vector")  # its pending list makes some chunks cost more
    conn.execute("insert into mdm.ddm_entity_type (id, type_key) values (%s, 'own')", (OWN_TYPE,))
    conn.execute(
        """insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, searchable)
           values (%s, 'name', true)""",
        (OWN_TYPE,),
    )
    conn.execute(ENTITIES, ([TENANT], 0, 0, ["own"]))


def measure_chunks(conn, tenant, payload):
    """Return the work of a chunk near the start of the tenant's own type, near its end, and of the last chunk."""
    enqueue(conn, payload=payload, tenant_id=tenant)
    claimed = claim_one(conn)
    chunk(conn, claimed, 1)
    works = []
    for skipped in ("40", "(select count(*) - 70 from own)"):
        conn.execute(
            f"""with own as (select * from mdm.ddm_entity where tenant_id = %s and entity_type_id = %s)
                update mdm.aa_job_step
                set value = value - 'type_digest' || jsonb_build_object('after',
                  (select array[tenant_id, entity_type_id, id] from own order by id offset {skipped} limit 1))
                where job_id = %s""",
            (TENANT, OWN_TYPE, claimed["id"]),
        )
        chunk(conn, claimed, CHUNK)
        with measuring(conn) as work:
            assert chunk(conn, claimed, CHUNK)["rows_changed"] == CHUNK
        works.append(work)
    if payload:  # it has to pass the other types
        chunk(conn, claimed, CHUNK)
        with measuring(conn) as work:
            chunk(conn, claimed, CHUNK)
        works.append(work)
    finish(conn, claimed)
    conn.execute("update mdm.ddm_entity set search_vector = null where search_vector is not null")
    return works


@pytest.mark.parametrize("statistics", STATISTICS)
def test_chunk_of_a_reindex_does_not_grow(make_database, statistics):
    works = {scope: {} for scope in SCOPES}
    for size, (rows, types) in {"small": (600, 2), "large": (12_000, 500)}.items():
        connect = make_database()
        conn = connect()
        prepare(conn)
        with loading(conn, statistics, *TABLES):
            for tenant, payload in SCOPES.values():
                enqueue(conn, payload=payload, tenant_id=tenant)
                claimed = claim_one(conn)
                assert chunk(conn, claimed)["is_last"]
                finish(conn, claimed)
            conn.execute(OTHER_TYPES, (types,))
            conn.execute(ENTITIES, ([TENANT], 1, rows, ["own", "other 0", "other 1"]))
            conn.execute(ENTITIES, (sorted(TENANTS)[:4:2], 1, rows // 4, ["own", "other 0"]))
        for scope, (tenant, payload) in SCOPES.items():
            for plans, session in {"cached": conn, "new": connect()}.items():
                for place, work in enumerate(measure_chunks(session, tenant, payload)):
                    works[scope][f"{size}, {plans} plans, chunk {place}"] = work
    for scope in SCOPES:
        assert_flat(**works[scope])


def test_chunk_without_the_index_reads_only_its_own_tenant_and_type(make_database):
    conn = make_database()()
    prepare(conn)
    conn.execute("drop index mdm.ix_ddm_entity_tenant_type")
    conn.execute(ENTITIES, ([TENANT], 1, 200, ["own"]))
    conn.execute(ENTITIES, (sorted(TENANTS)[2:4], 1, 5000, ["own"]))
    enqueue(conn, payload={"entity_type": "own"}, tenant_id=TENANT)
    claimed = claim_one(conn)
    with measuring(conn) as work:
        assert chunk(conn, claimed, CHUNK)["rows_changed"] == CHUNK
    assert work.rows < 1000
    assert chunk(conn, claimed)["is_last"]
    assert stale(conn) == 10_000


def test_chunk_without_an_index_on_id_does_not_read_the_table_for_each_row(make_database):
    conn = make_database()()
    prepare(conn)
    conn.execute("alter table mdm.ddm_entity drop constraint ddm_entity_pkey cascade")
    conn.execute("drop index mdm.ix_ddm_entity_tenant_type")
    conn.execute(ENTITIES, ([TENANT], 1, 2000, ["own"]))
    enqueue(conn, tenant_id=TENANT)
    claimed = claim_one(conn)
    with measuring(conn) as work:
        assert chunk(conn, claimed, 100)["rows_changed"] == 100
    assert work.rows < 10 * 2000


def test_reindex_of_a_rare_type_passes_other_tenants_in_bounded_chunks(make_database):
    conn = make_database()()
    prepare(conn)
    conn.execute(OTHER_TYPES, (1,))
    conn.execute(ENTITIES, (sorted(TENANTS)[:200], 1, 30, ["other 0", "other 1"]))
    conn.execute(ENTITIES, (sorted(TENANTS)[199:200], 1, 5, ["own"]))
    enqueue(conn, payload={"entity_type": "own"})
    claimed = claim_one(conn)
    chunks = [chunk(conn, claimed, 50)]
    while not chunks[-1]["is_last"]:
        with measuring(conn) as work:
            chunks.append(chunk(conn, claimed, 50))
        assert work.rows < 50 * 30
    assert sum(done["rows_changed"] for done in chunks) == 6
    assert stale(conn) == 200 * 60


def test_chunk_does_not_read_the_platforms_other_columns(make_database):
    conn = make_database()()
    prepare(conn)
    conn.execute("alter table mdm.ddm_entity add document text, alter document set storage external")
    conn.execute(ENTITIES, ([TENANT], 1, 3 * CHUNK, ["own"]))
    enqueue(conn, payload={"entity_type": "own"}, tenant_id=TENANT)
    claimed = claim_one(conn)
    chunk(conn, claimed, CHUNK)
    with measuring(conn) as narrow:
        chunk(conn, claimed, CHUNK)
    conn.execute("update mdm.ddm_entity set document = repeat('x', 200000)")
    with measuring(conn) as wide:
        assert chunk(conn, claimed, CHUNK)["rows_changed"] == CHUNK
    assert_flat(narrow=narrow, wide=wide)
