"""A platform can supply the function that computes its search vectors."""

import psycopg
import pytest

from copies import dump_text, load
from factories.entities import add_entities, chunk, make_type, words
from factories.jobs import claim_one, enqueue, make_tenant, refused, value
from factories.uploads import imported
from incli import run
from installed import hand_to_plain_owner
from jobrunner import schema
from jobrunner.errors import SchemaError
from servers.cluster import database

GERMAN = """
    create function public.german(p_entity mdm.ddm_entity, p_keys text[]) returns tsvector language sql stable
    as $$ select to_tsvector('german', string_agg(p_entity.attributes ->> k, ' ')) from unnest(p_keys) k $$"""
REGISTER = "select mdm.set_search_vector_function('public.german')"
REGISTERED = "select mdm._search_vector_function()::text"
UNQUOTED = """select array_agg(proname::text) from pg_proc
    where 'mdm.ddm_entity'::regtype = any (proargtypes) and prosqlbody is not null"""
HOUSES = {"name": "Häuser von Berlin", "note": "hidden"}
STEMS = {"haus", "berlin"}


@pytest.fixture
def platform(conn):
    """The shared database, in a transaction that takes the registration back."""
    with conn.transaction(force_rollback=True):
        conn.execute(GERMAN)
        yield conn


def add_houses(conn, count=1):
    return add_entities(conn, make_tenant(conn), make_type(conn, searchable=["name"], other=["note"]), [HOUSES] * count)


def reindex(conn):
    enqueue(conn)
    return chunk(conn, claim_one(conn))


def test_reindex_and_trigger_use_the_function_only_once_it_is_registered(platform):
    [entity] = add_houses(platform)
    assert "von" in words(platform, entity)
    platform.execute(REGISTER)
    assert reindex(platform)["rows_changed"] == 1
    assert words(platform, entity) == STEMS
    platform.execute("""update mdm.ddm_entity set attributes = '{"name": "Kirchen"}'""")
    assert words(platform, entity) == {"kirch"}
    platform.execute("select mdm.set_search_vector_function(null)")
    reindex(platform)
    assert words(platform, entity) == {"kirchen"}


def test_running_reindex_starts_over_with_a_new_function(platform):
    entities = add_houses(platform, 6)
    enqueue(platform)
    claimed = claim_one(platform)
    chunk(platform, claimed, 2)
    chunk(platform, claimed, 2)
    platform.execute(REGISTER)
    assert chunk(platform, claimed)["rows_changed"] == 6
    assert words(platform, entities[0]) == STEMS


def test_registered_function_cannot_be_swapped_for_another_of_its_name(platform):
    platform.execute(REGISTER)
    with pytest.raises(psycopg.errors.DependentObjectsStillExist), platform.transaction():
        platform.execute("drop function public.german")
    platform.execute("alter function public.german rename to deutsch")
    platform.execute(GERMAN.replace("'german'", "'simple'"))
    assert words(platform, add_houses(platform)[0]) == STEMS


@pytest.mark.parametrize("function", ["public.german", "mdm.folded_vector"])
def test_registration_blocks_no_change_of_the_table(platform, function):
    platform.execute("select mdm.set_search_vector_function(%s)", [function])
    platform.execute("alter table mdm.ddm_entity add source varchar(9) not null default 'manual'")
    platform.execute("alter table mdm.ddm_entity alter source type text")
    assert value(platform, UNQUOTED) is None, "only newer minor releases of PostgreSQL refuse"
    assert "berlin" in words(platform, add_houses(platform)[0])


def test_writer_needs_no_privilege_on_the_functions_schema(platform):
    platform.execute("""
        create schema linguistics;
        alter function public.german set schema linguistics;
        grant usage on schema linguistics to mdm_owner;
        grant select, update on mdm.ddm_entity, mdm.ddm_entity_type_attribute to mdm_producer""")
    [entity] = add_houses(platform)
    platform.execute(REGISTER.replace("public", "linguistics"))
    platform.execute("set local role mdm_producer; update mdm.ddm_entity set entity_key = 'new'")
    assert words(platform, entity) == STEMS


