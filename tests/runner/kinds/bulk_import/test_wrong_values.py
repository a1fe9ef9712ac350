"""A value that is probably wrong rejects its row until it is corrected, and ordinary values that resemble it pass."""

import csv
import io
import json
from datetime import date

import pytest
from openpyxl import Workbook, load_workbook

from factories.cities import imported, nothing_is_stored, register_cities, stored
from factories.jobs import value
from factories.uploads import add_attribute
from jobrunner.kinds.bulk_import import ImportFileError, db
from jobrunner.kinds.bulk_import.export import export_rejects


@pytest.fixture(autouse=True)
def attributes(conn):
    register_cities(conn)
    city = value(conn, "select id from mdm.ddm_entity_type")
    conn.execute("update mdm.ddm_entity_type_attribute set required = false")
    for key, data_type in {"ean": "text", "sizes": "multi_enum", "price": "money", "stock": "number"}.items():
        add_attribute(conn, city, key, data_type)
    add_attribute(conn, city, "twin", "text", reference_type_id=city)


@pytest.fixture(params=["xlsx", "csv"])
def rejects(conn, tmp_path, request):
    """Return the rejects of the latest import, with new texts in some columns of the last row."""

    def export(**corrections):
        path = tmp_path / f"rejects.{request.param}"
        export_rejects(conn, *db.list_imports(conn), path)
        if not corrections:
            return path.read_bytes()
        if request.param == "xlsx":
            header, *rows = map(list, load_workbook(path).active.values)
        else:
            header, *rows = csv.reader(io.StringIO(path.read_text("utf-8-sig")))
        for column, text in corrections.items():
            rows[-1][header.index(column)] = text
        return saved([header, *rows], request.param)

    return export


def saved(rows, form):
    """A cell of a workbook may be a number with its format."""
    if form == "json":
        return json.dumps([dict(zip(rows[0], row, strict=True)) for row in rows[1:]]).encode()
    if form == "csv":
        text = io.StringIO()
        csv.writer(text).writerows(rows)
        return text.getvalue().encode()
    book, out = Workbook(), io.BytesIO()
    for line, row in enumerate(rows, 1):
        for column, cell in enumerate(row, 1):
            content, number_format = cell if isinstance(cell, tuple) else (cell, "General")
            book.active.cell(line, column, content).number_format = number_format
    book.save(out)
    return out.getvalue()


def values(conn, attribute):
    return {key: json.loads(text or "null") for key, text in stored(conn, attribute).items()}


COMMA = {"list_separator": ","}


@pytest.mark.parametrize(
    ("form", "column", "cell", "options", "remedy", "typed", "result"),
    [
        ("csv", "ean", "4.00638E+12", {}, "enter all its digits", "4006381333931", "4006381333931"),
        ("xlsx", "ean", "3,4012345E+017", {}, "enter all its digits", "340123451234567891", "340123451234567891"),
        ("csv", "ean", "-4,97077E+12", {}, "enter all its digits", "+49-7077-123456", "+49-7077-123456"),
        ("xlsx", "ean", (date(2026, 3, 4), "d-mmm"), {}, "enter it again, as text", "3-4", "3-4"),
        ("xlsx", "sizes", (date(2026, 3, 4), r"d\-mmm"), {}, "enter it again, as text", "3-4", ["3-4"]),
        ("json", "ean", "2.5E+12", {}, "leave out the plus sign", "2.5E12", "2.5E12"),
        ("xlsx", "ean", 3.40123451234567e17, {}, "enter all of them", "340123451234567891", "340123451234567891"),
        ("xlsx", "sizes", 4111111111111110, {}, "enter all of them", "4111111111111110", ["4111111111111110"]),
        ("xlsx", "sizes", "4.00638E+12", {}, "enter all its digits", "4006381333931", ["4006381333931"]),
        ("xlsx", "sizes", 38.4, COMMA, "enter it again, as text", "38,40", ["38", "40"]),
        ("xlsx", "sizes", 38.5, COMMA, "enter it again, as text", "38.5", ["38.5"]),
        ("xlsx", "sizes", "red\nblue", COMMA, "separate its values with ','", "red,blue", ["red", "blue"]),
        ("csv", "sizes", "red; blue", COMMA, "write a JSON list", '["red; blue"]', ["red; blue"]),
        ("json", "sizes", "red\nblue", COMMA, "separate its values with ','", "red,blue", ["red", "blue"]),
    ],
    ids=range(14),
)
def test_cell_is_rejected_until_it_is_corrected(conn, rejects, form, column, cell, options, remedy, typed, result):
    imported(conn, b"code,name\na,Old\n")
    errors = imported(conn, saved([["code", "name", column], ["b", "B", "x"], ["a", "New", cell]], form), **options)
    assert errors[0] is None
    assert remedy in errors[1]
    [again] = imported(conn, rejects())
    assert remedy in again
    assert values(conn, "name")["a"] == "Old"
    assert imported(conn, rejects(**{column: typed})) == [None]
    assert values(conn, column)["a"] == result
    assert values(conn, "name")["a"] == "New"


