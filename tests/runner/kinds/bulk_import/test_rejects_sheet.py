"""Rejects as a workbook."""

import csv
import io
import json
import re
import shlex
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor

import pytest
from openpyxl import load_workbook

import incli
from factories.cities import nothing_is_stored, register_cities, workbook
from factories.jobs import claim, make_tenant, value
from factories.uploads import add_attribute, claimed_import, entities, run_chunks, upload
from handlers.context import run
from jobrunner.kinds.bulk_import import ReadOptions, db, import_file, rejects_sheet
from jobrunner.kinds.bulk_import.export import export_rejects
from jobrunner.kinds.bulk_import.handler import bulk_import
from jobrunner.kinds.bulk_import.rejects import WRONG_WIDTH
from runnerkit import eventually

TEXTS = ["01067", "1.10", "340123451234567891", "3/4", "true", "+49 30 2", "'=1", "a;-b", "Two\nlines", "a_x1_b", "😀"]
NOT_FROM_OPENPYXL = ["=1+1", "_x000D_", "a\x1fb"]
HEADER = ["code", "name", "price", "area_km2", "capital"]


@pytest.fixture(autouse=True)
def tenant(conn):
    tenant = register_cities(conn)
    add_attribute(conn, value(conn, "select id from mdm.ddm_entity_type"), "price", "money")
    return tenant


@pytest.fixture
def command(dsn, tmp_path):
    def run_import(text, *flags):
        (tmp_path / "in.csv").write_text(text, "utf-8")
        arguments = ["import", str(tmp_path / "in.csv"), "--tenant", "Acme", "--type", "city", "--key", "code"]
        return incli.run(dsn, *arguments, "--merge", *map(str, flags))

    return run_import


def load(conn, tenant, content, key="code", **options):
    staged = import_file(conn, io.BytesIO(content), tenant=tenant, entity_type="city", key=key, **options)
    run_chunks(conn, claimed_import(conn))
    return staged.import_id


def rejects_of(conn, import_id, tmp_path):
    export_rejects(conn, *db.list_imports(conn, import_id=import_id), tmp_path / "rejects.xlsx")
    return (tmp_path / "rejects.xlsx").read_bytes()


def sheet_of(content):
    return load_workbook(io.BytesIO(content)).active


def retyped(content, corrections):
    sheet = sheet_of(content)
    for row in sheet:
        for cell in row:
            if cell.value in corrections:
                cell.value = corrections[cell.value]
    out = io.BytesIO()
    sheet.parent.save(out)
    return out.getvalue()


def source(form, capital):
    texts = TEXTS + NOT_FROM_OPENPYXL * (form != "xlsx") + ["Two\r\nlines"] * (form == "json")
    rows = [[f"00{number}", text, 1.259, 1.234, capital] for number, text in enumerate(texts)]
    if form == "xlsx":
        return workbook(cities=[HEADER, *rows])
    if form == "json":
        rows.append(["list", ["a", "b"], 12.5, None, capital])
        return "\n".join(json.dumps(dict(zip(HEADER, row, strict=True))) for row in rows).encode()
    out = io.StringIO()
    rows = [[*row[:2], "1,259", "1.234", capital] for row in rows]
    csv.writer(out, delimiter=";").writerows([HEADER, ["proof", "P", "0,5", "0,5", "no"], *rows])
    return out.getvalue().encode()


@pytest.mark.parametrize("form", ["csv", "xlsx", "json"])
def test_untouched_cells_come_back_exactly_after_two_rounds(conn, tenant, tmp_path, form):
    other = make_tenant(conn, "Other")
    load(conn, other, source(form, "yes"))
    first = rejects_of(conn, load(conn, tenant, source(form, "maybe")), tmp_path)
    second = rejects_of(conn, load(conn, tenant, first), tmp_path)
    assert sheet_of(second).max_row == sheet_of(first).max_row > len(TEXTS)
    load(conn, tenant, retyped(second, {"maybe": "yes"}))
    assert entities(conn, tenant) == entities(conn, other)


