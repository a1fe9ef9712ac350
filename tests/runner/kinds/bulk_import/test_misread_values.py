"""What a spreadsheet makes of a stored value does not replace it."""

import io
import json
import shlex
from decimal import Decimal

import pytest

import incli
from factories import uploads
from factories.cities import corrected_rejects, imported, stored, workbook
from factories.entities import make_type
from factories.jobs import claim_one, make_tenant, value
from handlers.context import run
from jobrunner.kinds.bulk_import import ReadOptions, db, preview_file
from jobrunner.kinds.bulk_import.export import export_rejects
from jobrunner.kinds.bulk_import.handler import bulk_import

TYPES = {"zip": "text", "weight": "number", "price": "money", "sizes": "multi_enum", "stock": "integer"}
# A column, the cell that is stored, and a later cell.
MISREAD = [
    ("zip", "01067", "1067"),
    ("zip", "+493012345", "493012345"),
    ("zip", "000", "0"),
    ("zip", "1.10", "1.1"),
    ("zip", "1,50", "1,5"),
    ("zip", "2.0", "2"),
    ("zip", "1,125", "1125"),
    ("zip", "1.101.001", "1101001"),
    ("weight", "1,125", "1125"),
    ("weight", "0,285", "285"),
    ("weight", "-1,250", "-1250"),
    ("weight", "52,520008", "52520008"),
    ("weight", "1250", "1,25"),
    ("weight", "-999999", "-999,999"),
    ("weight", "5000", "5"),
    ("price", "1250", "1,250"),
    ("price", "3,900", "3900"),
    ("price", "1,125", "1125,00"),
    ("price", "2,000", "2000"),
    ("sizes", "101,102", "101102"),
    ("sizes", "1001,1002,1003", "100110021003"),
    ("sizes", "38,40", "38,4"),
    ("sizes", "007", "7"),
    ("zip", "5E003", "5000"),
    ("zip", "5E3", "5000"),
    ("weight", "12,000", "12000"),
    ("weight", "2", "2000"),
    ("weight", "250", "0,25"),
    ("weight", "1250000", "1250"),
    ("weight", "1250,5", "1,2505"),
    ("price", "1250,00", "1,25"),
    ("price", "2,00", "2000"),
    ("stock", "2000", "2"),
]
CHANGED = [
    ("zip", "1067", "01067"),
    ("zip", "01067", "1068"),
    ("zip", "01067", ""),
    ("zip", "", "0"),
    ("zip", "100", "1"),
    ("zip", "1.1", "1.10"),
    ("zip", "1,5", "1.5"),
    ("zip", "0A1", "A1"),
    ("weight", "9,0", "9"),
    ("weight", "1,25", "125"),
    ("weight", "1250", "12,5"),
    ("weight", "1250", "0"),
    ("zip", "1250", "1,25"),
    ("price", "3,20", "3,2"),
    ("sizes", "101,102", "101"),
    ("sizes", "1,2", "12"),
    ("sizes", "101102", "101,102"),
    ("zip", "5000", "5E003"),
    ("zip", "0E01", "0E02"),
    ("zip", "00E676", "000000"),
    ("zip", "1e+05", "100000"),
    ("weight", "2", "200"),
    ("weight", "2", "2001"),
    ("weight", "2", "-2000"),
    ("weight", "2", "2000000"),
    ("stock", "2", "2000"),
]
OLD = b"code;zip;weight\na;01067;1,25\nb;01069;3,9\n"


@pytest.fixture(autouse=True)
def city(conn):
    make_tenant(conn, "Acme")
    type_id = make_type(conn, "city", other=["code"])
    for key, data_type in TYPES.items():
        uploads.add_attribute(conn, type_id, key, data_type)
    return type_id


def file(cases, which):
    lines = [[f"k{at}", *(case[which] if case[0] == name else "" for name in TYPES)] for at, case in enumerate(cases)]
    return "\n".join(map(";".join, [["code", *TYPES], *lines])).encode()


