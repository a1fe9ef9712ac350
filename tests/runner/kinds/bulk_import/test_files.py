"""From a file as people save it to entities, with import_file and `jobrunner import`."""

from __future__ import annotations

import csv
import io
import json
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from openpyxl import Workbook
from psycopg.conninfo import make_conninfo

import incli
from factories.entities import make_type
from factories.jobs import Connection, call, claim, claim_one, make_tenant, value
from factories.uploads import add_attribute, entities, outcomes
from handlers.context import run
from jobrunner.kinds.bulk_import import ImportFileError, ReadOptions, import_file
from jobrunner.kinds.bulk_import.handler import bulk_import
from jobrunner.kinds.bulk_import.options import MAX_FILE_BYTES, MAX_LINES
from runnerkit import eventually

HEADER = ["code", "name", "area_km2", "founded", "capital"]
ENTITIES = {
    "01067": dict(zip(HEADER, ["01067", "Größe, Süd", 1328.5, "2024-03-31", True], strict=True)),
    "80331": dict(zip(HEADER, ["80331", "Two\nlines", None, "2024-06-04", False], strict=True)),
}
CLEAN = ",".join(HEADER) + '\n01067,"Größe, Süd",1328.5,2024-03-31,true\n80331,"Two\nlines",,2024-06-04,false\n'
GERMAN = (
    "sep=;\nCode\nStädte, 2026;;\n\n;CODE; Name ;Area km²;Founded;Capital;Notes;\n"
    ';01067; Größe, Süd ;1.328,5;31.03.2024;WAHR;;\n;;;;;\n;80331;"Two\nlines"; ;04.06.2024;nein\n\n'
).replace("\n", "\r\n")


def workbook(**sheets: list[list[Any]]) -> bytes:
    book = Workbook()
    for title, lines in sheets.items():
        sheet = book.create_sheet(title)
        for line in lines:
            sheet.append(line)
        for cell in sheet["A"]:
            cell.number_format = "00000"
    out = io.BytesIO()
    book.save(out)
    return out.getvalue()


FILES = {
    **{name: CLEAN.encode(name) for name in ("utf-8", "utf-8-sig", "utf-16", "utf-16-be")},
    "Windows": GERMAN.encode("cp1252"),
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
def tenant(conn: Connection) -> UUID:
    city = make_type(conn, "city")
    for key, data_type in zip(HEADER, ["text", "text", "number", "date", "boolean"], strict=True):
        add_attribute(conn, city, key, data_type, required=key == "name")
    return make_tenant(conn, "Acme")


def stage(conn: Connection, file: Any, key: str = "code", **options: Any) -> UUID:
    source = io.BytesIO(file) if isinstance(file, bytes) else file
    return import_file(
        conn, source, tenant="Acme", entity_type="city", key=key, options=ReadOptions(**options)
    ).import_id


def imported(conn: Connection, file: Any, **options: Any) -> list[str | None]:
    """Import a file and return the error of each row."""
    import_id = stage(conn, file, **options)
    run(bulk_import, conn, claim_one(conn, "bulk_import"))
    return [error for _, error in outcomes(conn, import_id)]


def nothing_is_stored(conn: Connection) -> bool:
    return value(conn, "select not exists (select from mdm.aa_import union all select from mdm.aa_job)")


@pytest.mark.parametrize("form", FILES)
def test_every_form_of_a_file_gives_the_same_entities(conn: Connection, tenant: UUID, form: str) -> None:
    assert imported(conn, FILES[form]) == [None, None]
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
        "repeats an earlier column": b"code,name,Name\na,A,B",
        "line 2 is not valid CSV": b'code,name\na,"A\nb,B\n',
        "line 2 contains a NUL": b"code,name\na,\x00",
        "line 1 contains a NUL": rb'{"code": "\u0000"}',
        "line 1 is not a JSON object": b'{"code": ' + b"[" * 100_000,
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


# -- the command

FAULTY = 'code,name,area_km2\na,"Two\nlines",1\n\nb,=1+1,many\n@c,x;-y,many\nd,,-5\n'


@pytest.fixture
def command(conn: Connection, dsn: str, tmp_path: Path) -> Callable[..., tuple[int, str, str]]:
    """Run the command with the documented roles and no more."""
    if value(conn, "select to_regrole('test_importer')") is None:
        conn.execute("create role test_importer login in role mdm_producer, mdm_platform")

    def run_import(text: str, *flags: str) -> tuple[int, str, str]:
        (tmp_path / "in.csv").write_text(text)
        arguments = ["import", str(tmp_path / "in.csv"), "--tenant", "Acme", "--type", "city", "--key", "code"]
        return incli.run(make_conninfo(dsn, user="test_importer"), *arguments, *flags)

    return run_import


def test_command_enqueues_one_job(conn: Connection, command: Any) -> None:
    code, out, _ = command(CLEAN, "--json")
    assert (code, [json.loads(out)["job_id"]]) == (0, value(conn, "select array_agg(id) from mdm.aa_job"))
    assert value(conn, "select file_name from mdm.aa_import") == "in.csv"


@pytest.mark.parametrize(("text", "exit_code", "summary"), [(CLEAN, 0, "2 imported, 0"), (FAULTY, 1, "1 imported, 3")])
def test_dry_run_predicts_what_wait_reports(
    conn: Connection, command: Any, text: str, exit_code: int, summary: str
) -> None:
    dry_code, predicted, _ = command(text, "--dry-run")
    assert nothing_is_stored(conn)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lambda: run(bulk_import, conn, *eventually(lambda: claim(conn, "bulk_import"))))
        code, out, _ = command(text, "--wait")
    assert code == dry_code == exit_code
    assert out == predicted.replace("would be ", "")
    assert out.endswith(f"{summary} rejected\n")


