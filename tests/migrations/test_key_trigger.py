"""An upgrade makes the stand-in's trigger follow changed keys, and does not wait long for that."""

import pytest

from factories.jobs import refused, value
from jobrunner import schema

TRIGGER = """create or replace trigger ddm_entity_search_vector before insert or update {} on mdm.ddm_entity
    for each row execute function mdm._set_search_vector()"""
OLD = TRIGGER.format("of attributes, entity_type_id")
STORED = "select pg_get_triggerdef(oid), tgenabled from pg_trigger where tgname = 'ddm_entity_search_vector'"
REGISTER = "select mdm.set_search_vector_function('mdm.folded_vector')"


def test_upgrade_adds_the_key_and_keeps_what_the_owner_has_changed(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute(TRIGGER.format("of attributes, entity_type_id, tenant_id"))
    conn.execute("alter table mdm.ddm_entity enable always trigger ddm_entity_search_vector")
    schema.migrate(fresh_dsn)
    [(definition, enabled)] = conn.execute(STORED)
    assert " OF attributes, entity_type_id, tenant_id, entity_key ON " in definition
    assert enabled == "A"


def test_upgrade_beside_an_index_build_warns_and_the_next_one_adds_the_key(fresh_dsn, connect, lines):
    conn = connect(dsn=fresh_dsn)
    current = conn.execute(STORED).fetchall()
    conn.execute(OLD)
    with conn.transaction():
        conn.execute("lock mdm.ddm_entity in share update exclusive mode")  # as a concurrent build does
        schema.migrate(fresh_dsn)
    assert "mdm.ddm_entity is busy" in lines.text
    schema.migrate(fresh_dsn)
    assert conn.execute(STORED).fetchall() == current
    conn.execute(REGISTER)


@pytest.mark.quick
def test_no_function_is_registered_while_the_trigger_lacks_the_key(conn):
    with conn.transaction(force_rollback=True):
        conn.execute(OLD)
        with refused("MJ005", match="does not yet update the search vector of a changed key"), conn.transaction():
            conn.execute(REGISTER)
        for columns in "", "of attributes, entity_type_id, entity_key":
            conn.execute(TRIGGER.format(columns))
            assert value(conn, "select mdm._trigger_without_key()") is None
            conn.execute(REGISTER)
