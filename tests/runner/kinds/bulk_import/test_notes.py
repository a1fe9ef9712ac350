"""Notes about files that are imported as the options say, but probably not as their authors meant."""

import io

import pytest

from factories.cities import imported, register_cities, stored
from factories.jobs import value
from factories.uploads import add_attribute
from jobrunner.kinds.bulk_import import ReadOptions, import_file, preview_file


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
