"""The reader stages plain values in their JSON types, and what it says about them only saves work."""

import io
import json

import pytest

from factories.entities import make_type
from factories.jobs import call, fail, make_due, make_tenant, rows, value
from factories.uploads import add_attribute, chunk, claimed_import, counts, entities, outcomes, run_chunks
from jobrunner.kinds.bulk_import import db, import_file
from jobrunner.kinds.bulk_import.staged_values import json_column

TYPES = {"name": "text", "price": "number", "sold": "boolean", "day": "date", "tags": "json"}
CONVERSIONS = ["text", "number", "integer", "boolean", "date", "timestamp", "json", "unknown"]
CELLS = ["", "a", " a", "\xa0", "\u200b", "\u3000", "\ufeff", "~", "Öl", "東京", "true", "false", "TRUE", "ja", "null"]
CELLS += [
    "0",
    "-0",
    "-0.0",
    "-0.5",
    "12",
    "12.0",
    "1.5",
    "1.50",
    "007",
    "+1",
    "1e3",
    ".5",
    "5.",
    "١٢",
    "9" * 1001,
    "[1]",
]
CELLS += [f"{year}-{month:02}-{day}" for year in (2023, 2024) for month in range(14) for day in ("00", 28, 29, 30, 31)]
CELLS += ["0000-01-01", "0001-01-01", "2026-01-31\n", "2026-W05-6", "20260131", "2026-01-31 14:30"]
CELLS += [f"2026-01-31T{time}" for time in ("23:59:59", "24:00:00", "24:00:01", "10:60:00", "10:00:00.1234567")]
CELLS += [f"2026-01-31T10:00:00{zone}" for zone in (".5Z", "+14:59", "+16:00", "-01:60", "+0100")]
IS_PLAIN = "mdm._convert_value(v, c)::text = v::text and not mdm._is_invalid(v, c)"


@pytest.fixture(autouse=True)
def thing(conn):
    type_id = make_type(conn)
    for key, data_type in TYPES.items():
        add_attribute(conn, type_id, key, data_type)
    return type_id


@pytest.fixture
def acme(conn):
    return make_tenant(conn, "Acme")


def stage(conn, text, **settings):
    file = io.BytesIO(text.encode())
    return import_file(conn, file, tenant="Acme", entity_type="thing", key="code", **settings).import_id


def load(conn, text, **settings):
    import_id = stage(conn, text, **settings)
    run_chunks(conn, claimed_import(conn))
    return import_id


def found_unchanged(conn, import_id):
    query = "select (mdm._find_unchanged(i, 1000, true, 1000)).o_keys from mdm.aa_import i where i.id = %s"
    return value(conn, query, import_id)


def test_what_the_reader_calls_plain_is_valid_and_needs_no_conversion(conn):
    claims = [
        (text, conversion)
        for data_type in ("text", "number", "money", "boolean", "date", "timestamp", "json", "multi_enum")
        for [text], conversions in (json_column([cell], data_type) for cell in CELLS)
        for conversion in conversions
    ]
    query = f"select v::text, c from unnest(%s::jsonb[], %s::text[]) g (v, c) where ({IS_PLAIN}) is not true"
    assert rows(conn, query, *map(list, zip(*claims, strict=True))) == []
    assert {conversion for text, conversion in claims if text != "null"} == set(CONVERSIONS) - {"unknown"}


def test_what_the_condition_calls_plain_is_valid_and_needs_no_conversion(conn):
    values = [
        *map(json.dumps, CELLS),
        "null",
        "true",
        "12",
        "-1.5",
        '["a"]',
        "[1]",
        "[]",
        "[null]",
        '{"error": "#N/A"}',
    ]
    query = f"""select v::text, c, {IS_PLAIN} as holds from unnest(%s::jsonb[]) v, unnest(%s::text[]) c
                where jsonb_build_object('a "b"', v) @@ mdm._plain_condition(array['a "b"'], array[c])"""
    found = rows(conn, query, values, CONVERSIONS)
    assert [row for row in found if not row["holds"]] == []
    assert {row["c"] for row in found if row["v"] != "null"} == set(CONVERSIONS) - {"unknown"}


