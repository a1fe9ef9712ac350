"""The guide's section on nightly files: its query for omitted entities, its trigger and its retention."""

import io
import re

import pytest

from docpages import blocks, sql_blocks
from factories.entities import make_type
from factories.jobs import make_tenant, value
from factories.uploads import add_attribute, claimed_import, run_chunks
from jobrunner.kinds.bulk_import import import_file
from servers.cluster import ROOT

GUIDE = "docs/built-in-jobs/imports.md"


@pytest.fixture(autouse=True)
def types(conn):
    for name in ("Acme", "Bolt"):
        make_tenant(conn, name)
    for name in ("article", "shop"):
        add_attribute(conn, make_type(conn, name), "stock", "number")


def stage(conn, text, *, tenant="Acme", entity_type="article", key="code"):
    return import_file(conn, io.BytesIO(text.encode()), tenant=tenant, entity_type=entity_type, key=key).import_id


def load(conn, text, **settings):
    import_id = stage(conn, text, **settings)
    run_chunks(conn, claimed_import(conn))
    return import_id


def omitted(conn, *import_ids):
    """Run the guide's query as an upload endpoint, with the grants that the guide names."""
    query, _ = sql_blocks(GUIDE, "The nightly file")
    [grants] = sql_blocks(GUIDE, "Privileges")
    with conn.transaction(force_rollback=True):
        conn.execute("create role test_nightly in role mdm_producer")
        conn.execute(grants.replace("to shop", "to test_nightly"))
        conn.execute("grant select on mdm.ddm_entity to test_nightly; set local session authorization test_nightly")
        found = conn.execute(re.sub(r"'[-3]{36}'", ", ".join(f"'{each}'" for each in import_ids), query))
        return sorted(key for _, _, key in found)


def test_only_entities_without_a_row_are_omitted(conn):
    load(conn, "code,stock\nsame,1\nchanged,1\nInvalid,1\nWide,1\ntwice,1\ngone,1\n")
    load(conn, "code,stock\nof another tenant,1\n", tenant="Bolt")
    load(conn, "code,stock\nof another type,1\n", entity_type="shop")
    night = load(conn, "code,stock\nSAME,1\nchanged,2\nINVALID,many\nwide,1,2\ntwice,1\nTwice,2\nnew,1\n,1\n")
    assert value(conn, "select rows_rejected from mdm.aa_import where id = %s", night) == 4
    assert omitted(conn, night) == ["gone"]


def test_several_files_count_together_within_their_type(conn):
    load(conn, "code,stock\na,1\nb,1\nc,1\n")
    load(conn, "code,stock\na,1\nc,1\n", entity_type="shop")
    files = [load(conn, "code,stock\na,1\n"), load(conn, "code,stock\nb,1\n")]
    assert omitted(conn, *files) == ["c"]
    assert omitted(conn, *files, load(conn, "code,stock\nc,1\n", entity_type="shop")) == ["a", "c"]


def test_row_with_an_unreadable_key_counts_once_it_is_corrected(conn):
    key = ["land", "code"]
    load(conn, "land,code,stock\nDE,a|b,1\nDE,2,1\nDE,3,1\nDE,gone,1\n", key=key)
    night = load(conn, "land,code,stock\nde,A|B,many\nde,2,1\nDE,3,1,5\n", key=key)
    assert omitted(conn, night) == ["DE|3", "DE|gone"]
    assert omitted(conn, night, load(conn, "land,code,stock\nDE,3,1.5\n", key=key)) == ["DE|gone"]


def test_nothing_is_omitted_before_an_import_is_done_or_after_the_retention(conn):
    load(conn, "code,stock\na,1\nb,1\ngone,1\n")
    files = [load(conn, "code,stock\na,1\n"), stage(conn, "code,stock\nB,1\n")]
    assert omitted(conn, *files) == []
    run_chunks(conn, claimed_import(conn))
    assert omitted(conn, *files) == ["gone"]

    _, retention = sql_blocks(GUIDE, "The nightly file")
    conn.execute("update mdm.aa_import set completed_at = completed_at - interval '15 days'")
    conn.execute(f"{retention} select mdm.cleanup_step()")
    assert value(conn, "select count(*) from mdm.aa_import_row") == 0
    assert value(conn, "select count(*) from mdm.ddm_entity") == 3
    assert omitted(conn, *files) == []


def test_only_a_trigger_announces_new_and_changed_entities(conn):
    load(conn, "code,stock\nsame,1\nchanged,1\n")
    [trigger] = [block.text for block in blocks(ROOT / GUIDE) if "create trigger" in block.text]
    conn.execute(trigger)
    try:
        load(conn, "code,stock\nsame,1\nchanged,2\nnew,1\n")
    finally:
        conn.execute("drop function public.announce_entity cascade")
    assert value(conn, "select array_agg(object_id order by object_id) from mdm.aa_outbox_event") == ["changed", "new"]
