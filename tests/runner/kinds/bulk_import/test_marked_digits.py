"""A footnote mark or an old value that is struck out does not become part of a number or key."""

import io
from unittest.mock import Mock
from xml.etree.ElementTree import fromstring

import pytest
from openpyxl import Workbook
from openpyxl.cell.rich_text import CellRichText, TextBlock
from openpyxl.cell.text import InlineFont
from openpyxl.styles import Font

from factories.cities import corrected_rejects, imported, register_cities, stored
from factories.jobs import value
from factories.uploads import add_attribute
from jobrunner.kinds.bulk_import import marked_digits

RAISED = InlineFont(vertAlign="superscript")
STRUCK = InlineFont(strike=True)
BOLD = InlineFont(b=True)
HEADER = ["code", "name", "area_km2"]


@pytest.fixture(autouse=True)
def cities(conn):
    register_cities(conn)


def rich(*parts):
    return CellRichText(*(part if isinstance(part, str) else TextBlock(*part) for part in parts))


def book(*rows, struck=(), merged=None, header=HEADER):
    workbook = Workbook()
    sheet = workbook.active
    for row in [header, *rows]:
        sheet.append(row)
    for cell in struck:
        sheet[cell].font = Font(strike=True)
    if merged:
        sheet.merge_cells(merged)
    out = io.BytesIO()
    workbook.save(out)
    return out.getvalue()


def marked(column, text):
    return (
        f"column '{column}': '{text}' has superscript or struck-out digits: "
        "enter only the value, in a plain font, or remove the row"
    )


def test_numbers_and_keys_with_marked_digits_are_rejected(conn):
    content = book(
        ["a", "A", rich("120", (RAISED, "2"))],
        ["b", "B", rich((STRUCK, "120"), "99")],
        ["c", "C", rich("120", (BOLD, "99"))],  # Excel gives the font of the first part to the cell
        ["d", "D", 120],
        [rich("4711", (RAISED, "1")), "E", 1],
        [rich("item", (RAISED, "2")), "F", 1],
        struck=["C4", "C5"],
    )
    numbers = [marked("area_km2", text) for text in ("1202", "12099", "12099", "120")]
    assert imported(conn, content) == [*numbers, marked("code", "47111"), marked("code", "item2")]
    assert stored(conn, "code") == {}


@pytest.mark.parametrize(("before", "is_marked"), [("5 km", False), ("5km", False), ("akm", True), ("item", True)])
def test_only_the_end_of_a_long_cell_is_searched_for_a_unit(monkeypatch, before, is_marked):
    raised = fromstring('<rPr><vertAlign val="superscript"/></rPr>')
    runs = [(" m", None), ("2", raised)] * 1000 + [(before, None), ("2", raised)]
    text = "".join(part for part, _ in runs)
    pattern = Mock(wraps=marked_digits.SQUARE_OR_CUBIC)
    monkeypatch.setattr(marked_digits, "SQUARE_OR_CUBIC", pattern)
    assert marked_digits.rich_text(text, runs).has_marked_digits is is_marked
    assert sum(len(call.args[0]) for call in pattern.search.call_args_list) < 2 * len(text)


def test_other_formatting_is_ignored(conn):
    content = book(
        ["a", rich("1 m", (RAISED, "2")), rich("1", (BOLD, "20"))],
        [rich("m", (RAISED, "2")), rich((STRUCK, "1"), "2"), rich((InlineFont(strike=False), "7"), "0")],
        [rich("CO", (InlineFont(vertAlign="subscript"), "2")), "Gas 1", None],
        [rich("1", (RAISED, "st")), "First", 1],
        struck=["B4", "C4"],
    )
    assert imported(conn, content) == [None] * 4
    assert stored(conn, "area_km2") == {"a": "120", "m2": "70", "CO2": "null", "1st": "1"}


def test_repeated_header_may_have_a_superscript(conn):
    header = ["code", "name", rich("area_k", "m", (RAISED, "2 "))]
    assert imported(conn, book(["a", "A", 1], header, ["b", "B", 2], header=header)) == [None, None]


def test_merged_cell_rejects_each_of_its_rows(conn):
    content = book(["a", "A", rich("120", (RAISED, "2"))], ["b", "B"], merged="C2:C3")
    assert imported(conn, content) == [marked("area_km2", "1202")] * 2


@pytest.mark.parametrize(("option", "area"), [("unformatted", "120"), ("ignore", None)])
def test_column_that_is_struck_out_by_design_can_pass(conn, option, area):
    assert imported(conn, book(["a", "A", 120], struck=["C2"]), **{option: ["area_km2"]}) == [None]
    assert stored(conn, "area_km2") == {"a": area}


def test_struck_out_row_leaves_its_entity_and_the_other_rows_alone(conn):
    imported(conn, book([4711, "A", 1], [4712, "B", 2]))
    rows = [4711, "A", 10], [4712, "B", 20]
    errors = imported(conn, book(*rows, struck=["A2", "B2", "C2"]))
    assert errors == [f"{marked('code', '4711')}; {marked('area_km2', '10')}", None]
    assert stored(conn, "area_km2") == {"4711": "1", "4712": "20"}
    assert imported(conn, book(*rows, struck=["B2"])) == [None, None]
    assert stored(conn, "area_km2") == {"4711": "10", "4712": "20"}


@pytest.mark.parametrize("data_type", ["integer", "decimal", "money", "reference", "multi_reference"])
def test_each_type_of_number_and_reference_is_checked(conn, data_type):
    add_attribute(conn, value(conn, "select id from mdm.ddm_entity_type"), "other", data_type)
    content = book(["a", "A", rich("120", (RAISED, "2"))], header=["code", "name", "other"])
    assert imported(conn, content) == [marked("other", "1202")]


def test_rejects_pass_only_when_corrected(conn, tmp_path):
    imported(conn, book(["a", "A", rich("120", (RAISED, "2"))], [rich("7", (RAISED, "1")), "B", 1]))
    rejects = corrected_rejects(conn, tmp_path, b"", b"")
    assert all(imported(conn, rejects))
    for wrong, right in ((b"1202", b"120"), (b"71", b"7")):
        rejects = rejects.replace(b'''"{""error"": ""'%s' has superscript or struck-out digits""}"''' % wrong, right)
    assert imported(conn, rejects) == [None, None]
    assert stored(conn, "area_km2") == {"a": "120", "7": "1"}
