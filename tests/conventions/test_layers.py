"""The engine works without the built-in kinds, which use it as any application would.

No file of the engine names an object of the kinds, and no file of the kinds calls a private function of the engine.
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
    """The text of each file, including its comments."""
    return {path: (SQL / path).read_text(encoding="utf-8") for path in (*ENGINE, *KINDS)}


def test_engine_and_kinds_keep_to_their_own_objects(empty_dsn: str, dsn: str, texts: dict[str, str]) -> None:
    schema.migrate(empty_dsn, engine_only=True)
    of_engine = names(empty_dsn)
    of_kinds = names(dsn) - of_engine
    assert {"ddm_entity", "aa_email_log", "send_email", "_create_deliveries", "reindex", "email_sent"} <= of_kinds
    named = {path: of_kinds & set(re.findall(r"\w+", texts[path])) for path in ENGINE}
    assert {path: found for path, found in named.items() if found} == {}, "the engine names objects of the kinds"

    private = {name for name in of_engine if name.startswith("_")}
    assert {"_raise", "_find_hook", "_retire_superseded"} <= private
    called = {path: private & set(re.findall(r"\bmdm\.(_\w+)", texts[path])) for path in KINDS}
    assert {path: found for path, found in called.items() if found} == {}, "the kinds call private functions"