def test_condition_allows_an_absent_attribute_but_needs_an_object(conn):
    query = "select array(select unnest @@ mdm._plain_condition('{a}', '{number}') from unnest(%s::jsonb[]))"
    assert value(conn, query, ["{}", '{"b": "x"}', "[]", '"a"']) == [True, True, False, False]


def test_each_cell_can_be_told_from_its_staged_value(conn):
    for data_type in ("text", "number", "money", "boolean", "date", "json"):
        texts, _ = json_column(CELLS, data_type)
        assert (
            value(conn, "select array(select coalesce(unnest #>> '{}', '') from unnest(%s::jsonb[]))", texts) == CELLS
        )


def test_words_and_json_take_the_short_way(conn, acme):
    text = 'code,price,sold,tags\na,1.50,oui,"[1, 2]"\nb,2,нет,"{""x"": 1}"\nc,,true,\n'
    load(conn, text)
    assert found_unchanged(conn, stage(conn, text)) == ["a", "b", "c"]
    assert found_unchanged(conn, stage(conn, text.replace("[1, 2]", "[1]").replace("нет", "да"))) == ["c"]


def test_cells_keep_their_spelling_if_their_attributes_become_texts(conn, acme):
    stage(conn, "code,price,sold\na,1.50,ja\nb,-0,TRUE\nc,1.5,true\n")
    conn.execute("update mdm.ddm_entity_type_attribute set data_type = 'text'")
    run_chunks(conn, claimed_import(conn))
    stored = [(one["price"], one["sold"]) for _, one in sorted(entities(conn, acme).items())]
    assert stored == [("1.50", "ja"), ("-0", "TRUE"), ("1.5", "true")]


def test_blank_keeps_the_value_of_an_attribute_that_was_deleted_after_the_upload(conn, acme):
    load(conn, "code,name,price\na,Anvil,1\n")
    stage(conn, "code,name,price\na,,2\n")
    conn.execute("delete from mdm.ddm_entity_type_attribute where attribute_key = 'name'")
    run_chunks(conn, claimed_import(conn))
    assert entities(conn, acme) == {"a": {"name": "Anvil", "price": 2}}


def test_blank_keeps_the_value_of_an_attribute_that_is_deleted_between_chunks(conn, acme):
    load(conn, "code,name,price\na,Anvil,1\n")
    import_id = stage(conn, "code,name,price\na,,2\nb,,3\n")
    claimed = claimed_import(conn)
    chunk(conn, claimed)
    conn.execute("delete from mdm.ddm_entity_type_attribute where attribute_key = 'name'")
    run_chunks(conn, claimed)
    assert entities(conn, acme) == {"a": {"name": "Anvil", "price": 1}}
    assert outcomes(conn, import_id) == [("rejected", "name is not an attribute of the type")] * 2


def test_integer_that_is_corrected_before_the_job_is_stored_without_decimals(conn, acme, thing):
    add_attribute(conn, thing, "stock", "integer")
    stage(conn, "code,stock\na,120\n")
    conn.execute("""update mdm.aa_import_row set attributes = '{"stock": 12.0}'""")
    run_chunks(conn, claimed_import(conn))
    assert value(conn, "select attributes ->> 'stock' from mdm.ddm_entity") == "12"


def test_nothing_is_stored_on_the_readers_word(conn, acme):
    import_id = stage(conn, "code,day\na,2021-02-28\n")
    conn.execute("""update mdm.aa_import_row set attributes = '{"day": "2021-02-30"}'""")
    run_chunks(conn, claimed_import(conn))
    assert outcomes(conn, import_id) == [("rejected", 'day must be a date (YYYY-MM-DD), got "2021-02-30"')]


