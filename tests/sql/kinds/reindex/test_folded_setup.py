"""The guide's set-up of the folded search, through reindexes, imports, upgrades and restores."""

import psycopg
import pytest

from copies import dump_text, load
from docpages import blocks
from factories.entities import add_entities, chunk, make_type
from factories.jobs import claim_one, make_tenant, refused, value
from factories.uploads import imported
from installed import hand_to_plain_owner
from jobrunner import schema
from jobrunner.errors import SchemaError
from servers.cluster import ROOT, database

GUIDE = [block.text for block in blocks(ROOT / "docs/built-in-jobs/search.md")]
[REGISTER] = [text for text in GUIDE if "'mdm.folded_vector'" in text]
INDEX_SUGGESTIONS = [text for text in GUIDE if text.startswith(("create extension", "create index"))]


def count(conn, typed):
    return value(conn, "select count(*) from mdm.ddm_entity where search_vector @@ mdm.folded_query(%s)", typed)


def assert_changed_key_is_found(conn):
    with conn.transaction(force_rollback=True):
        add_entities(conn, make_tenant(conn), make_type(conn, searchable=["name"]), [{"name": "Müller"}])
        conn.execute("update mdm.ddm_entity set entity_key = 'ART-4711'")
        assert count(conn, "Mueller art 4711") == 1
        conn.execute("update mdm.ddm_entity set entity_key = 'ART-5822'")
        assert count(conn, "5822") == 1
        assert count(conn, "4711") == 0


def test_reindex_and_import_write_the_same_vectors_for_all_tenants(conn):
    with conn.transaction(force_rollback=True):
        thing = make_type(conn, searchable=["name", "description"])
        attributes = {"name": "Müller", "description": "sehr lang " * 2000}
        for _ in range(2):
            add_entities(conn, make_tenant(conn), thing, [attributes])
        conn.execute(REGISTER)
        imported(conn, make_tenant(conn), thing, [("1", attributes)])
        assert count(conn, "Mueller") == 1
        conn.execute("select mdm.request_reindex(null)")
        assert chunk(conn, claim_one(conn))["rows_changed"] == 2
        assert count(conn, "Mueller") == 3


def test_changed_key_is_found_and_the_old_one_is_not(conn):
    with conn.transaction(force_rollback=True):
        conn.execute(REGISTER)
        assert_changed_key_is_found(conn)


def test_table_may_lack_the_key_until_the_function_is_registered(conn):
    with conn.transaction(force_rollback=True):
        conn.execute("alter table mdm.ddm_entity drop column entity_key cascade")
        with refused("MJ005", match="needs the column entity_key"):
            conn.execute(REGISTER)


@pytest.mark.slow
def test_upgrade_keeps_the_setup_beside_a_lock_and_uninstall_removes_it(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    for statement in REGISTER, *INDEX_SUGGESTIONS:
        conn.execute(statement)
    with conn.transaction():
        conn.execute("lock table mdm.ddm_entity in share row exclusive mode")
        schema.migrate(fresh_dsn)
    assert schema.check(fresh_dsn).current
    assert value(conn, "select to_regclass('mdm.entity_suggestions')")
    assert_changed_key_is_found(conn)
    schema.uninstall(fresh_dsn)
    assert value(conn, "select to_regnamespace('mdm')") is None


@pytest.mark.slow
def test_copy_keeps_the_setup_unless_its_owner_is_not_trusted(pg_server, fresh_dsn, connect):
    connect(dsn=fresh_dsn).execute(REGISTER)
    dump = dump_text(pg_server.server, fresh_dsn, "-O -x")
    with database(pg_server) as dsn:
        load(pg_server.server, dsn, dump)
        assert schema.migrate(dsn).adopted
        with psycopg.connect(dsn, autocommit=True) as copy:
            assert_changed_key_is_found(copy)
    with database(pg_server) as dsn:
        statements = (statement for statement in dump.split(b"\n\n") if b"EVENT TRIGGER" not in statement)
        load(pg_server.server, hand_to_plain_owner(dsn), b"\n".join(statements))
        with pytest.raises(SchemaError, match=r"(?s)its search vectors come from.*reindexing\.md#use-your-own"):
            schema.migrate(dsn)
        with psycopg.connect(dsn, autocommit=True) as copy:  # as the hint says
            copy.execute("drop function mdm._search_vector")
            assert schema.migrate(dsn).adopted
            copy.execute(REGISTER)
            assert_changed_key_is_found(copy)
