"""Keys of several columns."""

import io
from itertools import product

import pytest
from openpyxl import load_workbook

from factories.cities import corrected_rejects, imported, register_cities, stage, stored, workbook
from factories.jobs import value
from factories.uploads import add_attribute, claimed_import, entities, run_chunks
from jobrunner.kinds.bulk_import import ImportFileError, import_file
from jobrunner.kinds.bulk_import.keys import WHITE_SPACE, join_key, split_key

KEY = ["land", "code"]
NO_LAND = "a part of the key is missing: fill in 'land'"


@pytest.fixture
def tenant(conn):
    return register_cities(conn)


def notes(conn, file, key):
    return import_file(conn, file, tenant="Acme", entity_type="city", key=key).notes


def test_different_parts_never_give_the_same_key():
    texts = ["".join(letters) for size in (1, 2, 3) for letters in product("a|\\", repeat=size)]
    for parts in product([*texts, "a\\\nb"], repeat=2):
        assert split_key(join_key(parts)) == list(parts)


def test_parts_are_trimmed_as_the_database_trims_keys(conn):
    query = """select string_agg(chr(n), '') from generate_series(1, 65535) n
               where case when n not between 55296 and 57343 then mdm._clean_text(chr(n)) = '' end"""
    assert set(value(conn, query)) == set(WHITE_SPACE)


def test_parts_match_like_keys_and_references_can_name_them(conn, tenant):
    city = value(conn, "select id from mdm.ddm_entity_type")
    add_attribute(conn, city, "twin", reference_type_id=city)
    imported(conn, "code,land,name\n1,Ré,A\n2,Ré,B\nb|c,a,C\nc,a|b,D\n".encode(), key=KEY)
    assert imported(conn, "Land,Code,name,twin\nre\u0301\u200b, 1,New,A\\|B|c\n".encode(), key=KEY) == [None]
    assert stored(conn, "name") == {"Ré|1": '"New"', "Ré|2": '"B"', r"a|b\|c": '"C"', r"a\|b|c": '"D"'}
    assert entities(conn, tenant)["Ré|1"] == {"code": "1", "name": "New", "twin": r"a\|b|c"}


def test_rejected_rows_keep_their_parts(conn, tenant, tmp_path):
    text = b"land,code,name,capital\n,1,A,\n,1,A,\nd|e,2,B,maybe\nde,3,Old,\nDE,3,C,\nde,#N/A,D,\n"
    errors = imported(conn, text, key=KEY)
    assert errors[:2] == [NO_LAND, NO_LAND]
    assert errors[-1] == "the key is an error: #N/A"
    corrected = corrected_rejects(conn, tmp_path, b",1,A", b"fr,1,A")  # A gets its missing land
    corrected = corrected.replace(b"maybe", b"no")  # B gets a valid boolean
    corrected = corrected.replace(b"#N/A", b"4")  # D gets a code instead of the spreadsheet's error
    imported(conn, corrected, key=KEY)
    assert stored(conn, "name") == {"fr|1": '"A"', r"d\|e|2": '"B"', "DE|3": '"C"', "de|4": '"D"'}


def test_corrected_record_still_merges(conn, tenant, tmp_path):
    imported(conn, b"land,code,name\nde,1,Kept\n", key=KEY)
    records = b'{"land": "fr", "code": 2, "name": "B"}\n{"land": "de", "area_km2": 1.125}\n'
    staged = import_file(conn, io.BytesIO(records), tenant=tenant, entity_type="city", key=KEY, merge=True)
    assert staged.notes == ("1 row will be rejected, in line 2: a part of the key is missing: fill in 'code'",)
    run_chunks(conn, claimed_import(conn))
    assert imported(conn, corrected_rejects(conn, tmp_path, b",de,", b",de,1"), key=KEY) == [None]
    assert entities(conn, tenant)["de|1"] == {"code": "1", "name": "Kept", "area_km2": 1.125}


def test_merged_cell_may_share_a_part_but_not_the_whole_key(conn, tenant):
    book = load_workbook(io.BytesIO(workbook(one=[[*KEY, "name"], [49, 1, "A"], [None, 2, "B"], [None, None, "C"]])))
    book["one"].merge_cells("A2:A4")
    book["one"].merge_cells("B3:B4")
    file = io.BytesIO()
    book.save(file)
    assert "merged with the one above" in imported(conn, file, key=KEY)[2]
    assert stored(conn, "name") == {"00049|1": '"A"', "00049|2": '"B"'}


@pytest.mark.parametrize("parts", ["de,Total", "Total,all"])
def test_total_in_any_part_gets_a_note(conn, tenant, parts):
    file = io.BytesIO(f"land,code,name\nde,1,A\n{parts},B\n".encode())
    assert "if it is a sum, remove it" in notes(conn, file, KEY)[0]


def test_part_that_a_format_pads_warns_of_duplicates(conn, tenant):
    imported(conn, b"land,code,name\nde,250,Old\n", key=KEY)
    book = load_workbook(io.BytesIO(workbook(one=[[*KEY, "name"], ["de", 250, "New"]])))
    book["one"]["B2"].number_format = "0.00"
    file = io.BytesIO()
    book.save(file)
    imported(conn, file, key=KEY, unformatted=["code"])
    assert stored(conn, "name") == {"de|250": '"New"'}
    assert "created again" in notes(conn, file, KEY)[1]


@pytest.mark.parametrize(
    ("key", "message"),
    [
        (KEY, "no column 'land': set --key-part to one of 'code', 'name'"),
        (["code", "Code"], "twice"),
        ([], "no column"),
    ],
)
def test_wrong_parts_are_refused(conn, tenant, key, message):
    with pytest.raises(ImportFileError, match=message):
        stage(conn, b"code,name\na,A\n", key=key)