@pytest.mark.parametrize("text", ["2E5", "1.00E+12", "1.5E+03", "6.02E+23", "Null", "null", "NULL AG"])
def test_text_that_resembles_a_marker_is_stored(conn, text):
    imported(conn, saved([["code", "name"], [f"key {text}", text], ["Null", "Mr"]], "csv"))
    assert values(conn, "name") == {f"key {text}": text, "Null": "Mr"}


def test_code_is_rejected_whatever_digits_it_has_lost(conn):
    codes = {"a": f"{1000000123456:G}", "b": f"{61109010140000071219812874:G}"}
    assert codes == {"a": "1E+12", "b": "6.1109E+25"}
    errors = imported(conn, saved([["code", "ean"], *codes.items()], "csv"))
    assert ["has rounded" in error for error in errors] == [True, True]


def test_long_number_that_ends_in_zero_is_exact_beside_another_exact_one(conn):
    rows = [["code", "ean"], ["a", 4111111111111110], ["b", 4111111111111111], ["c", 3.40123451234567e17]]
    assert "has lost digits" in imported(conn, saved(rows, "xlsx"))[2]
    assert values(conn, "ean") == {"a": "4111111111111110", "b": "4111111111111111"}


def test_correcting_the_shape_of_a_row_lets_no_wrong_value_pass(conn, rejects):
    imported(conn, saved([["code", "name", "ean"], ["#REF!", "'+49 30", 3.40123451234567e17]], "xlsx"))
    assert "has lost digits" in imported(conn, rejects(code="a"))[0]
    imported(conn, rejects(ean="1"))
    assert values(conn, "name") == {"a": "+49 30"}


# -- the markers of exports


@pytest.mark.parametrize(("form", "marker"), [("csv", r"\N"), ("xlsx", "NULL")])
@pytest.mark.parametrize("is_text", [False, True])
def test_null_marker_rejects_its_row_until_the_option_says_what_it_means(conn, rejects, form, marker, is_text):
    content = saved([["code", "name", "sizes"], ["a", "Ann", "S"], ["b", marker, marker]], form)
    errors = imported(conn, content)
    assert errors[0] is None
    assert f"pass --null '{marker}' if so, or --null '' for the text" in errors[1]
    assert all(imported(conn, rejects()))
    for file in rejects(), content:
        assert not any(imported(conn, file, null=["" if is_text else marker]))
        assert values(conn, "name")["b"] == (marker if is_text else None)
        assert values(conn, "sizes")["b"] == ([marker] if is_text else None)


def test_null_is_no_key_and_no_part_of_one(conn, rejects):
    assert "--null" in imported(conn, b"code,name\nNULL,A\n")[0]
    assert "--null" in imported(conn, b"code,name\na,NULL\n", key=["code", "name"])[0]
    imported(conn, rejects(), key=["code", "name"], null=[""])
    assert values(conn, "name") == {"a|NULL": "NULL"}


def test_null_is_a_text_in_a_file_with_another_way_to_say_no_value(conn):
    imported(conn, b'{"code": "a", "name": "NULL"}')
    imported(conn, b"code,name\nb,NULL\nc,\\N\n", null=[r"\N"])
    assert values(conn, "name") == {"a": "NULL", "b": "NULL", "c": None}


@pytest.mark.parametrize(("marker", "ean"), [("", r"\N"), (r"\N", None)])
def test_null_stays_a_text_in_a_row_that_is_rejected_for_another_cell(conn, rejects, marker, ean):
    imported(conn, b"code,name,ean,capital\na,NULL,1,maybe\n", null=[marker])
    assert "--null" not in imported(conn, rejects())[0]
    assert imported(conn, rejects(capital="yes", ean=r"\N")) == [None]
    assert values(conn, "name") == {"a": "NULL"}
    assert values(conn, "ean") == {"a": ean}


