"""The file reader and the handler follow the database's map of data types."""

import io

import pytest

from factories.cities import imported, nothing_is_stored, register_cities, stage, stored, workbook
from factories.jobs import value
from factories.uploads import add_attribute, claimed_import, entities, run_chunks, the_import, upload
from handlers.context import run
from jobrunner import PermanentError
from jobrunner.kinds.bulk_import import ImportFileError, db
from jobrunner.kinds.bulk_import.export import export_rejects
from jobrunner.kinds.bulk_import.handler import bulk_import


@pytest.fixture(autouse=True)
def tenant(conn):
    tenant = register_cities(conn)
    city = value(conn, "select id from mdm.ddm_entity_type")
    for key, data_type in {"people": "integer", "rate": "decimal", "seen": "datetime", "extra": "json"}.items():
        add_attribute(conn, city, key, data_type)
    return tenant


def test_regional_spellings_are_read_for_the_platforms_types(conn, tenant):
    text = "code;name;people;rate;seen\na;A;3.700.000;0,5;31.01.2026 14:30\nb;B;1.200;1.200;\n"
    assert imported(conn, text.encode()) == [None, None]
    assert stored(conn, "people") == {"a": "3700000", "b": "1200"}
    assert stored(conn, "rate") == {"a": "0.5", "b": "1200"}
    assert stored(conn, "seen") == {"a": '"2026-01-31T14:30:00"', "b": "null"}


def test_json_file_keeps_its_values(conn):
    given = ['{"a": [1.10, "2", true, null], "b": {}}', '"12"', '" x"', "12", "false", "null", '{"error": "x"}']
    lines = [f'{{"code": "{at}", "name": "N", "extra": {one}}}\n' for at, one in enumerate([*given, "[NaN]"])]
    assert imported(conn, "".join(lines).encode())[-1] == 'extra must be JSON, got "[NaN]"'
    assert stored(conn, "extra") == {str(at): one for at, one in enumerate(given)}


def test_cells_hold_json_as_text(conn):
    text = 'code,name,extra\na,A,"[1, ""x""]"\nb,B,red\nc,C,#N/A\n'
    assert imported(conn, text.encode()) == [
        None,
        'extra must be JSON, got "red"',
        'extra must be JSON, got "error: #N/A"',
    ]
    imported(conn, workbook(one=[["code", "name", "extra"], ["d", "D", 1.5], ["e", "E", True]]))
    assert stored(conn, "extra") == {"a": '[1, "x"]', "d": "1.5", "e": "true"}


def test_rejects_file_keeps_json_that_was_staged_in_sql(conn, tenant, tmp_path):
    city = value(conn, "select id from mdm.ddm_entity_type")
    import_id = upload(conn, tenant, city, [("a", {"name": "A", "people": "many", "extra": {"n": [1.5]}})])
    run_chunks(conn, claimed_import(conn))
    export_rejects(conn, *db.list_imports(conn, import_id=import_id), tmp_path / "rejects.csv")
    corrected = (tmp_path / "rejects.csv").read_bytes().replace(b"many", b"5")
    assert imported(conn, io.BytesIO(corrected), key="entity_key") == [None]
    assert stored(conn, "extra") == {"a": '{"n": [1.5]}'}


def test_value_of_an_unknown_type_stops_the_reader_and_the_job(connect, fresh_dsn):
    conn = connect(dsn=fresh_dsn)
    conn.execute("alter table mdm.ddm_entity_type_attribute drop constraint ddm_entity_type_attribute_data_type_check")
    tenant = register_cities(conn)
    city = value(conn, "select id from mdm.ddm_entity_type")
    add_attribute(conn, city, "shape", "geometry")
    with pytest.raises(ImportFileError, match="'shape' has the data type 'geometry'"):
        stage(conn, b"code,name,shape\na,A,\nb,B,round\n")
    assert nothing_is_stored(conn)

    import_id = upload(conn, tenant, city, [("a", {"name": "A"}), ("b", {"name": "B", "shape": "round"})])
    with pytest.raises(PermanentError, match="geometry"):
        run(bulk_import, conn, claimed_import(conn))
    assert the_import(conn, import_id)["status"] == "failed"
    assert "shape (geometry)" in the_import(conn, import_id)["error"]
    assert entities(conn, tenant) == {}
    assert stage(conn, b"code,name,shape\na,A,\n")