def misread(attribute, old, new):
    return (
        f'{attribute} may be the stored value "{old}" as a spreadsheet misreads it, got "{new}": '
        f"to keep the stored values and import the other columns, pass --ignore '{attribute}'. "
        f"Otherwise correct the cell, or to overwrite them, pass --accept-changes '{attribute}'"
    )


def test_only_misread_values_are_rejected(conn):
    cases, options = MISREAD + CHANGED, {"decimal": "comma", "list_separator": ","}
    assert not any(imported(conn, file(cases, 1), **options))
    before = {name: stored(conn, name) for name in TYPES}
    errors = imported(conn, file(cases, 2), **options)
    assert [case for case, error in zip(cases, errors, strict=True) if error] == MISREAD
    for at, (name, _, _) in enumerate(MISREAD):
        assert errors[at].startswith(f"{name} may be the stored value")
        assert stored(conn, name)[f"k{at}"] == before[name][f"k{at}"]
    assert errors[MISREAD.index(("sizes", "101,102", "101102"))] == misread("sizes", "101,102", "101102")


def test_workbook_is_compared_too(conn):
    imported(conn, OLD)
    errors = imported(conn, workbook(one=[["code", "zip", "weight"], ["a", 1067, 1250], ["b", "01069", 4]]))
    assert errors == [f"{misread('weight', '1.25', '1250')}; {misread('zip', '01067', '1067')}", None]


def test_grouped_thousands_that_became_a_fraction_need_the_option_once(conn):
    imported(conn, b'code,weight\na,"1,250"\nb,3.9\n')
    saved = workbook(one=[["code", "weight"], ["a", 1.25], ["b", 3.9]])
    assert imported(conn, saved) == [misread("weight", "1250", "1.25"), None]
    assert stored(conn, "weight")["a"] == "1250"
    assert imported(conn, saved, accept_changes=["weight"]) == [None, None]
    assert imported(conn, saved) == [None, None]
    assert stored(conn, "weight")["a"] == "1.25"


def test_list_with_another_separator_is_no_number(conn):
    imported(conn, b"code,sizes\na,1;20\n", list_separator=";")
    assert imported(conn, b"code,sizes\na,1;2\n", list_separator=";") == [None]


def test_rejects_count_together_and_pass_only_when_corrected(conn, tmp_path):
    imported(conn, OLD)
    errors = imported(conn, b"code,zip\na,1067\nb,1069\n")
    [report] = value(conn, "select report -> 'errors' from mdm.aa_import where rows_rejected > 0")
    assert report["rows"] == 2
    rejects = corrected_rejects(conn, tmp_path, b",b,1069", b",b,01069")
    assert imported(conn, rejects) == [errors[0], None]


def test_advised_option_accepts_one_column_once(conn, dsn, tmp_path):
    imported(conn, OLD)
    grams = tmp_path / "grams.csv"
    grams.write_text("code,zip,Tom's weight\nA,01067,1250\nb,1069,3900\n")
    rename = {"Tom's weight": "weight"}
    command = ["import", str(grams), "--tenant=Acme", "--type=city", "--key=code", "--rename=Tom's weight=weight"]
    _, out, _ = incli.run(dsn, *command, "--dry-run", "--json")
    advice = json.loads(out)["errors"][0]["error"].rpartition("pass ")[2]
    assert incli.run(dsn, *command, *shlex.split(advice))[0] == 0
    run(bulk_import, conn, claim_one(conn, "bulk_import"))
    assert stored(conn, "weight") == {"a": "1250", "b": "3.9"}
    assert imported(conn, grams, rename=rename)[0] is None


