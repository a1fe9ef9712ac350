"""Our triggers on a platform's tables list no columns, and look for a change themselves."""

import pytest

from factories.attachments import attach
from factories.entities import add_entities, make_type, run_reindexes, set_searchable, words
from factories.jobs import make_tenant, value
from factories.uploads import upload

VECTOR_TRIGGER = """
    create or replace trigger ddm_entity_search_vector before insert or update on mdm.ddm_entity
    for each row execute function mdm._set_search_vector('if changed')"""
COUNTED = """
    create sequence public.calls;
    grant usage on public.calls to public;
    create function public.counted(p_entity mdm.ddm_entity, p_keys text[]) returns tsvector language sql
      as $$ select mdm.folded_vector(p_entity, p_keys) from nextval('public.calls') $$;
    select mdm.set_search_vector_function('public.counted')"""


@pytest.fixture
def platform(conn):
    with conn.transaction(force_rollback=True):
        yield conn


@pytest.mark.parametrize(
    ("change", "calls"),
    [
        ("updated_at = now()", 0),
        ("attributes = attributes", 0),
        ("entity_key = 'new'", 1),
        ("""attributes = '{"name": "Graz", "size": 1.00}'""", 1),
        ("attributes = attributes, search_vector = null", 1),  # as an ORM saves the object that it has inserted
    ],
)
def test_vector_is_computed_only_for_a_change_that_concerns_it(platform, change, calls):
    platform.execute(f"{VECTOR_TRIGGER}; {COUNTED}")
    thing = make_type(platform, searchable=["name"])
    [entity] = add_entities(platform, make_tenant(platform), thing, [{"name": "Graz", "size": 1.0}])
    before = value(platform, "select currval('public.calls')")
    platform.execute(f"update mdm.ddm_entity set {change}")
    assert value(platform, "select currval('public.calls')") - before == calls
    assert "graz" in words(platform, entity)


def test_reindex_computes_each_vector_once(platform):
    platform.execute(f"{VECTOR_TRIGGER}; {COUNTED}")
    thing = make_type(platform, other=["name"])
    entities = add_entities(platform, make_tenant(platform), thing, [{"name": "Graz"}] * 3)
    before = value(platform, "select currval('public.calls')")
    set_searchable(platform, thing, "name")
    run_reindexes(platform)
    assert value(platform, "select currval('public.calls')") - before == 3
    assert "graz" in words(platform, entities[0])


@pytest.mark.parametrize(("change", "jobs"), [("file_name = 'new.csv'", 0), ("status = 'pending'", 1)])
def test_only_setting_a_waiting_import_to_pending_enqueues_it_again(conn, change, jobs):
    upload(conn, make_tenant(conn), make_type(conn), [("1", {})])
    conn.execute("select mdm.cancel_job(id) from mdm.aa_job")
    conn.execute(f"update mdm.aa_import set {change}")
    assert value(conn, "select count(*) from mdm.aa_job where status = 'pending'") == jobs


def test_import_without_a_job_is_enqueued_although_the_platform_counts_versions(platform):
    platform.execute("""
        alter table mdm.aa_import add version int not null default 1;
        create function public.count_version() returns trigger language plpgsql
          as 'begin new.version := old.version + 1; return new; end';
        create trigger count_version before update on mdm.aa_import
          for each row execute function public.count_version();
        update mdm.aa_job_kind set enabled = false where job_kind = 'bulk_import'""")
    platform.execute(
        "insert into mdm.aa_import (tenant_id, entity_type_id) values (%s, %s)",
        [make_tenant(platform), make_type(platform)],
    )
    platform.execute("update mdm.aa_job_kind set enabled = true where job_kind = 'bulk_import'")
    platform.execute("update mdm.aa_import set status = 'pending' where status = 'pending'")
    assert value(platform, "select count(*) from mdm.aa_job where job_kind = 'bulk_import'") == 1


def test_other_update_of_a_pending_attachment_enqueues_nothing(conn):
    attach(conn, make_tenant(conn), "a.txt", 3)
    conn.execute("update mdm.ddm_attachment set virus_scan_result = 'waiting'")
    assert value(conn, "select count(*) from mdm.aa_job") == 1
