"""A report's subheadings do not become entities, and entities that resemble them get past once and for all."""

import csv
import io

import pytest
from openpyxl import load_workbook

import incli
from factories.cities import imported, register_cities, stored, workbook
from factories.jobs import value
from factories.uploads import add_attribute
from jobrunner.kinds.bulk_import import db, preview_file
from jobrunner.kinds.bulk_import.export import export_rejects

REPORT = b"code,name\nRegion: North,\na,A\nb,B\nRegion: South,\nc,C\n"
CITIES = b"code,area_km2\nRome,1\nNew York,\nOslo,2\nSan Jose,\nBern,3\n"


@pytest.fixture(autouse=True)
def cities(conn):
    register_cities(conn)
    conn.execute("update mdm.ddm_entity_type_attribute set required = false")


def rejects_with_keys(conn, path, keys):
    """Export the latest rejects, and type keys into their first rows."""
    export_rejects(conn, *db.list_imports(conn), path)
    if path.suffix == ".xlsx":
        header, *rows = map(list, load_workbook(path).active.values)
    else:
        header, *rows = csv.reader(io.StringIO(path.read_text("utf-8-sig")))
    for row, key in zip(rows, keys, strict=False):
        row[header.index("code")] = key
    if path.suffix == ".xlsx":
        return workbook(one=[header, *rows])
    text = io.StringIO()
    csv.writer(text).writerows([header, *rows])
    return text.getvalue().encode()


@pytest.mark.parametrize(
    ("content", "keys"),
    [
        (REPORT, {"a", "b", "c"}),
        (b"code,name\nNorth,\n1,A\n'002,B\nNorth,\n3,C\n", {"1", "002", "3"}),
        (b"code,area_km2\nNorth,\n1,1\n2,2\nSouth,\n3,4\nTotal,7\n", {"1", "2", "3"}),
        (
            workbook(one=[["code", "name"], ["North"], [1, "A"], [2, "B"], ["South"], [3, "C"]]),
            {"00001", "00002", "00003"},
        ),
    ],
    ids=["space", "digits", "total", "workbook"],
)
def test_subheadings_are_rejected(conn, content, keys):
    errors = imported(conn, content)
    assert errors[0].startswith('entity_key looks like a subheading, got "')
    assert errors[3].startswith('entity_key looks like a subheading, got "')
    assert stored(conn, "code").keys() == keys


def test_footnotes_are_rejected_although_they_head_nothing(conn):
    errors = imported(conn, b"code,name\n1,A\n2,B\n3,C\nNotes,\nPrices exclude VAT,\n")
    assert list(map(bool, errors)) == [False, False, False, True, True]


def test_dry_run_names_the_subheadings(conn):
    preview = preview_file(conn, io.BytesIO(REPORT), tenant="Acme", entity_type="city", key="code")
    assert [error["line"] for error in preview.errors] == [2, 5]
    assert "unless the job rejects it as a subheading" in preview.notes[0]


@pytest.mark.parametrize(
    ("content", "options"),
    [
        pytest.param(b"code,name\nRome,A\nNew York,\nOslo,B\nBern,C\n", {}, id="one city"),
        pytest.param(b"code,name\n1,A\n2,B\n3,C\nFREIGHT,\n4,\n", {}, id="one word among numbers"),
        pytest.param(b"code,name\n1,A\n2,B\n3,C\nFREIGHT,\nMISC,\n", {}, id="words at the end"),
        pytest.param(b"code,name\nFREIGHT,\nMISC,\n1,A\n2,B\n3,C\n", {}, id="words at the start"),
        pytest.param(b"code,name\na,A\nb,B\nc,C\nd,\ne,\n", {}, id="keys like the others"),
        pytest.param(b"code,name\na,A\nb,B\nc,C\nd d,\ne e,\nf f,\n", {}, id="not outnumbered"),
        pytest.param(REPORT + b"".join(b"k%d,K\n" % n for n in range(200)) + b"d d,D\n", {}, id="a late space"),
        pytest.param(b"code,name,x\na,A,\nb,B,\nc,C,\nd d,,1\ne e,,2\n", {"ignore": ["x"]}, id="ignored values"),
        pytest.param(b"code\na\nb\nc\nd d\ne e\n", {}, id="only keys"),
        pytest.param(b"import_line,code,name\n1,a,A\n2,b,B\n3,c,C\n4,d d,\n5,e e,\n", {}, id="rejects file"),
        pytest.param(
            b'[{"code":"a","name":"A"},{"code":"b","name":"B"},{"code":"c","name":"C"},{"code":"d d"},{"code":"e e"}]',
            {"merge": True},
            id="JSON",
        ),
    ],
)
def test_entities_without_values_are_stored(conn, content, options):
    errors = imported(conn, content, **options)
    assert errors == [None] * len(stored(conn, "code"))


@pytest.mark.parametrize("name", ["rejects.csv", "rejects.xlsx"])
def test_uncorrected_rejects_store_no_subheading(conn, tmp_path, name):
    imported(conn, REPORT)
    imported(conn, rejects_with_keys(conn, tmp_path / name, []))
    assert stored(conn, "code").keys() == {"a", "b", "c"}


@pytest.mark.parametrize("name", ["rejects.csv", "rejects.xlsx"])
@pytest.mark.parametrize(
    ("content", "key"),
    [(REPORT, ["code"]), (b"code,name,area_km2\nRegion 1,N,\na,A,1\nb,B,2\nRegion 2,S,\nc,C,4\n", ["code", "name"])],
    ids=["one column", "two columns"],
)
def test_uncorrected_rejects_of_a_dry_run_store_no_subheading(conn, dsn, tmp_path, name, content, key):
    (tmp_path / "in.csv").write_bytes(content)
    options = ["--tenant", "Acme", "--type", "city", *(f"--key-part={part}" for part in key)]
    _, out, _ = incli.run(
        dsn, "import", str(tmp_path / "in.csv"), *options, "--dry-run", f"--rejects={tmp_path / name}"
    )
    assert out.count("looks like a subheading") == 2
    imported(conn, tmp_path / name, key=key)
    assert stored(conn, "code") == {}


@pytest.mark.parametrize("data_type", ["reference", "multi_reference"])
def test_rows_that_others_refer_to_are_no_subheadings(conn, data_type):
    city = value(conn, "select id from mdm.ddm_entity_type")
    add_attribute(conn, city, "parent", data_type, reference_type_id=city)
    content = b"code,parent\nNew York,\nBronx,New York\nQueens,New York\nVenice,los angeles\nLos Angeles,\n"
    assert imported(conn, content) == [None] * 5


@pytest.mark.parametrize("name", ["rejects.csv", "rejects.xlsx"])
@pytest.mark.parametrize("is_workbook", [False, True])
def test_key_that_is_entered_again_passes_in_later_files(conn, tmp_path, name, is_workbook):
    content = workbook(one=list(csv.reader(io.StringIO(CITIES.decode())))) if is_workbook else CITIES
    assert sum(map(bool, imported(conn, content))) == 2
    assert imported(conn, rejects_with_keys(conn, tmp_path / name, ["New York", "San Jose"])) == [None, None]
    assert stored(conn, "code")["New York"] == '"New York"'
    assert not any(imported(conn, content))
    assert not any(imported(conn, CITIES.upper() + b"Le Mans,\n"))
    assert len(stored(conn, "code")) == 6


def test_stored_keys_pass_beside_subheadings(conn):
    imported(conn, b"code\nNew York\n")
    errors = imported(conn, REPORT + b"New York,\n")
    assert list(map(bool, errors)) == [True, False, False, True, False, False]
