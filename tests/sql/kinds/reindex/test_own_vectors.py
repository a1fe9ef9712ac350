"""A platform's own vectors stay until it has chosen a function, or our default."""

import psycopg
import pytest

from copies import dump_text, load
from factories.entities import add_entities, chunk, make_type, run_reindexes, set_searchable, stale, words
from factories.jobs import claim, claim_one, enqueue, make_tenant, refused, value
from jobrunner import schema
from servers.cluster import database

NO_TRIGGER = "drop trigger ddm_entity_search_vector on mdm.ddm_entity"
OWN_TRIGGER = """
    create function public.stems(p_entity mdm.ddm_entity, p_keys text[]) returns tsvector language sql stable
      return to_tsvector('german', concat((select string_agg(p_entity.attributes ->> k, ' ') from unnest(p_keys) k)));
    create function public.set_stems() returns trigger language plpgsql as
      $$ begin new.search_vector := public.stems(new, '{name}'); return new; end $$;
    create or replace trigger ddm_entity_search_vector before insert or update of attributes on mdm.ddm_entity
      for each row execute function public.set_stems()"""
CHOOSE = "select mdm.set_search_vector_function(%s)"
SCREWS = {"name": "Schrauben", "note": "Muttern"}


@pytest.fixture
def platform(conn):
    with conn.transaction(force_rollback=True):
        yield conn


def add_screws(conn, count=1):
    thing = make_type(conn, searchable=["name"], other=["note"])
    return thing, add_entities(conn, make_tenant(conn), thing, [SCREWS] * count)[0]


def refused_reindex(conn):
    enqueue(conn)
    claimed = claim_one(conn)
    with refused("MJ005", match="would replace the search vectors"), conn.transaction():
        chunk(conn, claimed)
    return claimed


@pytest.mark.parametrize(
    ("function", "expected"), [("public.stems", {"schraub", "mutt"}), (None, {"schrauben", "muttern"})]
)
def test_neither_an_edit_nor_a_request_touches_them_before_the_choice(platform, function, expected):
    platform.execute(OWN_TRIGGER)
    thing, entity = add_screws(platform)
    set_searchable(platform, thing, "note")
    assert claim(platform) == []
    claimed = refused_reindex(platform)
    assert words(platform, entity) == {"schraub"}
    platform.execute(CHOOSE, [function])
    assert chunk(platform, claimed)["is_last"]
    assert words(platform, entity) == expected
    set_searchable(platform, thing, "name", False)
    run_reindexes(platform)
    assert words(platform, entity) < expected


def test_edit_before_the_choice_warns_the_editor(platform):
    notices = []
    platform.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    platform.execute(OWN_TRIGGER)
    thing, _ = add_screws(platform)
    set_searchable(platform, thing, "name", False)
    assert notices == ["the change of attribute name enqueues no reindex, because no vector function is chosen"]


def test_reindex_of_an_empty_table_chooses_nothing(platform):
    platform.execute(OWN_TRIGGER)
    enqueue(platform)
    assert run_reindexes(platform) == [0]
    add_screws(platform)
    refused_reindex(platform)


def test_one_empty_vector_shows_that_the_platform_writes_them(platform):
    platform.execute(NO_TRIGGER)
    _, entity = add_screws(platform, 3)
    platform.execute("update mdm.ddm_entity set search_vector = '' where id = %s", [entity])
    refused_reindex(platform)


def test_table_without_vectors_gets_ours_on_request_and_they_follow_from_then_on(platform):
    platform.execute(NO_TRIGGER)
    thing, _ = add_screws(platform, 3)
    set_searchable(platform, thing, "note")
    assert claim(platform) == []
    enqueue(platform)
    assert run_reindexes(platform, limit=1) == [3]
    set_searchable(platform, thing, "note", False)
    assert run_reindexes(platform) == [3]
    assert stale(platform) == 0


def test_dropped_registration_does_not_bring_back_an_earlier_choice_of_the_default(platform):
    platform.execute(OWN_TRIGGER)
    add_screws(platform)
    for function in None, "public.stems":
        platform.execute(CHOOSE, [function])
    platform.execute("drop function mdm._search_vector; call mdm._define_search_vector(null)")
    refused_reindex(platform)


@pytest.mark.slow
@pytest.mark.parametrize("is_chosen", [False, True])
def test_upgrade_and_restore_neither_make_nor_lose_the_choice(pg_server, fresh_dsn, connect, is_chosen):
    conn = connect(dsn=fresh_dsn)
    conn.execute(f"{NO_TRIGGER}; alter table mdm.ddm_entity owner to current_user")
    conn.execute("comment on table mdm.ddm_entity is 'The platform''s own'")
    conn.execute(OWN_TRIGGER)
    _, entity = add_screws(conn)
    if is_chosen:
        conn.execute(CHOOSE, [None])
    schema.migrate(fresh_dsn)
    with database(pg_server) as dsn:
        load(pg_server.server, dsn, dump_text(pg_server.server, fresh_dsn, "-O -x"))
        assert schema.migrate(dsn).adopted
        with psycopg.connect(dsn, autocommit=True) as copy:
            enqueue(copy)
            copy.execute("call mdm.run_sql_jobs('{reindex}')")
            status = value(copy, "select status::text from mdm.aa_job where job_kind = 'reindex'")
            assert (status == "done") == is_chosen
            assert words(copy, entity) == {"schrauben" if is_chosen else "schraub"}
