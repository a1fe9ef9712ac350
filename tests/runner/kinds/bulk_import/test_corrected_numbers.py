"""The decimal points that we write in a rejects file do not decide what a correction such as 1.299 means."""

import csv
import io
import json

import pytest
from openpyxl import load_workbook

from factories.cities import imported, register_cities, stored, workbook
from factories.jobs import value
from factories.uploads import add_attribute
from jobrunner.kinds.bulk_import import ImportFileError, db, preview_file
from jobrunner.kinds.bulk_import.export import export_rejects

ASKS = r"'1\.299' can mean 1\.299 or 1299: pass --decimal"


@pytest.fixture(autouse=True)
def tenant(conn):
    tenant = register_cities(conn)
    add_attribute(conn, value(conn, "select id from mdm.ddm_entity_type"), "price", "money")
    return tenant


@pytest.fixture(params=["xlsx", "csv"])
def corrected(conn, tmp_path, request):
    """Return the rejects of the latest import, with new texts in the cells that are given by key and column."""

    def correct(**cells):
        path = tmp_path / f"rejects.{request.param}"
        export_rejects(conn, *db.list_imports(conn), path)
        if request.param == "xlsx":
            header, *rows = map(list, load_workbook(path).active.values)
        else:
            header, *rows = csv.reader(io.StringIO(path.read_text("utf-8-sig")))
        for row in rows:
            for column, text in cells.get(row[header.index("code")], {}).items():
                row[header.index(column)] = text
        return workbook(one=[header, *rows]) if request.param == "xlsx" else as_csv([header, *rows])

    return correct


def as_csv(rows):
    out = io.StringIO()
    csv.writer(out).writerows(rows)
    return out.getvalue().encode()


def as_json(rows):
    return json.dumps([dict(zip(rows[0], row, strict=True)) for row in rows[1:]]).encode()


def notes(conn, content):
    return preview_file(conn, io.BytesIO(content), tenant="Acme", entity_type="city", key="code").notes


@pytest.mark.parametrize("rounds", [1, 2])
@pytest.mark.parametrize(("form", "column"), [("xlsx", "price"), ("xlsx", "area_km2"), ("json", "area_km2")])
def test_ambiguous_correction_asks_and_untouched_numbers_stay(conn, corrected, form, column, rounds):
    rows = [["code", "name", column], ["a", "A", "1.299 €"], ["b", "", 19.99], ["c", "", 1.259]]
    imported(conn, workbook(one=rows) if form == "xlsx" else as_json(rows))
    for _ in range(rounds - 1):
        assert all(imported(conn, corrected()))
    rejects = corrected(a={column: "1.299"}, b={"name": "B"}, c={"name": "C"})
    with pytest.raises(ImportFileError, match=ASKS):
        imported(conn, rejects)
    imported(conn, rejects, decimal="comma")
    assert stored(conn, column) == {"a": "1299", "b": "19.99", "c": "1.259"}


def test_answer_is_remembered_for_the_next_round(conn, corrected):
    imported(conn, workbook(one=[["code", "name", "price"], ["a", "", "x"], ["b", "", 19.99], ["c", "", 1.259]]))
    imported(conn, corrected(), decimal="comma")
    imported(conn, corrected(a={"name": "A", "price": "1.299"}, b={"name": "B"}, c={"name": "C"}))
    assert stored(conn, "price") == {"a": "1299", "b": "19.99", "c": "1.259"}


@pytest.mark.parametrize(
    ("column", "written"),
    [("price", {"price": 1.259}), ("price", {}), ("area_km2", {}), ("area_km2", {"area_km2": float("nan")})],
    ids=["amount", "absent amount", "absent number", "error"],
)
def test_correction_in_a_cell_that_held_json_asks_too(conn, corrected, column, written):
    records = [{"code": "a", "name": ""} | written, {"code": "b", "name": "B", column: None}]
    imported(conn, json.dumps(records).encode(), merge=True)
    with pytest.raises(ImportFileError, match=ASKS):
        imported(conn, corrected(a={"name": "A", column: "1.299"}))


def test_amount_in_a_row_without_usable_columns_stays(conn, corrected):
    imported(conn, workbook(one=[["code", "name", "price"], ["#REF!", "A", 1.259], ["b", "B", "x"]]))
    imported(conn, corrected(**{"#REF!": {"code": "a"}, "b": {"price": "1.299"}}), decimal="comma")
    assert stored(conn, "price") == {"a": "1.259", "b": "1299"}


def test_overriding_a_recorded_point_leaves_untouched_amounts(conn, corrected):
    rows = [["code", "name", "price"], ["#REF!", "A", 1.259], ["b", "", 2.125], ["c", "C", "x"]]
    imported(conn, workbook(one=rows), decimal="point")
    imported(conn, corrected(**{"#REF!": {"code": "a"}}, b={"name": "B"}, c={"price": "1,250"}), decimal="comma")
    assert stored(conn, "price") == {"a": "1.259", "b": "2.125", "c": "1.250"}


def test_dates_that_we_write_do_not_decide_the_order(conn, corrected):
    imported(conn, as_json([["code", "name", "founded"], ["a", "A", "soon"], ["b", "", "2026-01-31"]]))
    with pytest.raises(ImportFileError, match="pass --dates"):
        imported(conn, corrected(a={"founded": "03/04/2026"}))


@pytest.mark.parametrize("decimal", [None, "point", "comma"])
def test_unclear_amount_in_a_workbook_of_version_0_15_is_refused_until_its_name_is_removed(conn, decimal):
    header = ["import_line", "import_error", "import_typed", "code", "name", "price"]
    clear = [2, "name is required", "", "a", "A", "20"]
    unclear = [3, "name is required", '["price"]', "b", "B", "1.259"]
    with pytest.raises(ImportFileError, match=r"line 3: '1.259' may be a correction.*jobrunner imports rejects"):
        imported(conn, workbook(one=[header, clear, unclear]), decimal=decimal)
    assert stored(conn, "price") == {}

    unclear[2] = ""
    imported(conn, workbook(one=[header, clear, unclear]), decimal=decimal or "point")
    assert stored(conn, "price") == {"a": "20", "b": "1259" if decimal == "comma" else "1.259"}
