"""A key that a number format pads, such as 4000.00, finds its entity under either spelling."""

import io

import pytest
from openpyxl import Workbook

from factories.cities import imported
from factories.entities import make_type
from factories.jobs import make_tenant
from factories.uploads import add_attribute, entities


@pytest.fixture(autouse=True)
def tenant(conn):
    city = make_type(conn, "city")
    add_attribute(conn, city, "code")
    add_attribute(conn, city, "name")
    add_attribute(conn, city, "parent", reference_type_id=city)
    return make_tenant(conn, "Acme")


def padded(*rows):
    book = Workbook()
    for row in ["code", "name", "parent"], *rows:
        book.active.append(row)
    for cell in (*book.active["A"], *book.active["C"]):
        cell.number_format = "0.00"
    out = io.BytesIO()
    book.save(out)
    return out.getvalue()


def store(conn, *keys):
    assert not any(imported(conn, "\n".join(["code", *keys]).encode()))


def test_correction_updates_the_entity_of_the_whole_file(conn, tenant):
    imported(conn, padded([4000, "Sales"], [4000.1, "Sales EU"]))
    imported(conn, padded([4000, "Revenue"]))
    assert {key: one["name"] for key, one in entities(conn, tenant).items()} == {
        "4000.00": "Revenue",
        "4000.10": "Sales EU",
    }


@pytest.mark.parametrize("stored", ["4000", "4000.00"])
@pytest.mark.parametrize("others", [[], [[1.5, "Other", 1.5]]])
def test_key_and_reference_find_either_stored_spelling(conn, tenant, stored, others):
    store(conn, stored)
    assert not any(imported(conn, padded([4000, "Sales"], [7, "New", 4000], [8, "Newer", 7], *others)))
    found = entities(conn, tenant)
    assert found.keys() - {"1.50"} == {stored, "7.00", "8.00"}
    assert found[stored] == {"code": stored, "name": "Sales", "parent": None}
    assert [found[key]["parent"] for key in ("7.00", "8.00")] == [stored, "7.00"]


def test_row_is_rejected_if_both_spellings_are_stored(conn, tenant):
    store(conn, "4000", "4000.00")
    [error] = imported(conn, padded([4000, "Sales"]))
    assert "matches several entities: spell it exactly" in error
    assert imported(conn, padded(["4000.00", "Padded"])) == [None]
    assert imported(conn, padded([4000, "Plain"]), unformatted=["code"]) == [None]
    assert {key: one["name"] for key, one in entities(conn, tenant).items()} == {"4000": "Plain", "4000.00": "Padded"}


def test_zeros_matter_in_a_key_that_no_format_has_padded(conn, tenant):
    store(conn, "1")
    store(conn, "1.0")
    assert entities(conn, tenant).keys() == {"1", "1.0"}