def test_apostrophes_are_removed_once(conn, rejects):
    imported(conn, b"code,ean,stock,sizes,capital\na,'4006381333931,'-5,'038,maybe\n")
    imported(conn, rejects(capital="yes"))
    assert [values(conn, name)["a"] for name in ("ean", "stock", "sizes")] == ["4006381333931", -5, ["038"]]
    imported(conn, b"""{"code": "a", "ean": "'007", "capital": "maybe"}""")
    imported(conn, rejects(capital="yes"))
    assert values(conn, "ean") == {"a": "'007"}


def test_references_still_find_keys_that_look_like_markers(conn):
    keys = ["'4006381333931", "NULL", "0.19", "4111111111111110"]
    imported(conn, saved([["code"], *zip(keys)], "json"))
    rows = zip("abcd", [*keys[:2], (0.19, "0%"), 4111111111111110], strict=True)
    assert not any(imported(conn, saved([["code", "twin"], *rows], "xlsx")))
    assert [values(conn, "twin")[key] for key in "abcd"] == keys


# -- cells that contradict an option


@pytest.mark.parametrize(
    ("column", "cells", "options", "choices", "results"),
    [
        ("stock", ["12.50", "1.259"], {"decimal": "comma"}, ["1,2590", "1259"], [1.259, 1259]),
        ("price", ["12,50", "1,259"], {"decimal": "point"}, ["1259", "1.2590"], [1259, 1.259]),
        ("founded", ["01/31/2026", "03/04/2026"], {"dates": "dmy"}, ["2026-04-03", "2026-03-04"], None),
    ],
)
@pytest.mark.parametrize("chosen", [0, 1])
def test_ambiguous_cell_is_rejected_if_its_column_contradicts_the_option(
    conn, rejects, column, cells, options, choices, results, chosen
):
    errors = imported(conn, saved([["code", column], *zip("ab", cells, strict=True)], "csv"), **options)
    assert f"'{cells[1]}' is ambiguous, because '{cells[0]}' in line 2 contradicts --" in errors[1]
    assert errors[1].endswith(f"write {choices[0]} or {choices[1]}")
    assert imported(conn, rejects())[-1]
    imported(conn, rejects(**{column: choices[chosen]}))
    assert values(conn, column)["b"] == (results or choices)[chosen]


@pytest.mark.parametrize(
    "cells", [["31.01.2026"], ["31/01/2026", *["01/31/2026"] * 100]], ids=["another separator", "a typo"]
)
def test_option_settles_a_cell_despite_one_that_says_nothing_about_it(conn, cells):
    errors = imported(conn, saved([["code", "founded"], *enumerate(cells), ["a", "03/04/2026"]], "csv"), dates="mdy")
    assert sum(map(bool, errors)) == 1
    assert values(conn, "founded")["a"] == "2026-03-04"


# -- totals and headers

ARTICLES = "code;name;stock\na;A;12\nb;B;30\nc;C;5\n"


@pytest.mark.parametrize(
    ("text", "totals"),
    [
        (ARTICLES + "Total;;47\n", [5]),
        (ARTICLES + "Summe:;all warehouses;47\nprinted today;;\n", [5]),
        (ARTICLES + "Total;3 articles;\n", [5]),
        (ARTICLES + "Subtotal;;47\nd;D;1\ne;E;2\nSubtotal;;3\nGrand total;;50\n", [5, 8, 9]),
        ("code;stock\nTotal;42\na;12\nb;30\n", [2]),
        ("code;stock\na;5\nTOTAL;5\n", [3]),
        ("code;price\na;1.000,33\nb;0,33\nc;0,33\nGesamt;1.001,00\n", [5]),
        ("code;stock\n" + "".join(f"k{at};2\n" for at in range(450)) + "Total;900\n", [452]),
        (ARTICLES + "Total;TotalEnergies;9\n", []),
        ("code;name;stock\nShell;Shell plc;1\nBP;BP plc;2\nTotal;TotalEnergies;3\n", []),
        ("code;stock\nShell;0\nBP;0\nAral;0\nTotal;0\n", []),
        ("code;price\nShell;1,79\nTotal;1,79\nBP;1,81\n", []),
        ("code;stock\nEUR;1\nUSD;1,1\nSUM;13500\n", []),
        ("code\nShell\nTotal\n", []),
    ],
    ids=range(14),
)
def test_row_is_a_total_only_if_it_adds_up(conn, text, totals):
    errors = imported(conn, text.encode())
    assert [line for line, error in enumerate(errors, 2) if error] == totals
    assert all("adds up other rows" in error for error in filter(None, errors))