def test_wait_reports_a_failed_import(conn: Connection, command: Any) -> None:
    def give_up() -> None:
        [claimed] = eventually(lambda: claim(conn, "bulk_import"))
        call(conn, "fail_import", job_id=claimed["id"], lease_no=claimed["lease_no"], error="disk full")

    with ThreadPoolExecutor(1) as pool:
        pool.submit(give_up)
        code, _, err = command(CLEAN, "--wait")
    assert code == 1
    assert "failed after 0 rows: disk full" in err


def test_rejects_hold_no_formula_and_can_be_imported_again(
    conn: Connection, tenant: UUID, command: Any, tmp_path: Path
) -> None:
    command(FAULTY, "--dry-run", "--rejects", str(tmp_path / "out.csv"))
    written = (tmp_path / "out.csv").read_text("utf-8-sig")
    assert list(csv.reader(io.StringIO(written))) == [
        ["import_line", "import_error", "code", "name", "area_km2"],
        ["5", 'area_km2 must be a number, got "many"', "b", "'=1+1", "many"],
        ["6", 'area_km2 must be a number, got "many"', "'@c", "x;'-y", "many"],
        ["7", "name is required", "d", "", "-5"],
    ]
    imported(conn, written.replace("many", "2").encode())
    assert {key: one["name"] for key, one in entities(conn, tenant).items()} == {"b": "=1+1", "@c": "x;-y"}


def test_wrong_options_store_and_overwrite_nothing(conn: Connection, command: Any, tmp_path: Path) -> None:
    wrong = dict.fromkeys(["type", "tenant", "decimal", "dates", "encoding", "delimiter", "rename"], "nonsense")
    for name, text in (wrong | {"rejects": str(tmp_path / "in.csv")}).items():
        code, _, err = command(CLEAN, f"--{name}", text)
        assert (code, name in err) == (2, True), err
    assert (tmp_path / "in.csv").read_text() == CLEAN
    assert nothing_is_stored(conn)


@pytest.mark.parametrize("decimal", [None, "comma"])
def test_rejects_keep_the_types_of_cells(
    conn: Connection, tenant: UUID, command: Any, tmp_path: Path, decimal: str | None
) -> None:
    cells = {"a": ('["a"]', 1.234), "b": (["a"], "2,5"), "c": (1.234, "1,234")}
    text = "\n".join(
        json.dumps({"code": code, "name": name, "area_km2": area, "capital": "maybe"})
        for code, (name, area) in cells.items()
    )
    for _ in range(2):  # the rejects of a rejects file keep them too
        command(text, "--dry-run", "--rejects", str(tmp_path / "out.csv"))
        text = (tmp_path / "out.csv").read_text("utf-8-sig")
    imported(conn, text.replace("maybe", "yes").encode(), decimal=decimal)
    stored = {key: (one["name"], one["area_km2"]) for key, one in entities(conn, tenant).items()}
    assert stored == {"a": ('["a"]', 1.234), "b": (["a"], 2.5), "c": ("1.234", 1.234)}


def test_rejects_do_not_overwrite_stdin(dsn: str, tmp_path: Path) -> None:
    path = tmp_path / "in.csv"
    path.write_text(FAULTY)
    arguments = ["import", "-", "--tenant", "Acme", "--type", "city", "--key", "code", "--dry-run"]
    with path.open() as stdin:
        code, _, err = incli.run(dsn, *arguments, "--rejects", str(path), stdin=stdin)
    assert (code, path.read_text()) == (2, FAULTY)
    assert "would overwrite" in err