@pytest.mark.slow
def test_upgrade_converts_our_wrapper_and_names_the_platforms_function(fresh_dsn, connect, lines):
    conn = connect(dsn=fresh_dsn)
    conn.execute(GERMAN.replace("as $$", "return (").replace("$$", ")"))
    conn.execute("""
        create or replace function mdm._search_vector(p_entity mdm.ddm_entity, p_keys text[]) returns tsvector
        stable set search_path = pg_catalog, pg_temp return public.german(p_entity, p_keys)""")
    schema.migrate(fresh_dsn)
    assert value(conn, UNQUOTED) == ["german"]
    assert value(conn, REGISTERED) == "german"
    assert "function public.german has a body without quotes" in lines.text
    assert "function public.german has a body without quotes" in run(fresh_dsn, "doctor")[1]

    conn.execute(GERMAN.replace("create", "create or replace"))  # as the warning says
    conn.execute("alter table mdm.ddm_entity add source text not null default 'manual'")
    assert "without quotes" not in run(fresh_dsn, "doctor")[1]
    assert words(conn, add_houses(conn)[0]) == STEMS


@pytest.mark.parametrize("role", ["mdm_admin", "mdm_worker", "mdm_platform", "mdm_indexer"])
def test_only_the_installer_may_register(platform, role):
    platform.execute(f"set local role {role}")
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        platform.execute(REGISTER)


@pytest.mark.parametrize("function", ["pg_catalog.md5(text)", "mdm._search_vector(mdm.ddm_entity, text[])"])
def test_function_of_another_sort_is_refused(platform, function):
    with refused("MJ005", match="cannot compute search vectors"):
        platform.execute("select mdm.set_search_vector_function(%s::regprocedure)", (function,))


def test_function_that_our_owner_may_not_call_is_refused(platform):
    platform.execute("revoke execute on function public.german from public")
    with refused("MJ007", match="mdm_owner may not call"):
        platform.execute(REGISTER)


@pytest.mark.parametrize("owner", ["mdm_entity_owner", "mdm_indexer", "test_mdm_indexer"])
def test_function_that_an_index_login_could_replace_is_refused(platform, owner):
    platform.execute(f"alter function public.german owner to {owner}")
    with refused("MJ007", match="an index login could replace"):
        platform.execute(REGISTER)


def import_house(conn):
    return imported(conn, make_tenant(conn), make_type(conn, searchable=["name"], other=["note"]), [("1", HOUSES)])


@pytest.mark.parametrize("run_job", [reindex, import_house])
def test_job_stops_when_an_index_login_joins_the_functions_owner_later(platform, run_job):
    platform.execute("create role test_linguist; alter function public.german owner to test_linguist")
    platform.execute(REGISTER)
    platform.execute("grant test_linguist to mdm_indexer")
    with refused("MJ007", match="an index login could replace"):
        run_job(platform)


@pytest.mark.slow
def test_upgrade_keeps_the_function_and_uninstall_leaves_it(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute(GERMAN)
    conn.execute(REGISTER)
    conn.execute("grant execute on function mdm._entity_search_vector to test_mdm_producer")
    schema.migrate(fresh_dsn)
    assert value(conn, REGISTERED) == "german"
    assert schema.check(fresh_dsn).current
    assert value(conn, "select has_function_privilege('test_mdm_producer', 'mdm._search_vector'::regproc, 'execute')")
    schema.uninstall(fresh_dsn)
    assert value(conn, "select to_regproc('public.german') is not null")


@pytest.mark.slow
def test_copy_keeps_the_function_unless_its_owner_is_not_trusted(pg_server, fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute(GERMAN)
    conn.execute(REGISTER)
    dump = dump_text(pg_server.server, fresh_dsn, "-O -x")
    with database(pg_server) as dsn:
        load(pg_server.server, dsn, dump)
        assert schema.migrate(dsn).adopted
        with psycopg.connect(dsn, autocommit=True) as copy:
            assert words(copy, add_houses(copy)[0]) == STEMS
            assert reindex(copy)["rows_changed"] == 0
            assert value(copy, "select oprowner::regrole::text from pg_operator where oprname = '@>>'") == "mdm_owner"
    with database(pg_server) as dsn:
        no_event_triggers = b"\n".join(
            statement for statement in dump.split(b"\n\n") if b"EVENT TRIGGER" not in statement
        )
        load(pg_server.server, hand_to_plain_owner(dsn), no_event_triggers)
        with pytest.raises(SchemaError, match="its search vectors come from"):
            schema.migrate(dsn)
        with psycopg.connect(dsn, autocommit=True) as copy:
            copy.execute("drop function mdm._search_vector")
            assert schema.migrate(dsn).adopted
            assert value(copy, REGISTERED) is None