@pytest.mark.parametrize(("key", "stored_key"), [("code", "Total"), (["name", "code"], "DE|Total")])
def test_total_stays_rejected_until_its_key_is_entered_again(conn, rejects, key, stored_key):
    rows = [["code", "name", "stock"], ["a", "DE", 0.1], ["b", "DE", 0.2], ["c", "DE", 0.4], ["Total", "DE", 0.7]]
    assert "enter 'Total' again in the rejects file" in imported(conn, saved(rows, "xlsx"), key=key)[-1]
    assert "missing" in imported(conn, rejects(), key=key)[0]
    assert imported(conn, rejects(code="Total"), key=key) == [None]
    assert values(conn, "stock")[stored_key] == 0.7


def test_last_row_that_looks_like_a_header_is_rejected_until_the_option_makes_it_data(conn, rejects):
    content = b"code,name\na,Ann\nname,Code\n"
    assert "if it is data, pass --header-line" in imported(conn, content)[1]
    assert "looks like a header" in imported(conn, rejects())[0]
    assert imported(conn, rejects(), header_line=1) == [None]
    assert imported(conn, content, header_line=1) == [None, None]


def test_second_header_is_rejected_although_the_first_is_given(conn, rejects):
    errors = imported(conn, b"Title\ncode,name,ean\na,Ann,1\ncode,ean,name\n", header_line=2)
    assert "import the rejects file with --header-line 1" in errors[1]
    assert imported(conn, rejects(), header_line=1) == [None]


@pytest.mark.parametrize("header", ["code,ean,name", "Name,Code,EAN", "code,name,twin", "code,ean"])
@pytest.mark.parametrize("header_line", [None, 2])
def test_rows_below_a_header_that_moves_columns_are_not_read_under_the_first(conn, header, header_line):
    content = f"Title\ncode,name,ean\na,Ann,1\n{header}\nb,2,Bob\n".encode()
    with pytest.raises(ImportFileError, match=r"line 4 is a header .* above it, or import each table"):
        imported(conn, content, header_line=header_line)


def test_rows_below_a_translated_header_are_read(conn):
    errors = imported(conn, b"code,name,ean,stock\nCode,Name,EAN,Bestand\na,Ann,1,2\n", header_line=1)
    assert "looks like a header" in errors[0]
    assert values(conn, "stock") == {"a": 2}


# -- percentages


def test_text_keeps_the_percent_sign_and_a_key_its_spelling(conn):
    cells = [(0.19, "0%"), (0.055, "0%"), (-1, "0.00%"), (0, "0%"), (19, '0"%"')]
    content = saved([["code", "name", "sizes"], *([cell] * 3 for cell in cells)], "xlsx")
    assert not any(imported(conn, content, list_separator=","))
    assert values(conn, "name") == {"0.19": "19%", "0.055": "5.5%", "-1": "-100%", "0": "0%", "19%": "19%"}
    assert values(conn, "sizes")["0.19"] == ["19%"]
    imported(conn, content, unformatted=["name"])
    assert values(conn, "name")["0.19"] == "0.19"


@pytest.mark.parametrize(("column", "plain"), [("stock", 19), ("price", 19), ("stock", "19")])
def test_column_of_percentages_and_plain_numbers_is_refused(conn, column, plain):
    content = saved([["code", column], ["a", plain], ["b", (0.19, "0%")]], "xlsx")
    with pytest.raises(ImportFileError, match=f"19% in line 3, .* and 19 in line 2: .* --unformatted '{column}'"):
        imported(conn, content)
    assert nothing_is_stored(conn)
    imported(conn, content, unformatted=[column])
    assert values(conn, column) == {"a": 19, "b": 0.19}


def test_column_with_one_scale_is_stored(conn):
    imported(conn, saved([["code", "stock"], *enumerate([(0.19, "0%"), (1.5, "0%"), 0, 0.07, None])], "xlsx"))
    assert values(conn, "stock") == {"0": 0.19, "1": 1.5, "2": 0, "3": 0.07, "4": None}
