"""After an upgrade from 0.16.0, the search follows changed keys and attributes."""

import pytest

from factories.entities import add_entities, make_type, run_reindexes, set_searchable
from factories.jobs import make_tenant, value
from installed import hand_to_plain_owner
from jobrunner import schema
from releases.versions import printed_by
from runnerkit import eventually
from servers.cluster import running_server
from sessions import background, result

LAST_WITHOUT_KEY = "ab776c55"
REGISTER = "select mdm.set_search_vector_function('mdm.folded_vector')"
TRIGGER_OF_THE_GUIDE = """create or replace trigger ddm_entity_search_vector
    before insert or update of attributes, entity_type_id, entity_key on mdm.ddm_entity
    for each row execute function mdm._set_search_vector()"""
FOUND = "select count(*) from mdm.ddm_entity where search_vector @@ mdm.folded_query(%s)"


@pytest.mark.release
@pytest.mark.parametrize("has_followed_the_guide", [False, True])
def test_upgrade_beside_an_index_build(connect, lines, has_followed_the_guide):
    with running_server() as server:
        installer = hand_to_plain_owner(server.dsn(), "installer", "createrole")
        connect(dsn=installer).execute(printed_by(LAST_WITHOUT_KEY).encode())
        conn, writer, builder = (connect(dsn=server.dsn()) for _ in range(3))
        conn.execute(REGISTER)
        if has_followed_the_guide:
            conn.execute(TRIGGER_OF_THE_GUIDE)
        thing = make_type(conn, searchable=["name"])
        add_entities(conn, make_tenant(conn), thing, [{"name": "Müller"}])
        conn.execute("update mdm.ddm_entity set entity_key = 'OLD-1', attributes = attributes")
        with writer.transaction():
            writer.execute("lock mdm.ddm_entity in row exclusive mode")
            build = background(builder.execute, "create index concurrently on mdm.ddm_entity (created_at)")
            eventually(lambda: value(conn, "select pg_blocking_pids(%s)", builder.info.backend_pid))
            schema.migrate(installer)
        result(build)
        assert ("mdm.ddm_entity is busy" in lines.text) != has_followed_the_guide
        if not has_followed_the_guide:
            schema.migrate(installer)

        conn.execute("update mdm.ddm_entity set entity_key = 'NEW-1'")
        assert [value(conn, FOUND, typed) for typed in ("old", "new", "Mueller")] == [0, 1, 1]
        set_searchable(conn, thing, "name", False)
        run_reindexes(conn)
        assert value(conn, FOUND, "Mueller") == 0
