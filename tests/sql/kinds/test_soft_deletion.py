"""Imports, search vectors and indexes ignore the rows in which a platform has set deleted_at."""

import pytest

from factories import entities
from factories.entities import add_entities, make_stale, make_type, words
from factories.jobs import call, claim_one, fail, refused, rows, value
from factories.shapes import LIVE_KEYS, SOFT_ENTITIES, SOFT_TYPES, delete_attribute, delete_entities, delete_type, names
from factories.uploads import add_attribute, chunk, claimed_import, imported, run_chunks, staged, upload

IMPORTED = ("imported", None)
OLD, NEW = {"name": "old"}, {"name": "new"}


@pytest.fixture
def platform(conn, tenant):
    """A transaction in which the tables have deleted_at. The unique index of entities covers all rows."""
    with conn.transaction(force_rollback=True):
        conn.execute(f"{SOFT_TYPES}; {SOFT_ENTITIES}")
        yield conn


@pytest.fixture
def thing(platform):
    return make_type(platform, other=["name"])


def test_deleted_key_becomes_a_new_entity_under_an_index_on_live_keys(platform, tenant, thing):
    platform.execute(LIVE_KEYS)
    imported(platform, tenant, thing, [("a", OLD), ("b", OLD), ("c", OLD)])
    delete_entities(platform, "a", "b")
    assert imported(platform, tenant, thing, [("a", NEW), ("b", OLD), ("c", NEW)]) == [IMPORTED] * 3
    assert imported(platform, tenant, thing, [("a", {"name": "newer"})]) == [IMPORTED]
    assert names(platform) == [
        *(("a", "old", False), ("a", "newer", True)),
        *(("b", "old", False), ("b", "old", True)),
        ("c", "new", True),
    ]


def test_deleted_key_is_rejected_under_an_index_on_all_keys(platform, tenant, thing):
    add_attribute(platform, thing, "parent", reference_type_id=thing)
    imported(platform, tenant, thing, [("a", OLD)])
    delete_entities(platform, "a")
    assert imported(platform, tenant, thing, [("child", {"parent": "a"}), ("a", OLD), ("b", NEW)]) == [
        ("rejected", "parent: there is no entity a"),
        ("rejected", "a deleted entity has this key: restore it, or use another key"),
        IMPORTED,
    ]
    assert names(platform) == [("a", "old", False), ("b", "new", True)]
    platform.execute("update mdm.ddm_entity set deleted_at = null")
    assert imported(platform, tenant, thing, [("a", NEW)]) == [IMPORTED]


@pytest.mark.parametrize("live_entities", [0, 600], ids=["reads the type", "looks up its keys"])
def test_no_spelling_leads_to_a_deleted_entity(platform, tenant, thing, live_entities):
    platform.execute(LIVE_KEYS)
    add_attribute(platform, thing, "parent", reference_type_id=thing)
    deleted = ["BER", "007", "31.12.2020", "North", "South", "gone"]
    imported(platform, tenant, thing, [(key, OLD) for key in deleted])
    delete_entities(platform, *deleted)
    add_entities(platform, tenant, thing, [{}] * live_entities)
    given = [
        ("ber", NEW),
        ("7", NEW),
        ("31.12.2020", NEW | {"import_key_spellings": ["31.12.2020", "2020-12-31"]}),
        ("child", {"parent": "GONE"}),
        *((key, {"import_subheading": 4}) for key in ("North", "South")),
    ]
    errors = [error and error.partition(",")[0] for _, error in imported(platform, tenant, thing, given)]
    assert errors == [None, None, None, "parent: there is no entity GONE", *["entity_key looks like a subheading"] * 2]
    assert [key for key, name, _ in names(platform) if name == "new"] == ["31.12.2020", "7", "ber"]


