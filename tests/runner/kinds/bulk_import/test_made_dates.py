"""Dates that a spreadsheet has made of texts by mistake are not stored, and real dates are."""

import io
import json
from datetime import date, datetime

import pytest
from openpyxl import Workbook

from factories.cities import corrected_rejects, imported, nothing_is_stored, register_cities, stored
from factories.jobs import value
from factories.uploads import add_attribute
from jobrunner.kinds.bulk_import import ImportFileError

MARCH_4 = date(2026, 3, 4)


@pytest.fixture(autouse=True)
def attributes(conn):
    register_cities(conn)
    conn.execute("update mdm.ddm_entity_type_attribute set required = false")
    city = value(conn, "select id from mdm.ddm_entity_type")
    add_attribute(conn, city, "seen", "timestamp")
    add_attribute(conn, city, "sizes", "multi_enum")


def sheet(column, cells, number_format="dd/mm/yyyy"):
    """A workbook with the keys k0, k1 and so on, and these cells in a column."""
    book, out = Workbook(), io.BytesIO()
    book.active.append(["code", column])
    for at, cell in enumerate(cells):
        book.active.append([f"k{at}", cell])
        book.active.cell(at + 2, 2).number_format = number_format
    book.save(out)
    return out.getvalue()


def values(conn, attribute):
    return [json.loads(text) for _, text in sorted(stored(conn, attribute).items())]


@pytest.mark.parametrize(
    ("column", "cells", "dates"),
    [
        ("founded", [MARCH_4, "25/04/2026", "26/04/2026"], None),
        ("founded", [MARCH_4, "25/04/2026", "26/04/2026"], "dmy"),
        ("founded", [MARCH_4, "04-25-2026", "04-26-2026", "3-4-1850"], None),
        ("seen", [datetime(2026, 3, 4, 9), "25/04/2026 09:00", "26/04/2026 09:00"], None),
    ],
)
def test_half_converted_column_stops_the_import(conn, column, cells, dates):
    with pytest.raises(ImportFileError, match=r"the date 2026-03-04 in line 2 .* line 3, .* swapped day and month"):
        imported(conn, sheet(column, cells), dates=dates)
    assert nothing_is_stored(conn)


def test_file_that_the_workbook_was_made_from_has_the_right_dates(conn):
    imported(conn, b"code,founded\na,03/04/2026\nb,25/04/2026\nc,26/04/2026\n")
    assert values(conn, "founded") == ["2026-04-03", "2026-04-25", "2026-04-26"]


@pytest.mark.parametrize(
    ("cells", "options", "last"),
    [
        ([date(2026, 3, 1), "31/12/9999", "31/12/9999"], {}, "9999-12-31"),
        ([date(2026, 3, 1), "25/04/1850", "26/04/1851"], {}, "1851-04-26"),
        (["2026-03-04", "25/04/2026", "26/04/2026"], {}, "2026-04-26"),
        ([MARCH_4, "25.04.2026", "26.04.2026"], {}, "2026-04-26"),
        ([MARCH_4, "25/04/2026", "26/04/2026", date(2026, 3, 13)], {}, "2026-03-13"),
        ([MARCH_4, "25/04/2026", "26/04/2026", "05/04/2026"], {}, "2026-04-05"),
        ([date(2026, 3, 3), "25/04/2026", "26/04/2026"], {}, "2026-04-26"),
        ([date(2026, 3, 1), "31/12/9999", "31/12/2099"], {"unformatted": ["founded"]}, "2099-12-31"),
    ],
)
def test_right_dates_beside_texts_are_stored(conn, cells, options, last):
    assert not any(imported(conn, sheet("founded", cells), **options))
    assert values(conn, "founded")[0] == str(cells[0])
    assert values(conn, "founded")[-1] == last


@pytest.mark.parametrize(
    ("column", "number_format", "result"),
    [
        ("founded", "d-mmm", "2026-03-04"),
        ("seen", "d-mmm", "2026-03-04T00:00:00"),
        ("name", "d-mmm-yy", "2026-03-04"),
        ("sizes", "d-mmm-yy", ["2026-03-04"]),
    ],
)
def test_date_that_is_meant_is_stored(conn, column, number_format, result):
    assert imported(conn, sheet(column, [MARCH_4], number_format)) == [None]
    assert values(conn, column) == [result]


@pytest.mark.parametrize("key", ["code", "name", ["code", "name"]])
def test_date_without_a_year_in_a_text_or_key_passes_only_with_the_option(conn, tmp_path, key):
    content = sheet("name", [MARCH_4], "d-mmm")
    [error] = imported(conn, content, key=key)
    assert error.endswith("import the original file with --unformatted 'name'")
    [again] = imported(conn, corrected_rejects(conn, tmp_path, b"", b""), key=key)
    assert again is not None
    assert stored(conn, "name") == {}
    assert imported(conn, content, key=key, unformatted=["name"]) == [None]
    assert values(conn, "name") == ["2026-03-04"]
