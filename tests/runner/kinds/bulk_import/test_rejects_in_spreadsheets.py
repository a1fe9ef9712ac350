"""Rejects keep their values when a spreadsheet saves them."""

import csv
import io
import json
import os
import shutil
import subprocess
from itertools import product

import pytest

from factories.cities import corrected_rejects, imported, register_cities, stored
from factories.jobs import make_tenant, value
from factories.uploads import add_attribute, claimed_import, run_chunks
from jobrunner.kinds.bulk_import import ReadOptions, db, import_file, preview_file
from jobrunner.kinds.bulk_import.export import export_rejects
from jobrunner.kinds.bulk_import.rejects import GUARD, WRONG_WIDTH, _guard
from servers.cluster import missing

TEXTS = [
    "004711", "4711", "1.10", "1,10", "1.000", "340123451234567891", "4006381333931", "-0", "-007", "2E5", "3/4",
    "1 1/2", "1-2", "5%", "$5", "5 €", "(12)", "12-", "1 000", "31.01.2026", "2026-01-31", "2026-01-31T14:30:00",
    "MAR1", "1. Mai", "Jan 5, 2026", "9:30", "9:30 PM", "true", "WAHR", "+49 30 2", "=1+1", "a;-b",
    "'98", "'s-Hertogenbosch", "Größe",
]  # fmt: skip
NUMBERS = ["1.259", "3.20", "12.5", "-1.5", "1234.567", "0.1234567890123456789", "12345678901234567", "1200", "0.001"]
HEADER = ["code", "name", "price", "area_km2", "founded", "seen", "sizes", "capital", "parent"]


@pytest.fixture(autouse=True)
def tenant(conn):
    tenant = register_cities(conn)
    city = value(conn, "select id from mdm.ddm_entity_type")
    for key, data_type in {"price": "money", "seen": "timestamp", "sizes": "multi_enum"}.items():
        add_attribute(conn, city, key, data_type)
    add_attribute(conn, city, "parent", reference_type_id=city)
    return tenant


def test_every_text_comes_back_from_its_guard():
    for size in range(6):
        for text in map("".join, product("'0=;\" a", repeat=size)):
            assert GUARD.sub(r"\1", _guard(text, "text")) == text


def test_only_cells_that_a_spreadsheet_would_change_get_an_apostrophe(conn, tmp_path):
    imported(
        conn,
        b"code,name,price,area_km2,founded,capital\n"
        b"004711,1.10,3.20,0.1234567,2026-01-31,?\n4711,12 Main St,12.5,1.25,,?\n'a,true,1.259,-5,,?\n",
    )
    rows = list(csv.reader(io.StringIO(corrected_rejects(conn, tmp_path, b"?", b"no").decode())))
    assert [row[3:-1] for row in rows[1:]] == [
        ["'004711", "'1.10", "'3.20", "'0.1234567", "2026-01-31"],
        ["4711", "12 Main St", "12.5", "1.25", ""],
        ["''a", "'true", "'1.259", "-5", ""],
    ]


@pytest.mark.parametrize(
    ("typed", "key"), [("'004711", "004711"), ("'4712", "4712"), ("'A1", "A1"), ("005", "005"), ("''007", "'007")]
)
def test_corrected_key_may_keep_its_apostrophe(conn, tmp_path, typed, key):
    imported(conn, b"code,name\n4711,Other\n007,Other\n004711,\n")
    rejects = corrected_rejects(conn, tmp_path, b"'004711,", f"{typed},New".encode())
    # Unlike its source, the rejects file does not have 4711 beside 004711.
    assert imported(conn, rejects, exact_keys=key == "004711") == [None]
    assert stored(conn, "name") == {"4711": '"Other"', "007": '"Other"', key: '"New"'}


@pytest.mark.parametrize(("key", "is_noted"), [("'004711", True), ("'-A", False), ("4711", False)])
def test_apostrophes_in_rejects_without_their_options_are_noted(conn, key, is_noted):
    rejects = io.BytesIO(f"import_error,code,name\nname is required,{key},New\n".encode())
    notes = preview_file(conn, rejects, tenant="Acme", entity_type="city", key="code").notes
    assert any("has no import_options" in note for note in notes) == is_noted


def test_rejects_of_earlier_releases_keep_their_apostrophes(conn):
    imported(conn, b"code,name\n007,Other\n")
    imported(conn, b"import_line,import_error,code,name\n2,name is required,'007,'=1\n")
    assert stored(conn, "name") == {"007": '"Other"', "'007": '"=1"'}