def test_deleted_attribute_is_neither_required_nor_accepted(platform, tenant, thing):
    add_attribute(platform, thing, "size", "number", required=True)
    add_attribute(platform, thing, "parent", reference_type_id=thing)
    delete_attribute(platform, "size")
    delete_attribute(platform, "parent")
    add_attribute(platform, thing, "size")
    assert imported(platform, tenant, thing, [("a", NEW), ("b", {"size": "big"}), ("c", {"parent": "a"})]) == [
        *(IMPORTED, IMPORTED),
        ("rejected", "parent is not an attribute of the type"),
    ]
    assert [row["attribute_key"] for row in call(platform, "import_attributes", type_key="thing")] == ["name", "size"]
    assert value(platform, "select mdm.import_data_types(%s)", thing) == {"name": "text", "size": "text"}
    assert value(platform, "select mdm.import_references(%s)", thing) == {}


def test_import_stops_when_its_type_is_deleted_and_goes_on_when_it_is_restored(platform, tenant, thing):
    dry_run = staged(platform, tenant, thing, {"a": NEW})
    upload(platform, tenant, thing, [("a", NEW), ("b", NEW)])
    claimed = claimed_import(platform)
    for stored in 0, 0, 1:
        with platform.transaction(force_rollback=True):
            delete_type(platform, thing)
            assert value(platform, "select entity_types from mdm.import_targets()") == []
            with refused("MJ005", match="has been deleted"), platform.transaction():
                call(platform, "check_import", import_id=dry_run)
            with refused("MJ005", match="has been deleted"), platform.transaction():
                chunk(platform, claimed, 1)
            assert len(names(platform)) == stored
        chunk(platform, claimed, 1)
    run_chunks(platform, claimed)
    assert len(names(platform)) == 2


def test_reindex_visits_deleted_entities_and_follows_a_deleted_attribute(platform, tenant):
    thing = make_type(platform, searchable=["name", "note"])
    [first] = add_entities(platform, tenant, thing, [{"name": "a", "note": "b"}])
    platform.execute("update mdm.ddm_entity set deleted_at = now(); delete from mdm.aa_job")
    make_stale(platform)
    delete_attribute(platform, "note")
    entities.chunk(platform, claim_one(platform, "reindex"))
    assert words(platform, first) == {"a"}
    [second] = set(add_entities(platform, tenant, thing, [{"name": "c", "note": "d"}])) - {first}
    assert words(platform, second) == {"c"}


def test_deleting_and_restoring_enqueue_the_index_jobs_and_other_edits_do_not(platform):
    thing = make_type(platform, searchable=["name"], other=["plain"])
    platform.execute("update mdm.ddm_entity_type set is_external_source_target = true")
    wanted = """select a.definition is not null, g.definition is not null
                from mdm._attribute_index(%(id)s, 'name') a, mdm._gin_index('thing', %(id)s) g"""
    enqueued = """with jobs as (delete from mdm.aa_job returning job_kind)
                  select array(select job_kind from jobs where job_kind <> 'reindex' order by 1)"""
    value(platform, enqueued)
    for change, kinds, indexes in [
        ("ddm_entity_type set deleted_at = now()", ["gin_backfill", "index_sync"], (False, False)),
        ("ddm_entity_type set deleted_at = null", ["gin_backfill", "index_sync"], (True, True)),
        ("ddm_entity_type_attribute set deleted_at = now()", ["index_sync"], (False, True)),
        ("ddm_entity_type_attribute set deleted_at = null", ["index_sync"], (True, True)),
        ("ddm_entity_type set name = 'x', gin_index_status = 'active'", [], (True, True)),
        ("ddm_entity_type_attribute set name = 'x', index_status = 'active'", [], (True, True)),
    ]:
        platform.execute(f"update mdm.{change}")
        assert value(platform, enqueued) == kinds, change
        assert platform.execute(wanted, {"id": thing}).fetchone() == indexes, change


