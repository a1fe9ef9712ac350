"""From a file as people save it to entities, with import_file."""

import io
import json
import os
from collections.abc import Callable
from datetime import date
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from factories.cities import CLEAN, ENTITIES, HEADER, imported, nothing_is_stored, register_cities, stage, workbook
from factories.jobs import Connection, value
from factories.uploads import entities
from jobrunner.kinds.bulk_import import ImportFileError, import_file
from jobrunner.kinds.bulk_import.options import MAX_FILE_BYTES, MAX_LINES

GERMAN = (
    "sep=;\nCode\nStädte, 2026;;\n\n;CODE; Name ;Area km²;Founded;Capital;Notes;\n"
    ';01067; Größe, Süd ;1.328,5;31.03.2024;WAHR;;\n;;;;;\n;80331;"Two\nlines"; ;04.06.2024;nein\n\n'
).replace("\n", "\r\n")


FILES = {
    **{name: CLEAN.encode(name) for name in ("utf-8", "utf-8-sig", "utf-16", "utf-16-be")},
    "German Excel": GERMAN.encode("utf-8-sig"),
    "tabs": GERMAN.replace(";", "\t").encode("utf-16"),
    "JSON Lines": "\n\n".join(map(json.dumps, ENTITIES.values())).encode("utf-8-sig"),
    "xlsx": workbook(
        notes=[["About this file"]],
        cities=[
            ["Cities"],
            [],
            HEADER,
            [1067, "Größe, Süd", 1328.5, date(2024, 3, 31), True],
            [80331, "Two\nlines", None, "4 Jun 2024", 0],
        ],
    ),
}
TWO_SHEETS = workbook(old=[["code", "name"], ["a", "old"]], new=[["code", "name"], ["a", "Łódź"]])


@pytest.fixture(autouse=True)
def tenant(conn):
    return register_cities(conn)


@pytest.mark.parametrize("form", FILES)
def test_every_form_of_a_file_gives_the_same_entities(conn: Connection, tenant: UUID, form: str) -> None:
    assert imported(conn, FILES[form]) == [None, None]
    assert entities(conn, tenant) == ENTITIES


def test_file_in_a_code_page_gives_the_same_entities(conn: Connection, tenant: UUID) -> None:
    assert imported(conn, GERMAN.encode("cp1252"), encoding="cp1252") == [None, None]
    assert entities(conn, tenant) == ENTITIES


def test_file_may_be_a_pipe_and_its_key_need_not_be_an_attribute(conn: Connection, tenant: UUID) -> None:
    read, write = os.pipe()
    os.write(write, b'{"id": 7, "name": ["A", "B"], "area_km2": 1.234}')
    os.close(write)
    with open(read, "rb") as pipe:
        imported(conn, pipe, key="id")
    assert entities(conn, tenant) == {"7": {"name": ["A", "B"], "area_km2": 1.234}}


@pytest.mark.parametrize(
    ("content", "options"),
    [
        ("code,name\na,Łódź".encode("cp1250"), {"encoding": "cp1250"}),
        ("code,Town\na,Łódź".encode(), {"rename": {"town": "name"}}),
        ("code,name,Mayor\na,Łódź,x".encode(), {"ignore": ["mayor"]}),
        ("code,name,Mayor\na,Łódź,x".encode(), {"ignore_unknown": True}),
        (TWO_SHEETS, {"sheet": "New"}),
    ],
    ids=range(5),
)
def test_error_names_the_option_that_settles_it(conn: Connection, tenant: UUID, content: bytes, options: Any) -> None:
    with pytest.raises(ImportFileError, match="--" + next(iter(options)).replace("_", "-")):
        stage(conn, content)
    assert nothing_is_stored(conn)
    imported(conn, content, **options)
    assert entities(conn, tenant) == {"a": {"code": "a", "name": "Łódź"}}


