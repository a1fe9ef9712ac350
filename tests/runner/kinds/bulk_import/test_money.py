"""A bare amount in a text cell is read like a number, and keeps its zeros. Everything else stays JSON."""

import pytest

from factories.cities import corrected_rejects, imported, nothing_is_stored, register_cities, stored, workbook
from factories.jobs import value
from factories.uploads import add_attribute, claimed_import, run_chunks, upload
from jobrunner.kinds.bulk_import import ImportFileError


@pytest.fixture(autouse=True)
def tenant(conn):
    tenant = register_cities(conn)
    city = value(conn, "select id from mdm.ddm_entity_type")
    add_attribute(conn, city, "price", "money")
    add_attribute(conn, city, "extra", "json")
    return tenant


@pytest.mark.parametrize("decimal", ["comma", None])
def test_amounts_follow_the_decimal_mark(conn, decimal):
    amounts = {"1.250": "1250", "3,20": "3.20", "1.234,50": "1234.50", "(2,00)": "-2.00", "+5": "5", "007": "7"}
    amounts |= {",50": "0.50", "-,5": "-0.5", "0": "0", "0,00": "0.00", "": "null"}
    amounts |= {'{"net": 1.250}': '{"net": 1.250}', "[1,250]": "[1, 250]", '"""1.250"""': '"1.250"'}
    text = "code;name;price;extra\n" + "".join(f"{at};N;{cell};1.250\n" for at, cell in enumerate(amounts))
    assert not any(imported(conn, text.encode(), decimal=decimal))
    assert stored(conn, "price") == {str(at): amount for at, amount in enumerate(amounts.values())}
    assert set(stored(conn, "extra").values()) == {"1.250"}


def test_ambiguous_amount_is_not_guessed(conn):
    with pytest.raises(ImportFileError, match=r"line 2: '1.250' can mean 1.250 or 1250: pass --decimal"):
        imported(conn, b"code;name;price\na;A;1.250\n")
    assert nothing_is_stored(conn)


@pytest.mark.parametrize(
    ("content", "decimal", "amount"),
    [
        (b"code;name;price;capital\na;A;1,250;maybe\n", "comma", "1.250"),
        (b"code;name;price;capital\na;A;1.250;maybe\n", "comma", "1250"),
        (b"code;name;price;capital\na;A;1.250;maybe\n", "point", "1.250"),
        (b'{"code": "a", "name": "A", "price": 1.250, "capital": "maybe"}', None, "1.250"),
        (b'{"code": "a", "name": "A", "price": 1.250, "capital": "maybe"}', "comma", "1.250"),
        (b'{"code": "a", "name": "A", "price": "1.250", "capital": "maybe"}', "comma", '"1.250"'),
        (b'{"code": "a", "name": "A", "price": {"n": 1.250}, "capital": "maybe"}', "comma", '{"n": 1.250}'),
    ],
)
def test_amount_keeps_its_digits_through_a_rejects_file(conn, tmp_path, content, decimal, amount):
    imported(conn, content, decimal=decimal)
    assert imported(conn, corrected_rejects(conn, tmp_path, b"maybe", b"yes")) == [None]
    assert stored(conn, "price") == {"a": amount}


def test_decimal_mark_applies_only_to_the_text_cells_of_a_workbook(conn):
    imported(conn, workbook(one=[["code", "name", "price"], ["a", "A", 1.125], ["b", "B", "1.125"]]), decimal="comma")
    assert stored(conn, "price") == {"a": "1.125", "b": "1125"}


def test_rejects_file_keeps_amounts_that_were_staged_in_sql(conn, tenant, tmp_path):
    prices = {"a": 1.125, "b": "1.250", "c": {"n": 1.5}}
    rows = [(key, {"name": "N", "capital": "maybe", "price": price}) for key, price in prices.items()]
    upload(conn, tenant, value(conn, "select id from mdm.ddm_entity_type"), rows)
    run_chunks(conn, claimed_import(conn))
    imported(conn, corrected_rejects(conn, tmp_path, b"maybe", b"yes"), key="entity_key")
    assert stored(conn, "price") == {"a": "1.125", "b": "1.250", "c": '{"n": 1.5}'}