@pytest.mark.parametrize("source", ["nightly.csv", "rejects.csv"])
@pytest.mark.parametrize("is_required", [True, False])
@pytest.mark.parametrize("mode", [["--replace"], []])
def test_first_advice_keeps_the_column_and_imports_the_rest(conn, dsn, tmp_path, mode, is_required, source):
    conn.execute("update mdm.ddm_entity_type_attribute set required = %s where attribute_key = 'zip'", (is_required,))
    imported(conn, OLD)
    nightly = tmp_path / "nightly.csv"
    nightly.write_text("code,Tom's zip,weight\na,1067,7\nb,1069,8\n")
    options = ["--tenant=Acme", "--type=city", "--key=code", "--rename=Tom's zip=zip", *mode]
    rejects = f"--rejects={tmp_path / 'rejects.csv'}"
    _, out, _ = incli.run(dsn, "import", str(nightly), *options, "--dry-run", "--json", rejects)
    advice = json.loads(out)["errors"][0]["error"].partition("pass ")[2].partition(". Otherwise")[0]
    pasted = shlex.split(advice.removesuffix(" in place of --replace"))
    assert incli.run(dsn, "import", str(tmp_path / source), *options, *pasted)[0] == 0
    run(bulk_import, conn, claim_one(conn, "bulk_import"))
    assert stored(conn, "zip") == {"a": '"01067"', "b": '"01069"'}
    assert stored(conn, "weight") == {"a": "7", "b": "8"}


def test_new_entities_get_a_required_column_if_only_the_rejects_ignore_it(conn, tmp_path):
    conn.execute("update mdm.ddm_entity_type_attribute set required = true where attribute_key = 'zip'")
    imported(conn, OLD)
    nightly = b"code,zip,weight\na,1067,7\nc,80331,9\n"
    assert imported(conn, nightly) == [misread("zip", "01067", "1067"), None]
    [rejecting] = [one for one in db.list_imports(conn) if one.rows_rejected]
    export_rejects(conn, rejecting, tmp_path / "rejects.csv")
    assert imported(conn, tmp_path / "rejects.csv", ignore=["zip"]) == [None]
    assert stored(conn, "zip") == {"a": '"01067"', "b": '"01069"', "c": '"80331"'}
    assert stored(conn, "weight") == {"a": "7", "b": "3.9", "c": "9"}


def test_preview_takes_the_option_and_notes_an_unknown_column(conn):
    imported(conn, OLD)
    options = ReadOptions(accept_changes=["ZIP", "mass"])
    content = io.BytesIO(b"code,zip\na,1067\n")
    preview = preview_file(conn, content, tenant="Acme", entity_type="city", key="code", options=options)
    assert preview.changed == 1
    assert preview.notes[0].startswith("--accept-changes has no effect on 'mass'")
    with pytest.raises(TypeError, match="accept_changes must be a list"):
        ReadOptions(accept_changes="zip")


def test_json_and_rows_staged_in_sql_are_exempt(conn, city):
    imported(conn, OLD)
    assert imported(conn, b'{"code": "a", "zip": "1067", "weight": 1250}') == [None]
    uploads.imported(conn, value(conn, "select mdm.find_tenant('Acme')"), city, [("b", {"zip": "1069"})])
    assert stored(conn, "zip") == {"a": '"1067"', "b": '"1069"'}


def test_number_that_the_platform_stored_as_text_may_lose_its_zeros(conn):
    imported(conn, OLD)
    conn.execute("""update mdm.ddm_entity set attributes = attributes || '{"weight": "1.250"}'""")
    assert imported(conn, b"code,weight\na,1.25\nb,1250\n") == [None, misread("weight", "1.250", "1250")]
    assert Decimal(stored(conn, "weight")["a"]) == Decimal("1.25")
    conn.execute("""update mdm.ddm_entity set attributes = attributes || '{"weight": "0.000"}'""")
    assert imported(conn, b"code,weight\na,0\n") == [None]


def test_source_has_no_key_that_the_last_release_does_not_know(conn):
    imported(conn, OLD)
    [found] = db.list_imports(conn)
    assert "compared" not in found.source
