"""A change of the searchable attributes enqueues the reindex that it needs."""

import pytest

from factories.entities import add_entities, chunk, make_type, run_reindexes, set_searchable, stale, words
from factories.jobs import (
    actions,
    call,
    claim,
    claim_one,
    enqueue,
    finish,
    make_tenant,
    refused,
    rows,
    value,
    violations,
)
from installed import bind_to_tenant

ATTRIBUTES = "mdm.ddm_entity_type_attribute"
ADD = f"insert into {ATTRIBUTES} (entity_type_id, attribute_key, searchable) values (%s, 'extra', true)"
ENTITY = {"name": "anna", "note": "secret", "extra": "more"}


@pytest.fixture
def thing(conn):
    return make_type(conn, searchable=["name"], other=["note"])


@pytest.fixture
def entity(conn, tenant, thing):
    return add_entities(conn, tenant, thing, [ENTITY])[0]


def reindexes(conn):
    return [row["id"] for row in rows(conn, "select id from mdm.aa_job where job_kind = 'reindex' order by id")]


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (f"update {ATTRIBUTES} set searchable = true", {"anna", "secret"}),
        (f"update {ATTRIBUTES} set searchable = false", set()),
        (f"update {ATTRIBUTES} set searchable = not searchable", {"secret"}),
        (f"update {ATTRIBUTES} set attribute_key = 'extra' where searchable", {"more"}),
        (f"delete from {ATTRIBUTES}", set()),
        (ADD % "(select id from mdm.ddm_entity_type)", {"anna", "more"}),
    ],
)
def test_search_follows_the_change_with_one_job(conn, entity, change, expected):
    conn.execute(change)
    [job_id] = reindexes(conn)
    assert actions(conn, job_id) == ["job_enqueued"]
    run_reindexes(conn)
    assert words(conn, entity) == expected


@pytest.mark.parametrize(
    "change",
    [
        f"update {ATTRIBUTES} set searchable = searchable, sortable = true, full_text_only = true",
        f"update {ATTRIBUTES} set attribute_key = 'extra' where not searchable",
        f"delete from {ATTRIBUTES} where not searchable",
        f"insert into {ATTRIBUTES} (entity_type_id, attribute_key) select id, 'extra' from mdm.ddm_entity_type",
    ],
)
def test_change_that_keeps_the_words_enqueues_no_reindex(conn, entity, change):
    conn.execute(change)
    make_type(conn, "new", searchable=["name"])
    assert reindexes(conn) == []


def test_attribute_that_moves_reindexes_both_types(conn, tenant, entity):
    other = make_type(conn, "other")
    [second] = add_entities(conn, tenant, other, [ENTITY])
    conn.execute(f"update {ATTRIBUTES} set entity_type_id = %s", [other])
    run_reindexes(conn)
    assert words(conn, entity) == set()
    assert words(conn, second) == {"anna"}


def test_hundred_changes_in_one_transaction_make_one_job(conn, thing, entity):
    with conn.transaction():
        for number in range(100):
            with conn.transaction():
                set_searchable(conn, thing, "note", number % 2 == 0)
    assert len(reindexes(conn)) == 1


def test_change_gets_a_job_after_a_savepoint_has_undone_one_or_the_transaction_has_run_one(conn, thing, entity):
    with conn.transaction():
        with conn.transaction(force_rollback=True):
            set_searchable(conn, thing, "note")
        for key, expected in ("note", {"anna", "secret"}), ("name", {"secret"}):
            set_searchable(conn, thing, key, key == "note")
            run_reindexes(conn)
            assert words(conn, entity) == expected


def test_changes_in_many_transactions_cost_one_pass(conn, thing, entity):
    for number in range(5):
        set_searchable(conn, thing, "note", number % 2 == 0)
    assert run_reindexes(conn) == [0, 0, 0, 0, 1]
    assert stale(conn) == 0


def test_request_for_all_tenants_makes_the_only_pass(conn, thing, entity):
    with conn.transaction():
        set_searchable(conn, thing, "note")
        conn.execute("select mdm.request_reindex(null, 'thing')")
    assert run_reindexes(conn) == [0, 1]
    assert stale(conn) == 0


def test_job_that_is_not_due_does_not_stand_in(conn, thing, entity):
    set_searchable(conn, thing, "name", False)
    later = value(conn, "select mdm.request_reindex(null, 'thing')")
    conn.execute("update mdm.aa_job set available_at = now() + interval '6 h' where id = %s", [later])
    assert run_reindexes(conn) == [1]
    assert words(conn, entity) == set()