@pytest.mark.parametrize("ending", ["done", "failed", "cancelled"])
def test_rows_that_are_corrected_in_sql_are_checked_in_full(conn, acme, ending):
    load(conn, "code,day\na,2021-02-28\n")
    import_id = stage(conn, "code,day\na,2021-02-28\n")
    if ending == "cancelled":
        conn.execute("select mdm.cancel_job(id, 'wrong file') from mdm.aa_job where status = 'pending'")
        conn.execute("select mdm.settle_imports()")
    elif ending == "failed":
        claimed = claimed_import(conn)
        call(conn, "fail_import", job_id=claimed["id"], lease_no=claimed["lease_no"], error="broken")
        fail(conn, claimed)
        make_due(conn, claimed["id"])
    else:
        run_chunks(conn, claimed_import(conn))
    conn.execute("""update mdm.ddm_entity set attributes = '{"day": "2021-02-30"}'""")
    correct = """update mdm.aa_import_row set status = 'pending', attributes = '{"day": "2021-02-30"}'"""
    conn.execute(f"{correct} where import_id = %s", (import_id,))
    conn.execute("update mdm.aa_import set status = 'pending', completed_at = null where id = %s", (import_id,))
    run_chunks(conn, claimed_import(conn))
    assert outcomes(conn, import_id) == [("rejected", 'day must be a date (YYYY-MM-DD), got "2021-02-30"')]


def test_released_clients_get_none_of_the_jobs_own_keys(conn, acme):
    import_id = stage(conn, "code,name\na,Anvil\nb,Bolt\nc,Clamp\n")
    claimed = claimed_import(conn)
    for _ in range(2):
        chunk(conn, claimed, 2)
    [running] = db.list_imports(conn, import_id=import_id)
    run_chunks(conn, claimed)
    [done] = db.list_imports(conn, import_id=import_id)
    assert "plain" not in running.source
    assert "last_chunk" not in running.report | done.report


def test_import_that_a_later_one_has_passed_takes_the_general_way(conn, acme):
    load(conn, "code,name\na,Anvil\n")
    earlier = stage(conn, "code,name\na,Anvil\n")
    conn.execute("update mdm.aa_job set status = 'dlq', completed_at = now() where status = 'pending'")
    load(conn, "code,name\na,Bolt\n", merge=False)
    conn.execute("""update mdm.ddm_entity set attributes = '{"name": "Anvil"}'""")
    conn.execute("select mdm.replay_job(id) from mdm.aa_job where status = 'dlq'")
    run_chunks(conn, claimed_import(conn))
    assert value(conn, "select report -> 'superseded' from mdm.aa_import where id = %s", earlier) == 1


def test_block_of_changed_rows_after_unchanged_ones_is_taken_in_growing_chunks(conn, acme, thing):
    conn.execute(
        """insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key, attributes)
           select %s, %s, 'k' || n, '{"name": "old"}' from generate_series(1, 5600) n""",
        (acme, thing),
    )
    import_id = stage(conn, "code,name\n" + "".join(f"k{n},{'new' if n > 2500 else 'old'}\n" for n in range(1, 5601)))
    claimed = claimed_import(conn)
    chunk(conn, claimed)
    done = [chunk(conn, claimed, limit) for limit in (2400, 5000, 1, 5000, 5000)]
    assert done == [(2400, 0, False), (1100, 0, False), (1, 0, False), (2000, 0, False), (99, 0, True)]
    assert counts(conn, import_id) == (0, 3100, 2500, 0)


def test_rows_are_compared_only_after_a_chunk_that_was_mostly_unchanged(conn, acme):
    load(conn, "code,name\n" + "".join(f"{key},old\n" for key in "abcde"))
    import_id = stage(conn, "code,name\na,new\nb,new\nc,old\nd,old\ne,old\n")
    claimed = claimed_import(conn)
    found = []
    for _ in range(3):
        chunk(conn, claimed, 2)
        found.append(found_unchanged(conn, import_id))
    assert found == [["c", "d", "e"], None, ["e"]]


def test_file_with_more_columns_than_one_condition_holds(conn, acme, thing):
    names = [f"c{number}" for number in range(1001)]
    conn.execute(
        "insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key) select %s, unnest(%s::text[])",
        (thing, names),
    )
    text = f"code,{','.join(names)}\na{',x' * len(names)}\n"
    assert [counts(conn, load(conn, text)) for _ in range(2)] == [(1, 0, 0, 0), (0, 0, 1, 0)]
