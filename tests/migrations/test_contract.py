"""The contract with a platform is complete: it agrees with the stand-ins, and with the statements that use them."""

import re
from collections import defaultdict

import psycopg
import pytest

from devkit.manual.platform_contract import entries
from factories.jobs import value
from jobrunner.schema.files import phase_files, text_of
from servers.cluster import missing

# These use a further column only after the table has turned out to be our stand-in, or to have that column.
GUARDED = {
    *("_seed_engine", "_purge_audit_log", "_purge_email_log"),
    *("_audit_entries", "_audit_slice", "_first_audit_id", "_signal_sender"),
}


@pytest.fixture
def contract(conn):
    return entries(conn)


def listed(contract, key):
    """Return one list of all entries, by table or type."""
    found = defaultdict(set)
    for entry in contract:
        for item in entry.listed(key):
            found[entry.name].add(tuple(item["columns"]) if key == "unique" else item.split()[0])
    return found


@pytest.mark.quick
def test_contract_has_the_foreign_keys_and_labels_of_the_stand_ins(conn, contract):
    stand_ins = conn.execute(
        """select c.relname, array(select k.confrelid::regclass::text from pg_constraint k
             where k.conrelid = c.oid and k.contype = 'f')
           from pg_class c
           where c.relkind = 'r' and c.relowner::regrole::text in ('mdm_platform', 'mdm_entity_owner')"""
    ).fetchall()
    references = listed(contract, "references")
    references["aa_import_row"].remove("ddm_entity")  # one migration creates this key, and a later one drops it
    assert {name: {each.removeprefix("mdm.") for each in targets} for name, targets in stand_ins} == {
        name: references[name] for name in listed(contract, "columns")
    }
    enums = conn.execute(
        """select t.typname, array_agg(e.enumlabel::text) from pg_type t join pg_enum e on e.enumtypid = t.oid
           where t.typowner = 'mdm_platform'::regrole group by 1"""
    )
    assert {name: set(labels) for name, labels in enums} == listed(contract, "labels")


@pytest.mark.quick
def test_contract_has_the_columns_and_conflict_targets_of_every_insert(contract):
    tables = listed(contract, "columns").keys() - {
        entry.name for entry in contract if "insert" in entry.listed("stand_in")
    }
    filled, targets = listed(contract, "insert"), defaultdict(set)
    code = re.sub(r"--.*", "", "".join(text_of(path) for path in phase_files("repeatable")))
    for table, columns, rest in re.findall(r"insert into mdm\.(\w+)(?: as \w+)? \(([^)]*)\)(?=([^;]*))", code):
        if table in tables:
            assert set(re.findall(r"\w+", columns)) == filled[table], table
            for target in re.findall(r"on conflict \(([^)]*)\)", rest.split("insert into")[0]):
                targets[table].add(tuple(target.split(", ")))
    assert targets == listed(contract, "unique")


@pytest.mark.quick
def test_contract_has_the_columns_that_an_update_sets_to_null(contract):
    tables, cleared = listed(contract, "columns"), defaultdict(set)
    code = re.sub(r"--.*", "", "".join(text_of(path) for path in phase_files("repeatable")))
    for table, assignments in re.findall(r"(?s)update mdm\.(\w+) \w+\s+set (.*?)\s(?:from|where)\s", code):
        if table in tables:  # a CASE without ELSE yields NULL too
            cleared[table].update(re.findall(r"(\w+) = (?:null\b|case (?:(?!else).)* end\b)", assignments))
    assert "sent_at" in cleared["aa_email_log"]
    nullable = listed(contract, "nullable")
    assert {f"{table}.{name}" for table, names in cleared.items() for name in names - nullable[table]} == set()


@pytest.mark.quick
def test_no_function_uses_a_column_that_the_contract_leaves_out(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    if not value(conn, "select exists (select from pg_available_extensions where name = 'plpgsql_check')"):
        missing("plpgsql_check", "this server has no such extension")
    conn.execute("create extension plpgsql_check")
    conn.execute("drop trigger aa_webhook_endpoint_options on mdm.aa_webhook_endpoint")  # only the stand-in has it
    conn.execute(
        """create or replace trigger ddm_entity_type_attribute_index_sync after update on mdm.ddm_entity_type_attribute
           for each row execute function mdm.enqueue_index_sync()"""  # without the optional column
    )
    conn.execute(
        "create trigger fed after update on mdm.aa_outbox_event for each row execute function mdm.report_fed_event()"
    )  # as mdm.feed_outbox would
    columns = listed(entries(conn), "columns")
    for table, needed in columns.items():
        query = "select attname from pg_attribute where attrelid = %s::regclass and attnum > 0"
        for (name,) in conn.execute(query, [f"mdm.{table}"]).fetchall():
            if name not in needed:
                conn.execute(f"alter table mdm.{table} drop column {name}")  # which a view of ours would prevent

    users = conn.execute(
        """select p.oid, p.proname, l.lanname, (select min(t.tgrelid) from pg_trigger t where t.tgfoid = p.oid)
           from pg_proc p join pg_language l on l.oid = p.prolang
           where p.pronamespace = 'mdm'::regnamespace and pg_get_functiondef(p.oid) ~ %s""",
        [rf"mdm\.({'|'.join(columns)})\M"],
    ).fetchall()
    assert len(users) > 50
    broken = {}
    for oid, name, language, table in users:
        try:
            if language == "sql":
                conn.execute("select fmgr_sql_validator(%s)", [oid])
            else:
                query = "select message from plpgsql_check_function_tb(%s::oid, %s::oid) where level = 'error'"
                for (message,) in conn.execute(query, [oid, table or 0]):
                    broken[name] = message
        except psycopg.errors.UndefinedColumn as error:
            broken[name] = error.diag.message_primary
    assert broken.keys() == GUARDED, str(broken)
