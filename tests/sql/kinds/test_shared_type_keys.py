"""Where two shared entity types have one key, whatever looks a type up by that key refuses."""

import pytest

from factories.entities import add_entities, chunk, make_type
from factories.jobs import call, claim_one, enqueue, refused, rows, value
from jobrunner.kinds.bulk_import import ImportFileError, import_file

AMBIGUOUS = "2 entity types have the key city"
WANT_GIN_INDEX = "update mdm.ddm_entity_type set is_external_source_target = true, gin_index_status = 'building'"


@pytest.fixture
def platform(conn, tenant):
    """A transaction in which a reindex has begun before its key got a second type."""
    add_entities(conn, tenant, make_type(conn, "city"), [{}] * 3)
    call(conn, "request_reindex", tenant_id=tenant, entity_type="city")
    chunk(conn, claim_one(conn, "reindex"), 1)
    enqueue(conn, "gin_backfill", payload={"type_key": "city"})
    with conn.transaction(force_rollback=True):
        conn.execute("alter table mdm.ddm_entity_type drop constraint ddm_entity_type_type_key_key")
        make_type(conn, "city")
        yield conn


def test_reindex_refuses_a_shared_key(platform, tenant):
    [claimed] = rows(platform, "select id, lease_no from mdm.aa_job where status = 'running'")
    with refused("MJ005", match=AMBIGUOUS), platform.transaction():
        chunk(platform, claimed)
    with refused("MJ005", match=AMBIGUOUS), platform.transaction():
        call(platform, "request_reindex", tenant_id=tenant, entity_type="city")
    assert call(platform, "request_reindex", tenant_id=tenant)
    assert rows(platform, "select id from mdm.v_reindex_progress") == [{"id": claimed["id"]}]


def gin_steps(conn):
    claimed = claim_one(conn, "gin_backfill")
    return call(conn, "sync_index", job_id=claimed["id"], lease_no=claimed["lease_no"])


def test_gin_build_refuses_a_shared_key(platform):
    platform.execute(WANT_GIN_INDEX)
    with refused("MJ005", match=AMBIGUOUS), platform.transaction():
        gin_steps(platform)


def test_gin_job_accepts_a_shared_key_if_no_type_wants_the_index(platform):
    assert gin_steps(platform) == []


def test_maintenance_of_indexes_accepts_a_shared_key(platform):
    claim_one(platform, "gin_backfill")
    platform.execute(WANT_GIN_INDEX)
    assert value(platform, "select mdm.settle_index_status()") == 0


def test_import_refuses_a_shared_key_and_keeps_the_transaction(platform, tenant, tmp_path):
    file = tmp_path / "cities.csv"
    file.write_text("code\nBER\n", encoding="utf-8")
    with pytest.raises(ImportFileError, match=rf"{AMBIGUOUS}\. Pass the ID"):
        import_file(platform, file, tenant=tenant, entity_type="city", key="code")
    assert value(platform, "select count(*) from mdm.aa_import") == 0
