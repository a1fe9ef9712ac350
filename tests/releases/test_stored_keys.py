"""Last night's files, imported again after an upgrade, find the entities under the spellings of 0.16.0."""

import json

import pytest

from factories.entities import make_type
from factories.jobs import make_tenant, rows
from factories.uploads import add_attribute, claimed_import, run_chunks
from jobrunner.kinds.bulk_import import ReadOptions, import_file
from releases.versions import CHECKOUT, execute

LAST_TO_KEEP_SPELLINGS = "ab776c55"  # 0.16.0
ARTICLES = [
    "'4006381333931", "'007", "007", "'-1", "AB\xa012", "CD 12", "CD\xa012", "EF  12", "EF 12", "F 6\u200e",
    "\u200fG 7", "H\u200b8", "1.10", "1.1",
]  # fmt: skip
DAYS = ["31.01.2026", "2026-01-31", "1.2.2026", "20260203"]
SIZES = ["0,5", "0,50", "1.234", "1,234", "1234", "007"]
# The type, its key, and the lines of its file.
FILES = [
    ("article", ["code"], ["code;name;successor", *(f"{key};Name {at};{key}" for at, key in enumerate(ARTICLES))]),
    ("tariff", ["article", "day"], ["article;day;size", *(f"{key};{day};1" for key in ARTICLES for day in DAYS)]),
    ("scale", ["size"], ["size;name", *(f"{size};Name {at}" for at, size in enumerate(SIZES))]),
    ("reading", ["at", "day"], ["at;day;name", *(f"31.01.2026 14:30;{day};Name {day}" for day in DAYS)]),
    (
        "offer",
        ["code"],
        ["code;tariff;articles", *(f"o{at};{key}|{DAYS[at % 4]};{key},007" for at, key in enumerate(ARTICLES))],
    ),
]
STAGE_FILES = """
import json, sys, psycopg
from jobrunner.kinds.bulk_import import ReadOptions, import_file
options = ReadOptions(decimal="comma", dates="dmy", list_separator=",")
with psycopg.connect(sys.argv[1], autocommit=True) as connection:
    for name, key in json.loads(sys.argv[3]):
        import_file(connection, f"{sys.argv[2]}/{name}", tenant="Acme", entity_type=name, key=key, options=options)
"""


def register(conn):
    types = {name: make_type(conn, name, other=["name"]) for name, _, _ in FILES}
    for type_id in types.values():
        for key, data_type in {"day": "date", "at": "timestamp", "size": "number"}.items():
            add_attribute(conn, type_id, key, data_type)
    add_attribute(conn, types["article"], "successor", reference_type_id=types["article"])
    add_attribute(conn, types["tariff"], "article", reference_type_id=types["article"])
    add_attribute(conn, types["offer"], "tariff", reference_type_id=types["tariff"])
    add_attribute(conn, types["offer"], "articles", "multi_reference", reference_type_id=types["article"])


@pytest.mark.parametrize("release", [LAST_TO_KEEP_SPELLINGS], indirect=True)
def test_last_nights_files_change_nothing(server_of, release, connect, tmp_path):
    server = server_of(release)
    dsn = server.dsn()
    conn = connect(dsn=dsn)
    make_tenant(conn, "Acme")
    register(conn)
    for name, _, lines in FILES:
        (tmp_path / name).write_text("\n".join(lines), "utf-8")
    execute(release.bin / "python", "-c", STAGE_FILES, dsn, tmp_path, json.dumps([file[:2] for file in FILES]))
    for _ in FILES:
        run_chunks(conn, claimed_import(conn))
    conn.execute("""update mdm.ddm_entity set attributes = attributes || '{"edited": true}'""")
    everything = "select id, entity_key, attributes, updated_at from mdm.ddm_entity order by id"
    before = rows(conn, everything)
    assert len(before) == sum(len(lines) - 1 for _, _, lines in FILES)

    CHECKOUT.install_schema(server, dsn, "psql")
    options = ReadOptions(decimal="comma", dates="dmy", list_separator=",")
    for name, key, (header, *lines) in FILES:
        # A whole file is matched with all entities of its type, and a single row is looked up.
        for part in (lines, *([line] for line in lines[:: 1 + len(lines) // 20])):
            (tmp_path / name).write_text("\n".join([header, *part]), "utf-8")
            import_file(conn, tmp_path / name, tenant="Acme", entity_type=name, key=key, options=options)
            run_chunks(conn, claimed_import(conn))
    assert rows(conn, "select error from mdm.aa_import_row where status <> 'imported'") == []
    assert rows(conn, everything) == before
