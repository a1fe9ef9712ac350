"""What an import changes, what it reports, and which references it stores."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from factories.entities import make_type
from factories.jobs import call, make_tenant, refused, rows, value
from factories.uploads import (
    add_attribute,
    chunk,
    claimed_import,
    counts,
    entities,
    imported,
    outcomes,
    run_chunks,
    staged,
    submit,
    the_import,
    upload,
)
from runnerkit import eventually


@pytest.fixture
def unit(conn):
    type_id = make_type(conn, "unit", searchable=["name"], other=["note"])
    add_attribute(conn, type_id, "staff", "number")
    add_attribute(conn, type_id, "parent", reference_type_id=type_id)
    return type_id


def run_import(conn, tenant, type_id, given, **options):
    import_id = submit(conn, tenant, type_id, given, **options)
    run_chunks(conn, claimed_import(conn), 2)
    return import_id


def test_report_counts_changes_and_unchanged_entities_are_not_rewritten(conn, tenant, unit):
    run_import(conn, tenant, unit, {"a": {"name": "A", "staff": 5}, "b": {"staff": 1}, "c": {"name": "x" * 200}})
    version = "select ctid::text, updated_at from mdm.ddm_entity where entity_key = 'b'"
    before = rows(conn, version)
    given = {"a": {"name": "AA"}, "B": {"staff": "1"}, "c": {}, "d": {}, "": {}}
    import_id = run_import(conn, tenant, unit, given, merge=False)
    assert rows(conn, version) == before
    assert counts(conn, import_id) == (1, 2, 1, 1)
    report = the_import(conn, import_id)["report"]
    assert (report["imported"], report["erased"], report["erased_attributes"]) == (4, 2, ["name", "staff"])
    assert report["changes"] == [
        {"row": 1, "key": "a", "attribute": "name", "old": "A", "new": "AA"},
        {"row": 1, "key": "a", "attribute": "staff", "old": 5, "new": None},
        {"row": 3, "key": "c", "attribute": "name", "old": "x" * 100 + "...", "new": None},
    ]


@pytest.mark.parametrize("merge", [False, True])
def test_null_attribute_equals_an_absent_one_but_a_null_inside_a_value_counts(conn, tenant, unit, merge):
    add_attribute(conn, unit, "extra", "json")
    stored = {
        "gets a blank": {"name": "A"},
        "loses a null": {"name": "A", "note": None},
        "both": {"staff": None, "extra": '{"a": null}'},
        "filled": {"name": "A"},
        "erased": {"name": "A"},
        "nested": {"extra": '{"a": null}'},
    }
    given = {
        "gets a blank": {"name": "A", "note": ""},
        "loses a null": {"name": "A"},
        "both": {"note": None, "extra": '{"a": null}'},
        "filled": {"name": "A", "note": "new", "staff": ""},
        "erased": {"name": ""},
        "nested": {"extra": "{}"},
    }
    run_import(conn, tenant, unit, stored)
    versions = "select entity_key, ctid::text from mdm.ddm_entity"
    before = set(conn.execute(versions))
    import_id = staged(conn, tenant, unit, given, merge=merge)
    preview = value(conn, "select mdm.preview_import(%s)", import_id)
    call(conn, "submit_import", import_id=import_id)
    run_chunks(conn, claimed_import(conn), 2)

    assert {key for key, _ in set(conn.execute(versions)) - before} == {"filled", "erased", "nested"}
    assert entities(conn, tenant)["filled"] == {"name": "A", "note": "new", "staff": None}
    report = the_import(conn, import_id)["report"]
    assert (report["changed"], report["unchanged"], report["erased"]) == (3, 3, 1)
    assert [change["key"] for change in report["changes"]] == ["filled", "erased", "nested"]
    assert preview == report | {"first_rejects": []}


def test_blank_required_attribute_is_rejected_even_if_the_entity_lacks_it(conn, tenant, unit):
    run_import(conn, tenant, unit, {"a": {"name": "A"}})
    add_attribute(conn, unit, "city", required=True)
    import_id = run_import(conn, tenant, unit, {"a": {"name": "A", "city": ""}})
    assert outcomes(conn, import_id) == [("rejected", "city is required")]


@pytest.mark.slow
def test_preview_of_ordinary_rows_needs_no_temporary_files(conn, tenant):
    names = [f"attribute_{number}" for number in range(25)]
    type_id = make_type(conn, "article", searchable=[], other=names)
    import_id = staged(conn, tenant, type_id, {str(n): dict.fromkeys(names, f"value {n}") for n in range(3000)})
    with conn.transaction():
        conn.execute("set local work_mem = '4MB'; set local temp_file_limit = 0")
        assert value(conn, "select mdm.preview_import(%s)", import_id)["new"] == 3000


def test_report_keeps_ten_changes(conn, tenant, unit):
    for name in ("old", "new"):
        import_id = run_import(conn, tenant, unit, {str(number): {"name": name} for number in range(15)})
    assert [change["row"] for change in the_import(conn, import_id)["report"]["changes"]] == list(range(1, 11))


def test_merge_keeps_attributes_that_a_row_does_not_name(conn, tenant, unit):
    add_attribute(conn, unit, "city", required=True)
    run_import(conn, tenant, unit, {"a": {"city": "Rome", "name": "A", "staff": 5}, "b": {"city": "Oslo"}})
    given = {"a": {"name": "", "staff": 6}, "b": {"city": ""}, "c": {"staff": 1}}
    import_id = run_import(conn, tenant, unit, given, merge=True)
    assert entities(conn, tenant) == {"a": {"city": "Rome", "name": None, "staff": 6}, "b": {"city": "Oslo"}}
    assert outcomes(conn, import_id)[1:] == [("rejected", "city is required")] * 2
    assert the_import(conn, import_id)["report"]["erased"] == 1
    with refused("MJ005", match="status uploading"):
        call(conn, "configure_import", import_id=import_id, merge=False)


def test_merge_keeps_a_concurrent_edit_of_another_attribute(conn, connect, tenant, unit):
    run_import(conn, tenant, unit, {"a": {"name": "A", "note": "old"}})
    submit(conn, tenant, unit, {"a": {"name": "B"}}, merge=True)
    claimed, worker = claimed_import(conn), connect(role="mdm_worker")
    with ThreadPoolExecutor(1) as pool:
        with conn.transaction():
            conn.execute("""update mdm.ddm_entity set attributes = attributes || '{"note": "edited"}'""")
            running = pool.submit(run_chunks, worker, claimed)
            eventually(lambda: value(conn, "select pg_blocking_pids(%s)", worker.info.backend_pid))
        running.result()
    assert entities(conn, tenant) == {"a": {"name": "B", "note": "edited"}}


def test_exact_keys_keep_their_case(conn, tenant, unit):
    run_import(conn, tenant, unit, {"mW": {"name": "milli"}, "Mw": {}}, exact_keys=True)
    import_id = run_import(conn, tenant, unit, {" MW": {"parent": "mW "}, "x": {"parent": "mw"}}, exact_keys=True)
    assert entities(conn, tenant) == {"mW": {"name": "milli"}, "Mw": {}, "MW": {"parent": "mW"}}
    assert outcomes(conn, import_id)[1] == ("rejected", "parent: there is no entity mw")


def test_row_that_refers_to_a_rejected_row_is_rejected(conn, tenant, unit):
    given = [("team", {"parent": "sales"}), ("hq", {"staff": "many", "parent": "hq"}), ("sales", {"parent": "hq"})]
    assert [error for _, error in imported(conn, tenant, unit, given)] == [
        "parent: there is no entity sales",
        'staff must be a number, got "many"',
        "parent: there is no entity hq",
    ]


def test_references_in_lists_are_checked_and_matched(conn, tenant, unit):
    given = [("a", {"parent": ["b", "nope"]}), ("b", {"parent": ["C", "b"]}), ("c", {"parent": []})]
    assert imported(conn, tenant, unit, given)[0] == ("rejected", "parent: there is no entity nope")
    assert entities(conn, tenant) == {"b": {"parent": ["c", "b"]}, "c": {"parent": []}}


def test_reference_to_an_entity_that_is_deleted_during_the_import_is_rejected(conn, tenant, unit):
    import_id = submit(conn, tenant, unit, {"hq": {}, "sales": {"parent": "hq"}})
    claimed = claimed_import(conn)
    for _ in range(2):
        chunk(conn, claimed, 1)
    conn.execute("delete from mdm.ddm_entity")
    run_chunks(conn, claimed)
    assert outcomes(conn, import_id)[1] == ("rejected", "parent: there is no entity hq")


@pytest.mark.parametrize("seed", range(6))
def test_no_commit_leaves_a_dangling_reference_and_the_preview_is_exact(conn, connect, tenant, unit, seed):
    chance = random.Random(seed)
    keys = [f"k{number}" for number in range(30)]
    parents = {key: chance.sample([*keys, "missing"], chance.choice([0, 1, 1, 2])) for key in keys}
    valid = set(chance.sample(keys, 27))
    import_id = upload(
        conn, tenant, unit, [(key, {"parent": parents[key], "staff": 1 if key in valid else "x"}) for key in keys]
    )
    for _ in keys:
        valid = {key for key in valid if valid.issuperset(parents[key])}
    conn.execute("update mdm.aa_import set status = 'uploading'")
    preview = value(connect(role="mdm_platform"), "select mdm.preview_import(%s)", import_id)
    predicted = call(conn, "check_import", import_id=import_id)
    call(conn, "submit_import", import_id=import_id)

    claimed, is_last = claimed_import(conn), False
    while not is_last:
        is_last = chunk(conn, claimed, chance.randint(1, 6))[2]
        stored = entities(conn, tenant)
        assert all(parent in stored for one in stored.values() for parent in one["parent"])
    assert set(stored) == valid
    assert call(conn, "import_rejects", import_id=import_id) == predicted
    assert preview.pop("first_rejects") == [{"row": one["row_no"], "error": one["error"]} for one in predicted[:10]]
    done = the_import(conn, import_id)
    assert (done["report"], done["rows_imported"], done["rows_rejected"]) == (preview, len(valid), 30 - len(valid))
    assert value(conn, "select count(*) from mdm.aa_import_link") == 0


def test_reviewing_needs_access_to_staged_rows_and_respects_tenant_bindings(conn, connect, tenant, unit):
    own = submit(conn, tenant, unit, {})
    foreign = value(conn, "select mdm.create_import(%s, %s, '')", make_tenant(conn, "other"), unit)
    producer, platform = connect(role="mdm_producer"), connect(role="mdm_platform")
    reviewing = {"list_imports": {}, "import_targets": {}}
    for function in ("preview_import", "export_import_rejects", "import_rejected_rows"):
        reviewing[function] = {"import_id": own}
    for function, arguments in reviewing.items():
        with refused("MJ007", match="aa_import_row"):
            call(producer, function, **arguments)
    conn.execute(
        """with p as (insert into mdm.aa_principal (id, name, kind, role_name)
                      values (gen_random_uuid(), 'bound', 'service', 'test_mdm_platform') returning id)
           insert into mdm.aa_principal_tenant select p.id, %s from p""",
        (tenant,),
    )
    [listed] = call(platform, "list_imports")
    assert listed["import_id"] == own
    assert call(platform, "import_targets") == [{"tenants": [listed["tenant"]], "entity_types": ["unit"]}]
    conn.execute("insert into mdm.aa_import_row (import_id, row_no) values (%s, 1)", (foreign,))
    assert len(call(conn, "import_rejected_rows", import_id=foreign)) == 1
    assert call(platform, "import_rejected_rows", import_id=foreign) == []
    assert call(platform, "export_import_rejects", import_id=foreign) == []
    for function in ("preview_import", "configure_import"):
        with refused("MJ005"):
            call(platform, function, import_id=foreign)


@pytest.mark.parametrize("merge", [False, True])
def test_update_that_a_trigger_skips_is_rejected_within_its_chunk(conn, tenant, merge):
    type_id = make_type(conn, "part", other=["name"])
    add_attribute(conn, type_id, "parent", reference_type_id=type_id)
    submit(conn, tenant, type_id, {key: {"name": "old"} for key in ("archived", "live", "renamed")})
    run_chunks(conn, claimed_import(conn))
    with conn.transaction(force_rollback=True):
        conn.execute("""
            create function pg_temp.guard() returns trigger language plpgsql as $$
            begin
              new.entity_key := replace(new.entity_key, 'renamed', 'RENAMED');
              return case when old.entity_key <> 'archived' then new end;
            end $$;
            create trigger guard before update on mdm.ddm_entity for each row execute function pg_temp.guard()""")
        given = {"archived": {"name": ""}, "live": {"name": "a"}, "renamed": {"name": "b"}}
        import_id = submit(conn, tenant, type_id, given | {"child": {"parent": "archived"}}, merge=merge)
        run_chunks(conn, claimed_import(conn))
        assert counts(conn, import_id) == (1, 2, 0, 1)
        report = the_import(conn, import_id)["report"]
        assert [change["key"] for change in report["changes"]] == ["live", "renamed"]
        assert report["erased"] == 0
        assert entities(conn, tenant)["archived"] == {"name": "old"}
        [rejected] = call(conn, "import_rejected_rows", import_id=import_id)
        assert rejected["error"] == "a trigger on mdm.ddm_entity skipped the entity"
        assert rejected["attributes"] == given["archived"]
