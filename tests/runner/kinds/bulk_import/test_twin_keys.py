"""A key that a spreadsheet reads like a stored one does not become a second entity."""

import io

import pytest

from factories.cities import imported, stored
from factories.entities import make_type
from factories.jobs import make_tenant, value
from jobrunner.kinds.bulk_import import db, preview_file
from jobrunner.kinds.bulk_import.export import export_rejects

ADVICE = "spell both alike, or if it is another entity, import the rejects file alone with --exact-keys, once"
STORED = ["004711", "1.10", "2.0", "03.50", "00", "0.50", "0" * 17 + "8", "DE|01", "05|007", "X|6.10"]
STORED += ["900", "0A1", "A01", "1.2.30", "7.10|X", "06.500|X", "4.0|X", "-05", "417", "+4930", "8.1", "9,50", "1,125"]
STORED += ["2250", "+049", "+0043", "+6,5", "12.00|X", "13,00|X", "0,285", "3,250.50", "4.250,5"]
STORED += ["5E003", "20e2", "03E04", "77E0", "X|6E2", "8000", "4E4|01"]
# A new key, and the stored key that it is taken for.
LOST = {"4711": "004711", "1.1": "1.10", "2": "2.0", "3.5": "03.50", "0": "00", "0.5": "0.50", "8": "0" * 17 + "8"}
LOST |= {"DE|1": "DE|01", "5|7": "05|007", "X|6.1": "X|6.10", "7.1|X": "7.10|X", "6.5|X": "06.500|X"}
LOST |= {"04711": "004711", "00417": "417", "+417": "417", "4930": "+4930", "08.10": "8.1", "4|X": "4.0|X", "-5": "-05"}
LOST |= {"de|001": "DE|01", "9,5": "9,50", "9.5": "9,50", "1125": "1,125", "2.250": "2250", "000": "00"}
LOST |= {"49": "+049", "43": "+0043", "6.5": "+6,5", "12|X": "12.00|X", "13|X": "13,00|X", "285": "0,285"}
LOST |= {"3250.5": "3,250.50", "4250,5": "4.250,5"}
LOST |= {"5000": "5E003", "2000": "20e2", "30000": "03E04", "77": "77E0"}
LOST |= {"X|600": "X|6E2", "8e+03": "8000", "4E4|1": "4E4|01"}
OTHERS = ["9", "90", "47110", "1.100", "8.10", "417.0", "7.100|X", "A1", "1.2.3", "FR|1", "7.1|Y", "5", "1", "81"]
OTHERS += ["500", "5E004", "50E2", "5E3", "5F003", "40E3|01", "1E999", "1E99999", "8E3", "0077", "0E00"]


@pytest.fixture(autouse=True)
def city(conn):
    make_tenant(conn, "Acme")
    return make_type(conn, "city", other=["code", "name"])


def rejects(conn, folder):
    [rejecting] = [one for one in db.list_imports(conn) if one.rows_rejected]
    export_rejects(conn, rejecting, folder / "rejects.csv")
    return (folder / "rejects.csv").read_bytes()


def lost(stored_key, key):
    return f'entity_key and the stored key "{stored_key}" are the same number to a spreadsheet, got "{key}": {ADVICE}'


def store(conn, city, others):
    conn.execute(
        """insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key)
           select mdm.find_tenant('Acme'), %s, unnest(%s::text[])""",
        (city, STORED + [f"other{number}" for number in range(others)]),
    )


def test_small_file_looks_up_the_spellings_of_its_key(conn, city):
    store(conn, city, others=300)
    assert imported(conn, b"code,name\n49,New\n") == [lost("+049", "49")]


