"""A value that is stored already is neither converted nor checked again, and that changes no result."""

import json

from factories.entities import make_type
from factories.jobs import rows, value
from factories.uploads import add_attribute, claimed_import, counts, entities, imported, run_chunks, upload

CONVERSIONS = ["text", "number", "integer", "boolean", "date", "timestamp", "json", "unknown"]
JSON = ["null", "true", "false", "0", "1", "-1", "1.5", "1.50", "12", "12.0", "1e3", "20260131", "[]", '["a"]', "[1]"]
JSON += ["{}", '{"a": 1}', '{"error": "#N/A"}', '{"import_error": "x"}', '"a"']
TEXTS = ["", " ", "\xa0", "\ufeff", " a", "a ", "Öl", "O\u0308l", "ja", "TRUE", "007", "+1", "1000", "1,5", " 1", "NaN"]
TEXTS += ["2026-01-31", "2021-02-30", " 2026-01-31", "2026-01-31T00:00:00", "2026-01-31 14:30", "2026-01-31T25:00"]
VALUES = [*JSON, *map(json.dumps, [*JSON, *TEXTS])]


def test_converting_a_value_that_is_stored_already_gives_the_stored_one(conn):
    query = """
        select c.conversion, g.value as given, s.value as stored,
          mdm._convert_value(g.value, c.conversion) = s.value and not mdm._is_invalid(s.value, c.conversion) as holds
        from unnest(%s::text[]) c (conversion), unnest(%s::jsonb[]) g (value), unnest(%s::jsonb[]) s (value)
        where mdm._is_stored_already(g.value, s.value, c.conversion)"""
    found = rows(conn, query, CONVERSIONS, VALUES, VALUES)
    assert [row for row in found if not row["holds"]] == []
    assert {row["conversion"] for row in found if row["stored"] is not None} == set(CONVERSIONS) - {"json", "unknown"}


def test_stored_value_is_checked_against_a_new_data_type(conn, tenant):
    thing = make_type(conn, other=["day", "count", "size"])
    given = [("a", {"day": "2021-02-30"}), ("b", {"count": "1.5"}), ("c", {"size": "12"})]
    imported(conn, tenant, thing, given)
    conn.execute("""update mdm.ddm_entity_type_attribute
        set data_type = case attribute_key when 'day' then 'date' else 'integer' end""")
    assert [error for _, error in imported(conn, tenant, thing, given)] == [
        'day must be a date (YYYY-MM-DD), got "2021-02-30"',
        'count must be a whole number, got "1.5"',
        None,
    ]
    assert entities(conn, tenant)["c"] == {"size": 12}


def test_unchanged_row_keeps_its_texts_and_is_unchanged_when_it_runs_again(conn, tenant):
    thing = make_type(conn)
    given = {"price": "1.50", "is_sold": "ja", "tag": '"12"'}
    for key, data_type in zip(given, ["number", "boolean", "json"], strict=True):
        add_attribute(conn, thing, key, data_type)
    imported(conn, tenant, thing, [("a", given)])
    import_id = upload(conn, tenant, thing, [("a", given)])
    run_chunks(conn, claimed_import(conn))
    assert value(conn, "select attributes from mdm.aa_import_row where import_id = %s", import_id) == given
    conn.execute("update mdm.aa_import_row set status = 'pending' where import_id = %s", (import_id,))
    conn.execute("update mdm.aa_import set status = 'pending', completed_at = null where id = %s", (import_id,))
    run_chunks(conn, claimed_import(conn))
    assert counts(conn, import_id) == (0, 0, 1, 0)
    assert entities(conn, tenant) == {"a": {"price": 1.5, "is_sold": True, "tag": "12"}}