def test_sheet_shows_texts_as_they_are_and_has_no_formula(conn, tenant, tmp_path):
    text = b"code,name,area_km2,capital\n007,=1+1,many,\nb,+49 30,#N/A,\nc,Oslo\n"
    sheet = sheet_of(rejects_of(conn, load(conn, tenant, text), tmp_path))
    assert [row[:1] + row[3:] for row in sheet.values] == [
        ("import_line", "code", "name", "area_km2", "capital", None),
        (2, "007", "=1+1", "many", None, None),
        (3, "b", "+49 30", "#N/A", None, None),
        (4, "c", "Oslo", None, None, WRONG_WIDTH),
    ]
    assert {(cell.data_type, cell.number_format) for row in sheet for cell in row[1:] if cell.value} == {("s", "@")}
    assert all(cell.quotePrefix == (cell.data_type == "s") for row in sheet for cell in row if cell.value)
    assert {sheet.column_dimensions[letter].number_format for letter in "DEFG"} == {"@"}  # for the empty cells
    assert sheet.freeze_panes == "A2"
    assert sheet.auto_filter.ref == "A1:H4"
    assert sheet.column_dimensions["B"].width > len(sheet["B2"].value)


def test_rows_are_as_high_as_their_error_and_their_lines(conn, tenant, tmp_path):
    text = b'code,name,capital\na,A,?\nb,Oslo\nc,"1\n2\n3",?\nd,"' + b"x\n" * 50 + b'",?\n'
    sheet = sheet_of(rejects_of(conn, load(conn, tenant, text), tmp_path))
    assert [sheet.row_dimensions[row].height for row in range(2, 6)] == [None, 30, 45, 150]


def test_corrections_are_read_like_the_source(conn, tenant, tmp_path):
    text = b"code;name;area_km2;founded\np;P;0,5;31.01.2026\na;A;x;y\nb;B;z;\n"
    rejects = rejects_of(conn, load(conn, tenant, text), tmp_path)
    load(conn, tenant, retyped(rejects, {"x": "1.200", "y": "3.4.2026", "z": 1.234}))  # a pasted cell is a number
    stored = entities(conn, tenant)
    assert (stored["a"]["area_km2"], stored["a"]["founded"], stored["b"]["area_km2"]) == (1200, "2026-04-03", 1.234)


@pytest.mark.parametrize(
    "content",
    [
        b"code,name,capital\nok,A,\nb,Oslo\n",
        b"code,name,capital\nok,A,\nb,Berg,,\nc,Berg,yes,x\nok2,A,\nok3,A,\n",
        b"code,name,capital\nok,A,,\nb,Berg,,x\nc,Cy,,,\nok2,A,,\n",
        b"code,name\nok,A\n4.00638E+12,B\nc,#N/A\n",
        b'{"code": "ok", "name": "A"}\n{"code": "b", "name": NaN}\n{"code": NaN, "name": "C"}',
        workbook(cities=[["code", "name"], ["ok", "A"], [4006381333931230000, "B"], ["c", "=A1"], ["#REF!", "D"]]),
    ],
    ids=["short", "long", "final delimiters", "errors in CSV", "errors in JSON", "errors in xlsx"],
)
def test_uncorrected_rows_are_rejected_again(conn, tenant, tmp_path, content):
    for _ in range(3):
        content = rejects_of(conn, load(conn, tenant, content), tmp_path)
    [rejected] = {one.rows_rejected for one in db.list_imports(conn)}
    assert rejected > 0
    assert set(entities(conn, tenant)) <= {"ok", "ok2", "ok3"}


def test_row_of_the_wrong_width_is_imported_once_its_mark_is_cleared(conn, tenant, tmp_path):
    rejects = rejects_of(conn, load(conn, tenant, b"code,name,capital\nok,A,\nb,Oslo\n"), tmp_path)
    load(conn, tenant, retyped(rejects, {WRONG_WIDTH: None}))
    assert entities(conn, tenant)["b"]["name"] == "Oslo"


def test_column_of_remarks_does_not_hide_a_wrong_width(conn, tenant, tmp_path):
    text = b"code,name,capital\nok,A,\nb,Oslo\nc,Berg,yes,x\nok2,A,\nok3,A,\n"
    sheet = sheet_of(rejects_of(conn, load(conn, tenant, text), tmp_path))
    sheet.cell(1, len([cell for cell in sheet[1] if cell.value]) + 1, "Remarks")
    sheet.parent.save(tmp_path / "remarks.xlsx")
    load(conn, tenant, (tmp_path / "remarks.xlsx").read_bytes(), options=ReadOptions(ignore=("Remarks",)))
    assert set(entities(conn, tenant)) == {"ok", "ok2", "ok3"}


