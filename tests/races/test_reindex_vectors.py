"""A reindex compares vectors before it locks their rows, so other transactions can come in between."""

import pytest

from factories.entities import add_entities, chunk, make_stale, make_type, set_searchable, stale, words
from factories.jobs import claim_one, enqueue, make_tenant, value
from sessions import background, is_blocked, result, wait_until_blocked

CLOSE_GATE = "select pg_advisory_xact_lock(1)"
GATED_VECTOR = f"""
    create function public.gated(p_entity mdm.ddm_entity, p_keys text[]) returns tsvector language sql
    as '{CLOSE_GATE}; select mdm._entity_search_vector(p_entity.attributes, p_keys)';
    select mdm.set_search_vector_function('public.gated')"""
RENAME = """update mdm.ddm_entity set attributes = '{"name": "new"}' where id = %(id)s"""
SPOIL = "update mdm.ddm_entity set search_vector = 'stale' where id = %(id)s"
# The writer's statements, and the vectors that are left for the reindex, of three.
WRITES = {
    "attributes": ([RENAME], 2),
    "attributes without their vector": ([RENAME, SPOIL], 3),
    "another column": (["update mdm.ddm_entity set updated_at = now() where id = %(id)s"], 3),
    "type": (["update mdm.ddm_entity set entity_type_id = %(type)s where id = %(id)s", SPOIL], 3),
    "delete": (["delete from mdm.ddm_entity where id = %(id)s"], 2),
}
ENTITY = {"name": "old", "note": "noted"}


@pytest.fixture
def gate(conn):
    """Make each comparison wait while another transaction has closed the gate."""
    conn.execute(GATED_VECTOR)
    yield
    conn.execute("select mdm.set_search_vector_function(null)")


@pytest.mark.parametrize("change", WRITES)
def test_write_between_comparison_and_lock_leaves_no_stale_vector(conn, overlap, gate, change):
    statements, expected = WRITES[change]
    entities = add_entities(conn, make_tenant(conn), make_type(conn, searchable=["name"]), [ENTITY] * 3)
    make_stale(conn)
    enqueue(conn)
    claimed = claim_one(conn)

    def write(writer):
        new_type = make_type(writer, "new", searchable=["note"])
        for statement in statements:
            writer.execute(statement, {"id": entities[1], "type": new_type})

    done = overlap(lambda writer: writer.execute(CLOSE_GATE), lambda job: chunk(job, claimed), before_commit=write)
    assert stale(conn) == 0
    assert done["rows_changed"] == expected
    assert done["blocked_by"] is None


def test_correct_vector_makes_neither_a_writer_nor_the_reindex_wait(conn, other, no_wait):
    entities = add_entities(conn, make_tenant(conn), make_type(conn, searchable=["name"]), [ENTITY] * 3)
    enqueue(conn)
    claimed = claim_one(conn)
    with no_wait.transaction():
        no_wait.execute("select from mdm.ddm_entity where id = %s for update", (entities[0],))
        assert chunk(other, claimed)["is_last"]
        no_wait.execute(RENAME, {"id": entities[1]})


@pytest.mark.parametrize("all_tenants", ["neither", "first", "second"])
def test_reindex_waits_for_a_chunk_that_replaces_a_vector_which_looks_correct(conn, other, all_tenants):
    tenant = make_tenant(conn)
    thing = make_type(conn, searchable=["name"], other=["note"])
    [entity] = add_entities(conn, tenant, thing, [ENTITY])
    set_searchable(conn, thing, "note")
    enqueue(conn, tenant_id=None if all_tenants == "first" else tenant)
    assert chunk(other, claim_one(conn))["is_last"]

    set_searchable(conn, thing, "note", searchable=False)
    enqueue(conn, tenant_id=None if all_tenants == "second" else tenant)
    second = claim_one(conn)
    assert not chunk(conn, second)["is_last"]
    other.commit()
    assert chunk(conn, second)["is_last"]
    assert words(conn, entity) == {"old"}


@pytest.fixture
def two_reindexes(conn):
    thing = make_type(conn, searchable=["name"])
    jobs = []
    for name in ("slow", "quick"):
        tenant = make_tenant(conn, name)
        add_entities(conn, tenant, thing, [ENTITY] * 9)
        enqueue(conn, tenant_id=tenant)
        jobs.append(claim_one(conn))
    make_stale(conn)
    for _ in range(4):  # the first chunks of an installation create the turns
        chunk(conn, jobs[0], 1)
    return jobs


def test_reindex_stops_behind_a_slow_chunk_and_holds_no_entity(conn, other, session, two_reindexes):
    slow, quick = two_reindexes
    worker = session()
    pid = worker.info.backend_pid

    chunk(other, slow, 1)
    running = background(lambda: [chunk(worker, quick, 1)["rows_changed"] for _ in range(4)])
    wait_until_blocked(conn, worker, running)
    writes = "select from pg_locks where relation = 'mdm.ddm_entity'::regclass and mode <> 'AccessShareLock'"
    assert not value(conn, f"select exists ({writes} and pid = %s)", pid)
    other.commit()
    assert result(running) == [1, 1, 1, 1]


@pytest.mark.slow
def test_reindex_waits_only_once_for_a_stalled_one(conn, other, session, two_reindexes):
    stalled, quick = two_reindexes
    chunk(other, stalled, 1)
    assert [chunk(conn, quick, 1)["rows_changed"] for _ in range(4)] == [1, 1, 1, 1]

    worker = session()
    pid = worker.info.backend_pid
    running = background(lambda: [chunk(worker, quick, 1)["rows_changed"] for _ in range(4)])
    while not running.done():
        assert not is_blocked(conn, pid)
    assert result(running) == [1, 1, 1, 1]


def test_stalled_reindex_does_not_fail_another_with_a_short_statement_timeout(other, session, two_reindexes):
    stalled, quick = two_reindexes
    chunk(other, stalled, 1)
    worker = session()
    worker.execute("set statement_timeout = '2s'")
    worker.execute("set lock_timeout = '7s'")
    with worker.transaction():
        assert [chunk(worker, quick, 1)["rows_changed"] for _ in range(4)] == [1, 1, 1, 1]
        assert value(worker, "show lock_timeout") == "7s"