@pytest.mark.parametrize("options", [{}, {"ragged": True}, {"ignore_unknown": True}])
def test_rows_of_the_wrong_width_stay_rejected_when_a_spreadsheet_pads_them(conn, tmp_path, options):
    imported(conn, b"code,name,capital\nok,A,\nb,Oslo\nc,Berg,,\nok2,A,\nok3,A,\n")
    rows = list(csv.reader(io.StringIO(corrected_rejects(conn, tmp_path, b"", b"").decode())))
    out = io.StringIO()
    csv.writer(out).writerows(row + [""] * (max(map(len, rows)) - len(row)) for row in rows)
    assert all("wrong width" in error for error in imported(conn, out.getvalue().encode(), **options))
    assert imported(conn, out.getvalue().replace(WRONG_WIDTH, "").encode(), **options) == [None, None]


def source(form, is_faulty):
    """Rows that all refer to the entity 007, which only the correct file has."""
    mark = "," if form == "comma" else "."
    rows = [["007", "Parent", f"0{mark}5", f"0{mark}5", "", "", "", "", ""]] * (not is_faulty)
    for at, text in enumerate(TEXTS):
        number = NUMBERS[at % len(NUMBERS)].replace(".", mark)
        sizes = ["038"] if form == "json" else "038"
        rows.append([text, text, number, number, "2026-03-04", "2026-03-04T14:30:15", sizes, "true", "007"])
    if form == "json":
        return "\n".join(json.dumps(dict(zip(HEADER, row, strict=True))) for row in rows).encode()
    out = io.StringIO()
    csv.writer(out, delimiter=";").writerows([HEADER, *rows, ["short", "S"]])
    return out.getvalue().encode()


def load(conn, tenant, content, **options):
    file = io.BytesIO(content)
    staged = import_file(conn, file, tenant=tenant, entity_type="city", key="code", options=ReadOptions(**options))
    run_chunks(conn, claimed_import(conn))
    return db.list_imports(conn, import_id=staged.import_id)[0]


def stored_texts(conn, tenant):
    query = "select entity_key, attributes::text from mdm.ddm_entity where tenant_id = %s"
    return dict(conn.execute(query, (tenant,)))


@pytest.mark.release
@pytest.mark.parametrize(("locale", "language", "delimiter"), [("de_DE", 1031, ";"), ("en_US", 1033, ",")])
@pytest.mark.parametrize(("written", "saved"), [("csv", "csv"), ("csv", "xlsx"), ("xlsx", "xlsx")])
def test_rejects_survive_libreoffice(conn, tmp_path, locale, language, delimiter, written, saved):
    if not shutil.which("soffice"):
        missing("soffice", "LibreOffice is not installed")
    tenants = {}
    for form in ("comma", "point", "json"):
        options = {} if form == "json" else {"decimal": form}
        tenant, expected = tenants[form] = make_tenant(conn, form), make_tenant(conn, f"correct {form}")
        load(conn, expected, source(form, is_faulty=False), **options)
        export_rejects(
            conn, load(conn, tenant, source(form, is_faulty=True), **options), tmp_path / f"{form}.{written}"
        )
        load(conn, tenant, b"code,name\n007,Parent\n")

    # The filter's options: delimiter, quote, UTF-8, first line, language, and detection of dates and times.
    reading = [f"--infilter=CSV:44,34,76,1,,{language},false,true"] if written == "csv" else []
    writing = f"csv:Text - txt - csv (StarCalc):{ord(delimiter)},34,76" if saved == "csv" else "xlsx"
    command = ["soffice", f"-env:UserInstallation={(tmp_path / 'profile').as_uri()}", "--headless", *reading]
    files = [f"{form}.{written}" for form in tenants]
    subprocess.run(
        [*command, "--convert-to", writing, "--outdir", "saved", *files],
        cwd=tmp_path,
        env=os.environ | {"LC_ALL": f"{locale}.UTF-8"},
        check=True,
        capture_output=True,
    )

    for form, (tenant, expected) in tenants.items():
        content = (tmp_path / "saved" / f"{form}.{saved}").read_bytes()
        if (form, saved) == ("comma", "csv"):  # only the German one takes the area 3,20 for a number
            assert (b";3,2;" in content) == (locale == "de_DE")
        done = load(conn, tenant, content)
        assert (done.rows_imported, done.rows_rejected) == (len(TEXTS), form != "json")
        assert stored_texts(conn, tenant) | {"007": ""} == stored_texts(conn, expected) | {"007": ""}