def test_unusable_files_store_nothing(conn: Connection, tmp_path: Path) -> None:
    with (tmp_path / "huge").open("wb") as huge:
        huge.truncate(MAX_FILE_BYTES + 1)
    for message, file in {
        "is empty": b"",
        "cannot be read": tmp_path / "missing",
        "--key to one of 'id', 'name'": b"id;name\n1;A",
        "if that is a row of data, add a header": b"1001;Hammer;5\n1002;Zange;7",
        "--key to one of 'id'$": b'{"id": 1}',
        "repeats an earlier column": b"code,name,Name\na,A,B",
        "line 2 is not valid CSV": b'code,name\na,"A\nb,B\n',
        "line 2 contains a NUL": b"code,name\na,\x00",
        "line 1 contains a NUL": rb'{"code": "\u0000"}',
        "line 1 is not a JSON object": b'{"code": ' + b"[" * 100_000,
        "line 2 is not a JSON object": b'{"code": "a"}\n{"code": ' + b"[" * 2000 + b"]" * 2000 + b"}",
        "item 1 is not a JSON object": b'[{"code": ' + b"[" * 2000 + b"]" * 2000 + b"}]",
        "one complete object per line": b'# export\n{"code": "a"}',
        "--encoding": "code,name\na,Москва".encode("cp1251"),
        "line 1002: '03/04/2026'": b"code,name,founded\n" + b"a,A,\n" * 1000 + b"b,B,03/04/2026",
        "not a readable xlsx": TWO_SHEETS[:-100],
        "larger than 1 GiB": tmp_path / "huge",
        "lines: split it": b"\n" * (MAX_LINES + 1),
        "line 1 has more than": b"x" * 3_000_000,
    }.items():
        with pytest.raises(ImportFileError, match=message):
            stage(conn, file)
    assert nothing_is_stored(conn)


def test_shifted_cells_and_spreadsheet_errors_reject_only_their_rows(conn: Connection, tenant: UUID) -> None:
    errors = imported(conn, workbook(cities=[["code", "name"], ["a", "A", "B"], ["b", "#N/A"], ["c", "=A1"], ["d", 1]]))
    for error, cause in zip(errors, ["unnamed column 3", "#N/A", "formula without a saved result"], strict=False):
        assert cause in error
    assert entities(conn, tenant) == {"d": {"code": "d", "name": "1"}}


def test_import_file_joins_the_transaction_and_needs_no_trigger(
    conn: Connection, connect: Callable[..., Connection]
) -> None:
    caller = connect(autocommit=False)
    with pytest.raises(ImportFileError, match="Nobody"):
        import_file(caller, io.BytesIO(), tenant="Nobody", entity_type="city", key="code")
    stage(caller, CLEAN.encode())
    caller.execute("alter table mdm.aa_import disable trigger aa_import_bulk_import")
    stage(caller, CLEAN.encode())
    assert value(caller, "select count(*) from mdm.aa_job") == 2
    caller.rollback()
    assert nothing_is_stored(conn)


def test_apostrophe_before_digits_is_removed_from_a_new_key(conn, tenant):
    imported(conn, b"code,name\n'007,Bond\n")
    assert list(entities(conn, tenant)) == ["007"]


def test_booleans_may_be_in_any_main_language_of_excel(conn, tenant):
    words = {
        True: "是 Да ИСТИНА ІСТИНА はい 예 PRAWDA DOĞRU Kyllä ΑΛΗΘΕΣ Ναι SANT IGAZ ÁNO SÍ نعم TRUE 1,00",
        False: "否 Нет ЛОЖЬ Ні いいえ 아니요 FAŁSZ YANLIŞ Hayır EPÄTOSI ΨΕΥΔΕΣ Όχι Nej NÃO NEIN ไม่ใช่ OFF 0.0",
    }
    expected = {word: truth for truth, text in words.items() for word in text.split()}
    rows = "".join(f"{word};x;{word}\n" for word in [*expected, "может", "2"])
    errors = imported(conn, f"code;name;capital\n{rows}".encode())
    assert {key: each["capital"] for key, each in entities(conn, tenant).items()} == expected
    assert all("capital" in error for error in errors[-2:])