@pytest.mark.parametrize(
    "way",
    ["reads the type", *(pytest.param(way, marks=pytest.mark.slow) for way in ("uses the index", "has no index"))],
)
def test_each_way_finds_the_same_stored_keys(conn, city, way):
    store(conn, city, others=0 if way == "reads the type" else 6500)
    with conn.transaction(force_rollback=True):
        if way == "has no index":
            conn.execute("drop index mdm.ix_ddm_entity_key_spelling")
        for key in [*LOST, *OTHERS]:
            file = io.BytesIO(f"code;name\n{key};New\n".encode())
            preview = preview_file(conn, file, tenant="Acme", entity_type="city", key="code")
            assert [one["error"] for one in preview.errors] == ([lost(LOST[key], key)] if key in LOST else []), key


def test_rows_update_their_entities_once_the_zeros_are_written(conn, tmp_path):
    imported(conn, b"code,name\n004711,Old\n004712,Old\n5000,Old\n")
    errors = imported(conn, b"code,name\n4711,New\n4712,New\n5000,New\n")
    assert errors == [lost("004711", "4711"), lost("004712", "4712"), None]
    error = f"entity_key and the stored key are the same number to a spreadsheet: {ADVICE}"
    assert value(conn, "select report -> 'errors' from mdm.aa_import where rows_rejected > 0") == [
        {"error": error, "rows": 2, "first_row": 2}
    ]
    assert imported(conn, rejects(conn, tmp_path).replace(b",471", b",00471")) == [None, None]
    assert stored(conn, "name") == dict.fromkeys(["004711", "004712", "5000"], '"New"')


def test_nightly_file_passes_once_its_rejects_are_imported_with_exact_keys(conn, tmp_path):
    imported(conn, b"code,name\n0100,Old\nAB-1,Old\n")
    nightly = b"code,name\n100,Other\nab-1,New\n"
    assert imported(conn, nightly) == [lost("0100", "100"), None]
    assert imported(conn, rejects(conn, tmp_path), exact_keys=True) == [None]
    assert imported(conn, nightly) == [None, None]
    assert stored(conn, "name") == {"0100": '"Old"', "100": '"Other"', "AB-1": '"New"'}


def test_file_with_both_keys_means_two_entities(conn):
    imported(conn, b"code,name\n01,Old\n1.10,Old\n")
    assert imported(conn, b"code,name\n1,B\n01,A\n1.10,C\n1.1,D\n") == [None] * 4
    assert stored(conn, "name") == {"01": '"A"', "1": '"B"', "1.10": '"C"', "1.1": '"D"'}


@pytest.mark.parametrize(
    ("old", "new"),
    [("0E01", "0E02"), ("0000", "0E00"), ("0E00", "0000"), ("000000", "00E676"), ("0100", "10E1"), ("100", "1E2")],
)
def test_code_that_no_spreadsheet_writes_is_another_key(conn, old, new):
    imported(conn, f"code,name\n{old},Old\n".encode())
    assert imported(conn, f"code,name\n{new},New\n".encode()) == [None]


def test_part_of_a_key_has_lost_its_zeros(conn):
    imported(conn, b"code,name\n004711,01\n", key=["code", "name"])
    assert imported(conn, b"code,name\n4711,1\n", key=["code", "name"]) == [lost("004711|01", "4711|1")]


def test_right_key_is_rejected_until_the_damaged_one_is_renamed(conn):
    imported(conn, b"code,name\n417,Old\n")
    export = b"code,name\n00417,New\n"
    assert imported(conn, export) == [lost("417", "00417")]
    assert imported(conn, export, accept_changes=["code"]) == [lost("417", "00417")]
    conn.execute("update mdm.ddm_entity set entity_key = '00417'")
    assert imported(conn, export) == [None]
    assert stored(conn, "code") == {"00417": '"00417"'}


def test_keys_of_another_tenant_do_not_count(conn, city):
    query = "insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key) values (%s, %s, '004711')"
    conn.execute(query, (make_tenant(conn, "Other"), city))
    imported(conn, b"code,name\na,Old\n")
    assert imported(conn, b"code,name\n4711,New\n") == [None]
