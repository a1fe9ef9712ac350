"""The engine stands alone, and the kinds of a master data platform stand on it as any application's would.

What is the kinds' is what an installation has more than one of the engine alone. Neither the names of it may stand in a
file of the engine, nor may a file of the kinds call a private function of the engine.
"""

from __future__ import annotations

import re
from typing import LiteralString

import psycopg
import pytest

from jobrunner import schema
from servers.cluster import ROOT

SQL = ROOT / "sql"
KINDS = sorted(str(path.relative_to(SQL)) for path in SQL.glob("kinds/**/*.sql"))
DETECTS_KINDS = "setup/check_database.sql"
ENGINE = sorted({str(path.relative_to(SQL)) for path in SQL.rglob("*.sql")} - {*KINDS, DETECTS_KINDS})
NAMES: LiteralString = """
    select c.relname::text from pg_class c where c.relnamespace = 'mdm'::regnamespace
    union
    select f.proname::text from pg_proc f where f.pronamespace = 'mdm'::regnamespace
    union
    select t.typname::text from pg_type t where t.typnamespace = 'mdm'::regnamespace
    union
    select e.enumlabel::text from pg_enum e join pg_type t on t.oid = e.enumtypid and t.typname = 'audit_action'
    union
    select k.job_kind from mdm.aa_job_kind k
"""


def names(dsn: str) -> set[str]:
    with psycopg.connect(dsn) as conn:
        return {name for (name,) in conn.execute(NAMES)}


@pytest.fixture(scope="module")
def texts() -> dict[str, str]:
    """Each file, its comments too: whoever reads the engine meets no guest."""
    return {path: (SQL / path).read_text(encoding="utf-8") for path in (*ENGINE, *KINDS)}


def test_engine_names_nothing_of_the_kinds(empty_dsn: str, fresh_dsn: str, texts: dict[str, str]) -> None:
    schema.migrate(empty_dsn, engine_only=True)
    guests = names(fresh_dsn) - names(empty_dsn)
    assert {"ddm_entity", "aa_email_log", "send_email", "_create_deliveries", "reindex", "email_sent"} <= guests
    found = {path: guests & set(re.findall(r"\w+", texts[path])) for path in ENGINE}
    assert {path: named for path, named in found.items() if named} == {}


def test_kinds_call_nothing_private_of_the_engine(empty_dsn: str, texts: dict[str, str]) -> None:
    schema.migrate(empty_dsn, engine_only=True)
    private = {name for name in names(empty_dsn) if name.startswith("_")}
    assert {"_raise", "_find_hook", "_retire_superseded"} <= private
    found = {path: private & set(re.findall(r"\bmdm\.(_\w+)", texts[path])) for path in KINDS}
    assert {path: called for path, called in found.items() if called} == {}