def test_new_type_does_not_read_the_other_types_entities(conn, tenant, thing):
    read = "select seq_tup_read + idx_tup_fetch from pg_stat_xact_user_tables where relname = 'ddm_entity'"
    add_entities(conn, tenant, thing, [ENTITY] * 300)
    with conn.transaction(force_rollback=True):
        conn.execute("drop index mdm.ix_ddm_entity_entity_type; analyze mdm.ddm_entity")
        before = value(conn, read)
        make_type(conn, "new", searchable=["name"])
        assert value(conn, read) - before < 100
        assert reindexes(conn) == []


def test_request_for_one_tenant_does_not_stand_in_for_the_others(conn, tenant, thing, entity):
    add_entities(conn, make_tenant(conn), thing, [ENTITY])
    set_searchable(conn, thing, "note")
    call(conn, "request_reindex", tenant_id=tenant, entity_type="thing")
    assert run_reindexes(conn) == [2, 1]


def test_change_during_a_pass_reaches_the_rows_behind_it_even_if_it_is_undone(conn, tenant, thing):
    first, _ = add_entities(conn, tenant, thing, [ENTITY] * 2)
    set_searchable(conn, thing, "name", False)
    running = claim_one(conn)
    chunk(conn, running, 1)
    assert rows(conn, "select type_key, percent from mdm.v_reindex_progress") == [{"type_key": "thing", "percent": 50}]
    set_searchable(conn, thing, "note")
    conn.execute("update mdm.ddm_entity set attributes = attributes")
    set_searchable(conn, thing, "note", False)
    assert claim(conn) == []
    assert chunk(conn, running)["is_last"]
    finish(conn, running)
    assert words(conn, first) == {"secret"}
    run_reindexes(conn)
    assert stale(conn) == 0


def test_job_survives_a_renamed_or_deleted_type(conn, thing, entity):
    set_searchable(conn, thing, "note")
    conn.execute("update mdm.ddm_entity_type set type_key = 'renamed'")
    assert run_reindexes(conn) == [1]
    conn.execute(f"delete from mdm.ddm_entity; delete from {ATTRIBUTES}; delete from mdm.ddm_entity_type")
    assert run_reindexes(conn) == [0]


def test_job_with_a_type_id_can_be_the_callback_of_a_batch(conn, thing, entity):
    set_searchable(conn, thing, "note")
    counts = '{"batch": {"done": 1, "dlq": 0, "failed": 0, "deleted": 0}}'
    conn.execute("update mdm.aa_job set payload = payload || %s::jsonb where job_kind = 'reindex'", [counts])
    assert run_reindexes(conn) == [1]


@pytest.mark.parametrize("type_id", ["thing", 7, None])
def test_type_id_that_is_no_uuid_is_refused(conn, type_id):
    enqueue(conn, payload={"entity_type_id": type_id})
    with refused("MJ005", match="entity_type_id must be a UUID"):
        chunk(conn, claim_one(conn))


@pytest.mark.parametrize(("kind", "count"), [("reindex", 0), ("index_sync", 1)])
def test_only_a_disabled_reindex_keeps_the_job_away(conn, thing, entity, kind, count):
    conn.execute("""select mdm.set_job_kind(%s, '{"enabled": false}')""", [kind])
    set_searchable(conn, thing, "note")
    assert len(reindexes(conn)) == count


def test_change_restores_the_lost_kinds(conn, thing, entity):
    conn.execute("truncate mdm.aa_job_kind cascade")
    set_searchable(conn, thing, "note")
    assert run_reindexes(conn) == [1]


def test_bound_editor_reindexes_a_shared_type_for_all_tenants_and_sees_no_such_job(conn, tenant, thing, entity):
    [foreign] = add_entities(conn, make_tenant(conn), thing, [ENTITY])
    with conn.transaction(force_rollback=True):
        bind_to_tenant(conn, "test_mdm_producer", tenant)
        conn.execute(f"grant select, update on {ATTRIBUTES} to test_mdm_producer")
        conn.execute("set local session authorization test_mdm_producer")
        conn.execute(f"update {ATTRIBUTES} set searchable = not searchable")
        conn.execute("reset session authorization")
        [job_id] = reindexes(conn)
        conn.execute("set local session authorization test_mdm_producer")
        assert value(conn, "select count(*) from mdm.get_job(%s) j where j is not null", job_id) == 0
        conn.execute("reset session authorization")
        run_reindexes(conn)
        assert words(conn, entity) == {"secret"}
        assert words(conn, foreign) == {"secret"}
        assert violations(conn) == {}
