"""The check of the conditions that the `migrate --plan` of 0.19.0 gave a platform's triggers."""

import json
import re

import psycopg
import pytest

from jobrunner import schema
from runnerkit import run

SAME_VECTOR = "old.search_vector is not distinct from new.search_vector"
OTHER_ROW = "to_jsonb(old) - 'search_vector' is distinct from to_jsonb(new) - 'search_vector'"
OWN_PART = "(new.entity_key <> 'it''s (not OR' or new.search_vector is null)"
FUNCTIONS = """
    create function public.noop() returns trigger language plpgsql as 'begin return new; end';
    create function public.compute() returns trigger language plpgsql as $$
      begin new.search_vector := to_tsvector(new.entity_key); return new; end $$"""
# Each has its time and events, its condition, and its function.
WRONG = {
    "same_vector": ("before update", SAME_VECTOR, "noop()"),
    "other_row_before": ("before update", OTHER_ROW, "noop()"),
    "other_row_after": ("after update", OTHER_ROW, "noop('an argument', '$$')"),
    "extended": ("before update", f"{OWN_PART} and {SAME_VECTOR} and old.attributes <> new.attributes", "noop()"),
    "with_columns": ("before update of attributes", SAME_VECTOR, "noop()"),
    '"Always"': ("after update", OTHER_ROW, "noop()"),
    "on_replicas": ("after update", OTHER_ROW, "noop()"),
    "disabled": ("before update", OTHER_ROW, "noop()"),
}
RIGHT = {
    "mended_by_hand": ("before update", f"{SAME_VECTOR} or old.attributes <> new.attributes", "noop()"),
    "nested": ("before update", f"({SAME_VECTOR} and {OWN_PART}) or old.attributes <> new.attributes", "noop()"),
    "only_vectors": ("after update", f"not ({OTHER_ROW})", "noop()"),
    "new_vector": ("before update", "old.search_vector is distinct from new.search_vector", "noop()"),
    "stale_vector": ("after update", SAME_VECTOR, "noop()"),
    "more_columns": ("after update", OTHER_ROW.replace("'search_vector'", "'search_vector' - 'id'"), "noop()"),
    "computes_vectors": ("before update", SAME_VECTOR, "compute()"),
}
STORED = """
    select quote_ident(tgname), pg_get_triggerdef(oid), tgenabled, obj_description(oid)
    from pg_trigger
    where tgrelid = 'mdm.ddm_entity'::regclass"""
OUR_PART = (
    "(CURRENT_USER <> 'mdm_owner'::name) OR"
    " (current_setting('search_path'::text) <> 'pg_catalog, pg_mdm_reindex, pg_temp'::text)"
)


def create(conn, triggers):
    conn.execute(FUNCTIONS)
    for name, (events, condition, call) in triggers.items():
        conn.execute(f"""create trigger {name} {events} on mdm.ddm_entity
            for each row when ({condition}) execute function public.{call}""")


def findings(dsn):
    found = [each for each in json.loads(run(dsn, "doctor", "--json")[1]) if each["check"] == "triggers"]
    return {each["found"].split()[1]: each for each in found}


def statement_of(finding):
    return finding["remedy"].partition(": ")[2]


def test_only_wrong_triggers_are_named_and_their_statements_change_nothing_else(fresh_dsn, connect, lines):
    conn = connect(dsn=fresh_dsn)
    create(conn, WRONG | RIGHT)
    conn.execute("""
        alter table mdm.ddm_entity enable always trigger "Always", enable replica trigger on_replicas,
          disable trigger disabled;
        comment on trigger extended on mdm.ddm_entity is 'kept'""")
    stored = conn.execute(STORED).fetchall()
    schema.migrate(fresh_dsn)
    assert conn.execute(STORED).fetchall() == stored
    # Our trigger has changed the vector before the platform's own sees it.
    found = findings(fresh_dsn)
    assert set(found) == {*WRONG, "computes_vectors"}
    assert sorted(re.findall(r"do \$mend.*", lines.text)) == sorted(map(statement_of, found.values()))

    conn.execute("drop trigger ddm_entity_search_vector on mdm.ddm_entity")
    before = conn.execute(STORED).fetchall()
    found = findings(fresh_dsn)
    assert set(found) == set(WRONG)
    assert {name for name in found if found[name]["state"] == "fail"} == {"same_vector", "extended", "with_columns"}
    conn.execute("alter table mdm.ddm_entity add one int generated always as (1) stored")
    assert findings(fresh_dsn)["other_row_before"]["state"] == "fail"
    for finding in [*found.values()] * 2:
        conn.execute(statement_of(finding))
    old_part = re.compile(r"NOT \(old.search_vector IS .*?vector\)|\(to_jsonb.*new.* - 'search_vector'::text\)")
    expected = [(name, old_part.sub(OUR_PART, it) if name in WRONG else it, *rest) for name, it, *rest in before]
    assert sorted(conn.execute(STORED)) == sorted(expected)
    assert findings(fresh_dsn) == {}


def test_statement_gives_up_instead_of_keeping_writers_waiting(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    create(conn, {"same_vector": WRONG["same_vector"]})
    statement = statement_of(findings(fresh_dsn)["same_vector"])
    with connect(dsn=fresh_dsn) as builder, builder.transaction():
        builder.execute("lock table mdm.ddm_entity in share update exclusive mode")
        with pytest.raises(psycopg.errors.LockNotAvailable):
            conn.execute(statement)
