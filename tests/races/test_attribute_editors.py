"""Editors of searchable attributes beside each other, beside a reindex, and beside a type's first entities."""

import pytest

from factories.entities import add_entities, chunk, make_type, run_reindexes, set_searchable, stale
from factories.jobs import claim_one, finish

ENTITY = {"a": "one", "b": "two", "c": "three", "d": "four"}
ADD = "insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, searchable) values (%s, 'a', true)"


@pytest.mark.parametrize("type_count", [1, 2])
def test_two_editors_neither_wait_nor_deadlock(conn, session, tenant, type_count):
    types = [make_type(conn, f"type{number}", other=list(ENTITY)) for number in range(type_count)]
    for type_id in types:
        add_entities(conn, tenant, type_id, [ENTITY])
    conn.execute("select mdm.request_reindex(null, 'type0')")
    first, second = (session(may_wait=False, autocommit=False) for _ in range(2))
    set_searchable(first, types[0], "a")
    set_searchable(second, types[-1], "b")
    set_searchable(first, types[-1], "c")
    set_searchable(second, types[0], "d")
    for editor in second, first:
        editor.commit()
        assert stale(conn) == type_count
        run_reindexes(conn)
        assert stale(conn) == 0


def test_editor_and_a_chunk_do_not_wait_for_each_other(conn, session, tenant):
    thing = make_type(conn, other=list(ENTITY))
    add_entities(conn, tenant, thing, [ENTITY] * 2)
    set_searchable(conn, thing, "a")
    worker, editor = (session(may_wait=False, autocommit=False) for _ in range(2))
    running = claim_one(conn)
    chunk(worker, running, 1)
    set_searchable(editor, thing, "b")
    assert chunk(worker, running)["is_last"]
    finish(worker, running)
    worker.commit()
    editor.commit()
    run_reindexes(conn)
    assert stale(conn) == 0


def test_first_entity_that_is_written_during_an_edit_is_reindexed(conn, other, tenant):
    thing = make_type(conn, searchable=["a"])
    set_searchable(other, thing, "a", False)
    add_entities(conn, tenant, thing, [ENTITY])
    other.commit()
    assert run_reindexes(conn) == [1]
    assert stale(conn) == 0


def test_new_attribute_reaches_first_entities_that_are_not_committed(conn, other, tenant):
    thing = make_type(conn)
    add_entities(other, tenant, thing, [ENTITY])
    conn.execute(ADD, [thing])
    other.commit()
    assert run_reindexes(conn) == [1]
    assert stale(conn) == 0


def test_new_attribute_reaches_first_entities_that_its_snapshot_lacks(conn, other, tenant):
    thing = make_type(conn)
    other.execute("set transaction isolation level repeatable read; select")
    add_entities(conn, tenant, thing, [ENTITY])
    other.execute(ADD, [thing])
    other.commit()
    assert run_reindexes(conn) == [1]
