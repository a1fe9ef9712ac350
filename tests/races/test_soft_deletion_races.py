"""An import never writes into an entity that another transaction deletes softly meanwhile."""

import pytest

from factories.entities import make_type
from factories.jobs import make_tenant, refused
from factories.shapes import LIVE_KEYS, SOFT_ENTITIES, delete_entities, names
from factories.uploads import chunk, claimed_import, imported, outcomes, run_chunks, upload
from sessions import background, result, wait_until_blocked


@pytest.fixture
def dsn(fresh_dsn):
    return fresh_dsn


def begin_import(conn, stored):
    tenant, thing = make_tenant(conn), make_type(conn, other=["name"])
    imported(conn, tenant, thing, [(key, {"name": "old"}) for key in stored])
    import_id = upload(conn, tenant, thing, [("a", {"name": "new"})])
    claimed = claimed_import(conn)
    chunk(conn, claimed)
    return import_id, claimed


def test_entity_that_is_deleted_while_the_chunk_waits_for_it_is_created_anew(conn, session, other):
    conn.execute(f"{SOFT_ENTITIES}; {LIVE_KEYS}")
    worker = session()
    import_id, claimed = begin_import(worker, ["a"])
    delete_entities(other, "a")
    running = background(lambda: run_chunks(worker, claimed))
    wait_until_blocked(conn, worker, running)
    other.commit()
    result(running)
    assert outcomes(conn, import_id) == [("imported", None)]
    assert names(conn) == [("a", "old", False), ("a", "new", True)]


def test_new_key_that_is_stored_and_deleted_meanwhile_is_rejected(conn, session, other):
    conn.execute(SOFT_ENTITIES)
    worker = session()
    import_id, claimed = begin_import(worker, ["b"])
    other.execute("update mdm.ddm_entity set entity_key = 'a', deleted_at = now()")
    running = background(lambda: run_chunks(worker, claimed))
    wait_until_blocked(conn, worker, running)
    other.commit()
    with refused("23000"):  # the handler then repeats the chunk
        result(running)
    run_chunks(worker, claimed)
    assert outcomes(conn, import_id) == [("rejected", "a deleted entity has this key: restore it, or use another key")]
    assert names(conn) == [("a", "old", False)]