def test_triggers_work_behind_views_that_hide_a_placeholder(platform):
    for table in "ddm_entity_type", "ddm_entity_type_attribute":
        platform.execute(f"""
            alter table mdm.{table} alter deleted_at set default 'infinity';
            alter table mdm.{table} rename to own_{table}""")
        columns = value(
            platform,
            """select string_agg(attname, ', ') from pg_attribute
               where attrelid = %s::regclass and attnum > 0 and not attisdropped and attname <> 'deleted_at'""",
            f"mdm.own_{table}",
        )
        platform.execute(f"""
            create view mdm.{table} as select {columns} from mdm.own_{table} where deleted_at = 'infinity';
            grant select on mdm.{table} to mdm_owner""")
    make_type(platform, other=["name"])
    enqueued = "with jobs as (delete from mdm.aa_job returning job_kind) select array(table jobs order by 1)"
    for change, kinds in [
        ("ddm_entity_type set is_external_source_target = true", ["gin_backfill"]),
        ("ddm_entity_type_attribute set searchable = true", ["index_sync", "reindex"]),
        ("own_ddm_entity_type_attribute set deleted_at = now()", ["index_sync", "reindex"]),
        ("own_ddm_entity_type set deleted_at = now()", ["gin_backfill"]),
    ]:
        platform.execute(f"update mdm.{change}")
        assert value(platform, enqueued) == kinds, change


def test_deleted_attribute_does_not_share_the_status_of_its_successor(platform):
    thing = make_type(platform, searchable=["name"])
    platform.execute("update mdm.ddm_entity_type_attribute set index_status = 'active', deleted_at = now()")
    add_attribute(platform, thing, "name")
    platform.execute("delete from mdm.aa_job")
    platform.execute("update mdm.ddm_entity_type_attribute set sortable = true where deleted_at is null")
    claimed = claim_one(platform, "index_sync")
    statuses = "select array_agg(index_status::text order by deleted_at) from mdm.ddm_entity_type_attribute"
    call(platform, "sync_index", job_id=claimed["id"], lease_no=claimed["lease_no"])
    assert value(platform, statuses) == ["none", "building"]
    fail(platform, claimed, retryable=False)
    call(platform, "settle_index_status")
    assert value(platform, statuses) == ["none", "failed"]


def test_rule_is_inlined_to_a_condition_or_to_nothing(conn):
    """Imports switch nested loops off, and need the partial index."""
    query = """explain (costs off) select e.id from mdm.ddm_entity e {}
               where e.tenant_id = md5('')::uuid and e.entity_type_id = md5('')::uuid order by e.entity_key"""

    def plan(rest):
        return rows(conn, query.format(rest))

    with conn.transaction(force_rollback=True):
        conn.execute("set local enable_sort = off")
        assert plan("join mdm._is_live(e) live on live") == plan("")
        conn.execute(f"{SOFT_ENTITIES}; {LIVE_KEYS}")
        assert plan("join mdm._is_live(e) live on live") == plan("join (select) o on e.deleted_at is null")
        assert "using live_keys" in str(plan("join mdm._is_live(e) live on live"))


def test_open_session_notices_that_the_column_comes_and_goes(conn, tenant):
    thing = make_type(conn, searchable=["name"])

    def take_jobs():
        """Count and delete them, because a transaction gets only one for each attribute."""
        return conn.execute("delete from mdm.aa_job where job_kind = 'index_sync'").rowcount

    conn.execute("update mdm.ddm_entity_type_attribute set name = 'x'; update mdm.ddm_entity_type set name = 'x'")
    assert take_jobs() == 1
    with conn.transaction(force_rollback=True):
        conn.execute(SOFT_TYPES)
        delete_type(conn, thing)
        assert take_jobs() == 1
        delete_attribute(conn, "name")
        assert take_jobs() == 1
        conn.execute("alter table mdm.ddm_entity_type_attribute drop deleted_at")
        conn.execute("update mdm.ddm_entity_type_attribute set sortable = true")
        assert take_jobs() == 1
