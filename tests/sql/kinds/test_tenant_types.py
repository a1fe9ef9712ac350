"""Each tenant may have an entity type with the same key."""

import io

import pytest

from factories.dashboard import bind
from factories.entities import add_entities, chunk
from factories.jobs import call, claim_one, enqueue, fail, finish, make_tenant, refused, rows, value
from factories.shapes import SOFT_TYPES, delete_type, own_type
from factories.uploads import add_attribute, imported
from jobrunner.kinds.bulk_import import ImportFileError, db, import_file
from jobrunner.kinds.bulk_import.export import export_rejects

FOREIGN = "entity type city belongs to another tenant"
GIN_INDEXES = """select substring(indexdef from '([0-9a-f-]{36})')::uuid, indexname
                 from pg_indexes where indexname ~ '^ix_entity_attributes_gin_'"""


@pytest.fixture
def other(conn):
    """A tenant with the same name as the usual one."""
    return make_tenant(conn, "one")


@pytest.fixture
def platform(conn, tenant, other):
    with conn.transaction(force_rollback=True):
        conn.execute(SOFT_TYPES)
        yield conn


def found(conn, tenant, key="city"):
    with conn.transaction():
        return value(conn, "select mdm.import_type(%s, %s)", tenant, str(key))


def test_key_means_the_own_or_the_shared_type(platform, tenant, other):
    delete_type(platform, own_type(platform, tenant))
    assert found(platform, tenant) is None
    ours, theirs, shared = own_type(platform, tenant), own_type(platform, other), own_type(platform, None, "unit")
    add_entities(platform, tenant, theirs, [{}])
    assert [found(platform, tenant), found(platform, other), found(platform, other, "unit")] == [ours, theirs, shared]
    own_type(platform, tenant, "unit")
    for asker, key in (tenant, "unit"), (None, "city"):
        with refused("MJ005", match="2 entity types have the key"):
            found(platform, asker, key)
    own_type(platform, tenant, str(shared))
    assert found(platform, tenant, shared) == shared


def test_type_of_a_system_tenant_is_found_once_the_tenant_uses_it(platform, tenant, other):
    system = own_type(platform, other)
    with pytest.raises(ImportFileError, match=FOREIGN):
        import_file(platform, io.BytesIO(b"code\nBER\n"), tenant=tenant, entity_type="city", key="code")
    with refused("MJ005", match=FOREIGN), platform.transaction():
        call(platform, "request_reindex", tenant_id=tenant, entity_type="city")
    import_file(platform, io.BytesIO(b"code\nBER\n"), tenant=tenant, entity_type=str(system), key="code")
    assert value(platform, "select entity_type_id from mdm.aa_import") == system
    add_entities(platform, tenant, system, [{}])
    assert found(platform, tenant) == system
    call(platform, "request_reindex", tenant_id=tenant, entity_type="city")
    assert chunk(platform, claim_one(platform, "reindex"))["rows_rebuilt"] == 1
    delete_type(platform, own_type(platform, tenant))
    with refused("MJ005", match=FOREIGN):
        found(platform, tenant)


def test_reindex_finds_a_system_tenants_type_where_entities_have_no_key(platform, tenant, other):
    add_entities(platform, tenant, own_type(platform, other), [{}])
    platform.execute("alter table mdm.ddm_entity rename entity_key to code")
    call(platform, "request_reindex", tenant_id=tenant, entity_type="city")
    assert chunk(platform, claim_one(platform, "reindex"))["rows_rebuilt"] == 1


def test_bound_login_finds_no_type_of_another_tenant(platform, tenant, other):
    theirs = own_type(platform, other)
    add_entities(platform, tenant, theirs, [{}])
    bind(platform, "test_mdm_producer", tenant)
    platform.execute("grant select on mdm.aa_import_row to mdm_producer")
    platform.execute("set local session authorization test_mdm_producer")
    assert [found(platform, tenant), found(platform, other), found(platform, tenant, theirs)] == [None] * 3


def test_reindex_and_its_progress_use_the_type_of_their_tenant(platform, tenant, other):
    add_entities(platform, other, own_type(platform, other), [{}] * 5)
    add_entities(platform, tenant, own_type(platform, tenant), [{}] * 2)
    call(platform, "request_reindex", tenant_id=tenant, entity_type="city")
    chunk(platform, claim_one(platform, "reindex"), 1)
    assert rows(platform, "select type_key, percent from mdm.v_reindex_progress") == [
        {"type_key": "city", "percent": 50}
    ]


def test_rejects_have_the_columns_of_the_imports_own_type(platform, tenant, other, tmp_path):
    add_attribute(platform, own_type(platform, other), "secret")
    ours = own_type(platform, tenant)
    add_attribute(platform, ours, "size", "number")
    imported(platform, tenant, ours, [("a", {"size": "big"})])
    assert export_rejects(platform, db.list_imports(platform)[0], tmp_path / "rejects.csv") == 1
    header = (tmp_path / "rejects.csv").read_text("utf-8").splitlines()[0]
    assert "size" in header
    assert "secret" not in header


def test_maintenance_tells_the_builds_of_one_key_apart(platform, tenant, other):
    dead, waiting = own_type(platform, tenant), own_type(platform, other)
    want = (
        "update mdm.ddm_entity_type set is_external_source_target = true, gin_index_status = 'building' where id = %s"
    )
    platform.execute(want, (dead,))
    fail(platform, claim_one(platform, "gin_backfill"), retryable=False)
    platform.execute(want, (waiting,))
    call(platform, "settle_index_status")
    statuses = platform.execute("select id, gin_index_status::text from mdm.ddm_entity_type").fetchall()
    assert dict(statuses) == {dead: "failed", waiting: "building"}


def build(conn):
    """Run the GIN jobs, and return the name of each type's index."""
    while value(conn, "select count(*) from mdm.aa_job where status = 'pending'"):
        claimed = claim_one(conn, "gin_backfill")
        while steps := call(conn, "sync_index", job_id=claimed["id"], lease_no=claimed["lease_no"]):
            for step in steps:
                conn.execute(step["statement"].encode())
        finish(conn, claimed)
    return dict(conn.execute(GIN_INDEXES).fetchall())


def test_each_type_gets_a_gin_index_that_keeps_its_name(connect, fresh_dsn):
    conn = connect(dsn=fresh_dsn)
    conn.execute(SOFT_TYPES)
    first, second = own_type(conn, make_tenant(conn)), own_type(conn, make_tenant(conn))
    want = "update mdm.ddm_entity_type set is_external_source_target = %s where id = %s"
    conn.execute(want, (True, first))
    conn.execute(want, (True, second))
    built = build(conn)
    assert built[first] == "ix_entity_attributes_gin_city"
    assert built[second].startswith("ix_entity_attributes_gin_city_")
    delete_type(conn, first)
    enqueue(conn, "gin_backfill", {"type_key": "city"})
    assert build(conn) == {second: built[second]}
    statuses = conn.execute("select id, gin_index_status::text from mdm.ddm_entity_type").fetchall()
    assert dict(statuses) == {first: "none", second: "active"}
    conn.execute(want, (False, second))
    assert build(conn) == {}
