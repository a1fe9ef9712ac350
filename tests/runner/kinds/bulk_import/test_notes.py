"""Notes about files that are imported as the options say, but probably not as their authors meant."""

import io
from datetime import date

import pytest

from factories.cities import imported, register_cities, stored, workbook
from factories.jobs import value
from factories.uploads import add_attribute
from jobrunner.kinds.bulk_import import ReadOptions, import_file, preview_file

DATED_KEY = ["code", "valid_from"]


@pytest.fixture(autouse=True)
def attributes(conn):
    register_cities(conn)
    city = value(conn, "select id from mdm.ddm_entity_type")
    add_attribute(conn, city, "price", "money")
    add_attribute(conn, city, "valid_from", "date")


def notes(conn, content, key="code", **options):
    """Return the notes of an import, which its dry run gives too."""
    settings = {"tenant": "Acme", "entity_type": "city", "key": key, "merge": True, "options": ReadOptions(**options)}
    preview = preview_file(conn, io.BytesIO(content), **settings)
    assert import_file(conn, io.BytesIO(content), **settings).notes == preview.notes
    return preview.notes


@pytest.mark.parametrize("key", [DATED_KEY, "valid_from"])
@pytest.mark.parametrize("written", ["31.01.2026", "1/31/2026", "2026-1-31", "20260131"])
def test_date_in_a_key_gets_a_note_unless_it_is_in_iso_form(conn, key, written):
    content = f"code,name,valid_from\na,A,2026-01-30\na,A,{written}\n".encode()
    assert notes(conn, content, key)[-1] == (
        f"column 'valid_from', line 3: the key keeps the date '{written}' as it is written, and another spelling "
        "makes another entity; if earlier imports spelled it differently, correct this file, and otherwise keep this "
        "file's spelling in every later import"
    )


def test_date_in_a_key_keeps_its_spelling(conn):
    imported(conn, b"code,name,valid_from\na,A,31.01.2026\n", key=DATED_KEY)
    assert stored(conn, "valid_from") == {"a|31.01.2026": '"2026-01-31"'}


def test_iso_dates_date_cells_and_dates_outside_the_key_get_no_note(conn):
    assert notes(conn, b"code,name,valid_from\na,A, 2026-01-31\n", DATED_KEY) == ()
    assert notes(conn, workbook(one=[["code", "name", "valid_from"], ["a", "A", date(2026, 1, 31)]]), DATED_KEY) == ()
    assert notes(conn, b"code,name,valid_from\na,A,31.01.2026\n", ["code", "name"], dates="dmy") == ()


@pytest.mark.parametrize("cells", [("12,50", "1.259"), ("12.50", "3,5")])
def test_decimal_option_gets_no_note_unless_cells_are_both_ambiguous_and_contradictory(conn, cells):
    assert notes(conn, "code;name;price\na;A;{}\nb;B;{}\n".format(*cells).encode(), decimal="comma") == ()


REPEATS = b"code,name,price,price,remark,remark\na,A,10.00,11.90,x,y\n"


def test_repeated_attribute_that_is_skipped_as_unknown_gets_a_note(conn):
    imported(conn, REPEATS, ignore_unknown=True)
    assert stored(conn, "price") == {"a": "10.00"}
    assert notes(conn, REPEATS, ignore_unknown=True) == (
        "--ignore-unknown skips column 4, which repeats 'price'; "
        "if that is right, pass --ignore 'price (2)', and otherwise rename the column",
    )


@pytest.mark.parametrize(
    "options", [{"ignore": ["price (2)"]}, {"ignore": ["price"]}, {"rename": {"price (2)": "area_km2"}}]
)
def test_repeated_attribute_that_an_option_names_gets_no_note(conn, options):
    assert notes(conn, REPEATS, ignore_unknown=True, **options) == ()
