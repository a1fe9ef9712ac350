"""An import merges unless it is told to replace, and its rejects do what it did."""

import csv
import io

import pytest

import incli
from factories.cities import corrected_rejects, imported, nothing_is_stored, register_cities, stage
from factories.jobs import call, value
from factories.uploads import claimed_import, entities, run_chunks, staged, upload
from jobrunner.kinds.bulk_import import ImportFileError, db

KEPT = {"code": "a", "name": "A", "area_km2": 2, "capital": True}
REPLACED = {"code": "a", "name": "A", "area_km2": 2}
UNEVEN = b'{"code": "b", "name": "B", "capital": false}\n{"code": "a", "name": "A", "area_km2": 2}\n'


@pytest.fixture
def tenant(conn):
    tenant = register_cities(conn)
    imported(conn, b"code,name,area_km2,capital\na,A,1,yes\n")
    return tenant


def filled(conn, tenant):
    return {name: one for name, one in entities(conn, tenant)["a"].items() if one is not None}


@pytest.mark.parametrize(("flags", "expected"), [([], KEPT), (["--merge"], KEPT), (["--replace"], REPLACED)])
def test_command_keeps_other_attributes_unless_it_replaces(conn, tenant, dsn, tmp_path, flags, expected):
    file = tmp_path / "in.csv"
    file.write_text("code,name,area_km2\na,A,2\n")
    code, _, err = incli.run(dsn, "import", str(file), "--tenant", "Acme", "--type", "city", "--key", "code", *flags)
    run_chunks(conn, claimed_import(conn))
    assert code == 0
    assert ("--replace erases the stored values of 'capital', 'founded'" in err) == (expected == REPLACED)
    assert filled(conn, tenant) == expected


def test_file_needs_a_required_attribute_only_for_new_entities(conn, tenant):
    assert imported(conn, b"code,area_km2\na,2\nb,3\n") == [None, "name is required"]
    assert filled(conn, tenant) == KEPT


@pytest.mark.parametrize("how", ["inserted", "configured"])
def test_rows_staged_in_sql_merge(conn, tenant, how):
    city = value(conn, "select id from mdm.ddm_entity_type")
    if how == "inserted":
        upload(conn, tenant, city, [("a", {"area_km2": 2})])
    else:
        call(conn, "submit_import", import_id=staged(conn, tenant, city, {"a": {"area_km2": 2}}, exact_keys=True))
    run_chunks(conn, claimed_import(conn))
    assert filled(conn, tenant) == KEPT


def test_dry_run_of_rows_without_options_merges_repeated_keys_too(conn, tenant):
    import_id = value(conn, "select mdm.create_import(%s, id, 'api') from mdm.ddm_entity_type", tenant)
    conn.execute(
        """insert into mdm.aa_import_row (import_id, row_no, entity_key, attributes)
           select %s, n, 'a', jsonb_build_object('area_km2', n) from generate_series(1, 2) n""",
        (import_id,),
    )
    report = db.preview_import(conn, import_id)
    assert (report["changed"], report["rejected"], report["erased"]) == (1, 1, 0)
    assert db.list_imports(conn, import_id=import_id)[0].is_merge


def test_records_with_different_fields_stop_without_a_mode(conn):
    register_cities(conn)
    with pytest.raises(ImportFileError, match=r"line 2 lacks the field 'capital'.* --merge .* --replace"):
        stage(conn, UNEVEN)
    assert nothing_is_stored(conn)


@pytest.mark.parametrize(("merge", "expected"), [(True, KEPT), (False, REPLACED)])
def test_records_with_different_fields_follow_the_mode(conn, tenant, merge, expected):
    assert imported(conn, UNEVEN, merge=merge) == [None, None]
    assert filled(conn, tenant) == expected


def test_records_may_differ_in_order_spelling_ignored_fields_and_a_missing_key(conn, tenant):
    records = b'{"code": "a", "area_km2": 2, "remark": "x"}\n{"Area km2": null, "code": "b"}\n{"area_km2": 3}\n'
    assert imported(conn, records, ignore=["remark"]) == [
        None,
        "name is required",
        "entity_key is missing; name is required",
    ]
    assert filled(conn, tenant) == KEPT


@pytest.mark.parametrize(
    ("source", "given", "expected"),
    [(None, None, KEPT), (False, None, REPLACED), (False, False, REPLACED), (False, True, KEPT), (True, False, KEPT)],
)
def test_rejects_replace_only_if_their_source_did(conn, tenant, tmp_path, source, given, expected):
    imported(conn, b"code,name,area_km2\na,A,many\n", merge=source)
    assert imported(conn, corrected_rejects(conn, tmp_path, b"many", b"2"), merge=given) == [None]
    assert filled(conn, tenant) == expected


def test_command_says_that_it_merges_the_rejects_of_a_merge_despite_replace(conn, tenant, dsn, tmp_path):
    imported(conn, b"code,name,area_km2\na,A,many\n")
    file = tmp_path / "in.csv"
    file.write_bytes(corrected_rejects(conn, tmp_path, b"many", b"2"))
    _, _, err = incli.run(dsn, "import", str(file), "--tenant", "Acme", "--type", "city", "--key", "code", "--replace")
    assert "warning: --replace has no effect" in err


@pytest.mark.parametrize(("given", "expected"), [(None, KEPT), (False, REPLACED)])
def test_rejects_without_their_options_merge_by_default(conn, tenant, tmp_path, given, expected):
    imported(conn, b"code,name,area_km2\na,A,many\n", merge=False)
    rejects = corrected_rejects(conn, tmp_path, b"many", b"2").decode("utf-8-sig")
    out = io.StringIO()
    csv.writer(out).writerows(row[:2] + row[3:] for row in csv.reader(io.StringIO(rejects)))
    assert imported(conn, out.getvalue().encode(), merge=given) == [None]
    assert filled(conn, tenant) == expected
