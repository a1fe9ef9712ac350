"""An application needs only mdm_producer and privileges on the tables to write and search entities."""

import psycopg
import pytest

from factories.entities import add_entities, make_type
from factories.jobs import make_tenant, refused, value

ENTITIES = "grant select, insert, update on mdm.ddm_entity to test_writer"
ATTRIBUTES = "grant select on mdm.ddm_entity_type_attribute to test_writer"
HIDE_ATTRIBUTES = """
    alter table mdm.ddm_entity_type_attribute enable row level security;
    create policy jobs on mdm.ddm_entity_type_attribute to mdm_owner using (true)"""
PRODUCER = "grant mdm_producer to test_writer"
SINGLE_FUNCTIONS = """
    grant usage on schema mdm to test_writer;
    grant execute on function mdm._search_vector, mdm._default_search_vector, mdm._truncated_search_vector,
      mdm.searchable_keys to test_writer"""


@pytest.fixture
def thing(conn):
    with conn.transaction(force_rollback=True):
        conn.execute("create role test_writer")
        yield make_type(conn, searchable=["name"])


@pytest.mark.parametrize("function", [None, "mdm.folded_vector"])
@pytest.mark.parametrize("policy", ["", HIDE_ATTRIBUTES], ids=["plain", "policy"])
@pytest.mark.parametrize("grant", [PRODUCER, SINGLE_FUNCTIONS], ids=["producer", "single functions"])
def test_application_writes_and_searches(conn, thing, function, policy, grant):
    tenant = make_tenant(conn)
    conn.execute("select mdm.set_search_vector_function(%s)", [function])
    conn.execute(f"{ENTITIES}; {ATTRIBUTES}; {grant}; {policy}; set local session authorization test_writer")
    add_entities(conn, tenant, thing, [{"name": "<b>Big</b> Ben"}, {"name": "Big Ben " * 20000}, {"name": "Big"}])
    assert value(conn, "select count(*) from mdm.ddm_entity where search_vector @@ mdm.folded_query('ben bi')") == 2


@pytest.mark.parametrize("grant", ["", ENTITIES, ATTRIBUTES])
def test_producer_without_the_tables_privileges_learns_no_keys(conn, thing, grant):
    conn.execute(f"{PRODUCER}; {grant}; set local session authorization test_writer")
    with refused("MJ007", match="may not read the searchable attributes"), conn.transaction():
        value(conn, "select mdm.searchable_keys_for_writer(%s)", thing)
    with pytest.raises(psycopg.errors.InsufficientPrivilege), conn.transaction():
        value(conn, "select mdm.searchable_keys(%s)", thing)