def test_empty_last_cells_of_a_sheet_are_no_wrong_width(conn, tenant, tmp_path):
    content = workbook(cities=[["code", "name", "capital"], ["#REF!", "Oslo"]])
    rejects = rejects_of(conn, load(conn, tenant, content), tmp_path)
    load(conn, tenant, retyped(rejects, {"#REF!": "osl"}))
    assert entities(conn, tenant)["osl"]["name"] == "Oslo"


def test_repeated_key_is_skipped_until_it_is_edited(conn, tenant, tmp_path):
    rejects = rejects_of(conn, load(conn, tenant, b"code,name,capital\n007,=Ann,\n007,Bob,\n"), tmp_path)
    load(conn, tenant, rejects)
    assert entities(conn, tenant)["007"]["name"] == "Bob"
    load(conn, tenant, retyped(rejects, {"=Ann": "Ann"}))
    assert entities(conn, tenant)["007"]["name"] == "Ann"


def test_rows_staged_in_sql_come_back(conn, tenant, dsn, tmp_path):
    attributes = {"name": ["007"], "price": 1.259, "capital": "maybe"}
    import_id = upload(conn, tenant, value(conn, "select id from mdm.ddm_entity_type"), [("01", attributes)])
    run_chunks(conn, claimed_import(conn))
    path = tmp_path / "OUT.XLSX"
    assert incli.run(dsn, "imports", "rejects", str(import_id), str(path)) == (0, f"wrote 1 row to {path}\n", "")
    load(conn, tenant, retyped(path.read_bytes(), {"maybe": "yes"}), key="entity_key")
    assert entities(conn, tenant) == {"01": attributes | {"capital": True}}


@pytest.mark.parametrize(
    ("name", "cause"),
    [
        ("x" * 32_768, "line 3, which has a cell of more than 32,767 characters"),
        ("😀" * 16_384, "line 3, which has a cell of more than 32,767 characters"),
        ("a\uffff", "line 3, which has the character U+FFFF"),
        ("B,?\nc,C", "more than 2 rejected rows"),
    ],
    ids=["long", "emoji", "character", "rows"],
)
def test_what_a_sheet_cannot_hold_leaves_no_file_behind(conn, command, tmp_path, monkeypatch, name, cause):
    monkeypatch.setattr(rejects_sheet, "MAX_ROWS", 3)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    path = tmp_path / "out.xlsx"
    path.write_text("earlier rejects")
    code, _, err = command(f"code,name,capital\na,{'x' * 32_767},?\nb,{name},?\n", "--dry-run", "--rejects", path)
    assert code == 2
    assert f"{cause}. Nothing was imported; write the rejects as CSV with `--dry-run --rejects FILE.csv`" in err
    assert nothing_is_stored(conn)
    assert path.read_text() == "earlier rejects"
    assert {one.name for one in tmp_path.iterdir()} == {"in.csv", "out.xlsx"}


def test_import_whose_rejects_do_not_fit_names_the_command_for_csv(conn, tenant, command, dsn, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lambda: run(bulk_import, conn, *eventually(lambda: claim(conn, "bulk_import"))))
        _, _, err = command(f"code,name,capital\na,A,no\nb,{'x' * 40_000},?\n", "--rejects", "out.xlsx")
    assert "The import is done, with 1 imported and 1 rejected" in err
    assert incli.run(dsn, *quoted_command(err))[0] == 0
    load(conn, tenant, (tmp_path / "FILE.csv").read_bytes().replace(b",?", b",no"))
    assert entities(conn, tenant)["b"]["name"] == "x" * 40_000


def quoted_command(text):
    return shlex.split(re.search(r"`jobrunner (imports rejects .*?)`", text)[1])


def test_missing_extra_is_refused_before_the_import(conn, command, tmp_path, monkeypatch):
    for name in list(sys.modules):
        if name.startswith("openpyxl") or name.endswith(("bulk_import.workbook", "bulk_import.xlsx")):
            monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, "openpyxl", None)
    code, _, err = command("code,name\na,\n", "--rejects", tmp_path / "out.xlsx")
    assert code == 2
    assert "mdm-jobs[import]" in err
    assert nothing_is_stored(conn)
