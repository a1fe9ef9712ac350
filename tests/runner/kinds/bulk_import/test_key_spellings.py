"""One key is one entity however it is spelled, and two keys never become one."""

import json
from datetime import date

import pytest

from factories.cities import corrected_rejects, imported, stored, workbook
from factories.entities import make_type
from factories.jobs import make_tenant
from factories.uploads import add_attribute, claimed_import, entities, run_chunks
from jobrunner.kinds.bulk_import import db, import_file, preview_file
from jobrunner.kinds.bulk_import.export import export_rejects
from jobrunner.kinds.bulk_import.rejects import WRONG_WIDTH

TYPES = {"day": "date", "at": "timestamp", "size": "number", "price": "money", "flag": "boolean"}


@pytest.fixture
def city(conn):
    type_id = make_type(conn, "city", other=["code", "name"])
    for key, data_type in TYPES.items():
        add_attribute(conn, type_id, key, data_type)
    return type_id


@pytest.fixture(autouse=True)
def tenant(conn, city):
    return make_tenant(conn, "Acme")


def store(conn, tenant, city, *keys):
    query = """insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key, attributes)
               select %s, %s, unnest(%s::text[]), '{"name": "Old"}'"""
    conn.execute(query, (tenant, city, list(keys)))


def names(conn):
    return {key: json.loads(name) for key, name in stored(conn, "name").items()}


@pytest.mark.parametrize(
    ("column", "spellings", "key"),
    [
        ("day", ["31.01.2026", "2026-01-31", "1/31/2026", "20260131", "31.01.2026 00:00", "'2026-01-31"], "2026-01-31"),
        ("at", ["31.01.2026 14:30", "2026-01-31T14:30:00", "1/31/2026 2:30 PM"], "2026-01-31T14:30:00"),
        ("size", ["0,50", "0.5", "0.50"], "0.5"),
        ("size", ["1.200,00", "1200", "1 200"], "1200"),
        ("price", ["3,20", "3.2"], "3.2"),
        ("name", ["AB\xa012", "AB 12", "ab  12", "AB 12\u200e"], "AB 12"),
        ("name", ["'4006381333931", "4006381333931"], "4006381333931"),
        ("name", ["'-1", "-1"], "-1"),
        ("name", ["'030\xa012", "'030 12", "030 12", "'030\u202f12"], "030 12"),
    ],
)
@pytest.mark.parametrize("is_part", [False, True])
def test_spellings_of_a_key_are_one_entity(conn, tenant, column, spellings, key, is_part):
    for spelling in spellings:
        content = f"code;{column}\na;{spelling}\n".encode()
        assert imported(conn, content, key=["code", column] if is_part else column) == [None]
    [(found, attributes)] = entities(conn, tenant).items()
    assert found == (f"a|{key}" if is_part else key)
    assert attributes.keys() == {"code", column}


def test_date_cell_finds_the_entity_of_a_regional_date(conn):
    imported(conn, b"code,day,name\na,31.01.2026,Old\n", key=["code", "day"])
    imported(conn, workbook(one=[["code", "day", "name"], ["a", date(2026, 1, 31), "New"]]), key=["code", "day"])
    assert names(conn) == {"a|2026-01-31": "New"}


@pytest.mark.parametrize("column", ["day", "at"])
@pytest.mark.parametrize("cell", [date(2026, 1, 31), "2026-01-31", "1/31/2026"])
@pytest.mark.parametrize(("key", "parts"), [("31.01.2026", []), ("A|31.01.2026", ["code"])])
def test_date_finds_the_key_that_is_stored_with_points(conn, tenant, city, column, cell, key, parts):
    store(conn, tenant, city, key)
    content = workbook(one=[["code", column, "name"], ["a", cell, "New"]])
    for _night in range(2):
        assert imported(conn, content, key=[*parts, column]) == [None]
        assert names(conn) == {key: "New"}


def test_two_dates_find_the_key_with_points_in_a_larger_type(conn, tenant, city):
    store(conn, tenant, city, "01.02.2026|31.03.2026", *map(str, range(20)))
    imported(conn, b"day,at,name\n2026-02-01,2026-03-31,New\n", key=["day", "at"])
    assert names(conn) == {"01.02.2026|31.03.2026": "New"} | dict.fromkeys(map(str, range(20)), "Old")


def test_iso_date_leaves_a_key_with_points_that_was_read_month_first(conn, tenant, city):
    store(conn, tenant, city, "03.04.2026")
    conn.execute("""update mdm.ddm_entity set attributes = attributes || '{"day": "2026-03-04"}'""")
    imported(conn, b"day,name\n2026-04-03,New\n", key="day")
    assert names(conn) == {"03.04.2026": "Old", "2026-04-03": "New"}


@pytest.mark.parametrize("code", ["a", "A"])
def test_iso_key_wins_over_its_twin_with_points(conn, tenant, city, code):
    store(conn, tenant, city, "a|31.01.2026", "a|2026-01-31")
    imported(conn, f"code,day,name\n{code},2026-01-31,New\n".encode(), key=["code", "day"])
    assert names(conn) == {"a|31.01.2026": "Old", "a|2026-01-31": "New"}


@pytest.mark.parametrize(("key", "options"), [("day", {"exact_keys": True}), ("name", {})])
def test_key_with_points_is_not_found_in_another_case_or_for_a_text(conn, tenant, city, key, options):
    store(conn, tenant, city, "A|31.01.2026")
    imported(conn, f"code,{key}\na,2026-01-31\n".encode(), key=["code", key], **options)
    assert entities(conn, tenant).keys() == {"A|31.01.2026", "a|2026-01-31"}


def test_two_spellings_in_a_file_are_a_repeated_key(conn):
    first, second = imported(conn, b"day,name\n31.01.2026,A\n2026-01-31,B\n", key="day")
    assert first.startswith('line 3 has the same entity_key "2026-01-31"')
    assert second is None


@pytest.mark.parametrize(
    ("column", "keys"),
    [
        ("code", ["1.1", "1.10", "31.01.2026", "2026-01-31", "AB 12", "AB12", "'98", "98"]),
        ("size", ["007", "7"]),
    ],
)
def test_codes_keep_their_spelling(conn, tenant, column, keys):
    assert not any(imported(conn, "\n".join([column, *keys]).encode(), key=column))
    assert entities(conn, tenant).keys() == set(keys)


def test_fraction_and_thousands_with_the_same_digits_stay_two_entities(conn):
    for _ in range(2):
        assert not any(imported(conn, b"size;name\n1,234;Small\n1.234;Large\n", key="size", decimal="comma"))
    assert names(conn) == {"1,234": "Small", "1234": "Large"}


def test_apostrophe_in_json_is_part_of_the_key(conn, tmp_path):
    imported(conn, b"""{"code": "007", "name": "A", "flag": true}\n{"code": "'007", "name": "B", "flag": "?"}""")
    imported(conn, corrected_rejects(conn, tmp_path, b",?", b",no"))
    assert names(conn) == {"007": "A", "'007": "B"}


@pytest.mark.parametrize(("first", "second"), [("mW", "MW"), ("A 1", "A  1")])
def test_key_that_differs_from_the_stored_one_in_the_same_file_is_rejected(conn, tenant, city, tmp_path, first, second):
    store(conn, tenant, city, first)
    content = f"code,name\n{first},milli\n{second},mega\n".encode()
    assert imported(conn, content) == [
        None,
        f'line 2 has the same entity_key "{first}" in its stored spelling: pass --exact-keys if they are two entities',
    ]
    imported(conn, corrected_rejects(conn, tmp_path, b"", b""))
    assert names(conn) == {first: "milli"}
    assert imported(conn, content, exact_keys=True) == [None, None]
    assert names(conn) == {first: "milli", second: "mega"}


def test_key_in_another_case_is_rejected_beside_a_respelled_date_too(conn, tenant, city):
    store(conn, tenant, city, "mW|2026-01-31")
    errors = imported(conn, b"code,day,name\nmW,31.01.2026,milli\nMW,31.01.2026,mega\n", key=["code", "day"])
    assert "--exact-keys" in errors[1]
    assert names(conn) == {"mW|2026-01-31": "milli"}


def test_exact_keys_still_ignore_the_kind_of_space(conn, tenant, city):
    store(conn, tenant, city, "F\xa06")
    imported(conn, b"code,name\nF 6,New\n", exact_keys=True)
    assert names(conn) == {"F\xa06": "New"}


def test_type_that_references_point_to_keeps_its_dates_but_loses_apostrophes(conn, tenant, city):
    add_attribute(conn, city, "before", reference_type_id=city)
    content = b"code,day,before\n'001,28.02.2026,\n'001,31.03.2026,'001|28.02.2026\n'001,30.04.2026,001|31.03.2026\n"
    for _ in range(2):
        assert not any(imported(conn, content, key=["code", "day"]))
    assert stored(conn, "before") == {
        "001|28.02.2026": "null",
        "001|31.03.2026": '"001|28.02.2026"',
        "001|30.04.2026": '"001|31.03.2026"',
    }


def test_respelled_key_is_still_found_once_references_point_to_its_type(conn, city):
    imported(conn, b"day,name\n31.01.2026,Old\n", key="day")
    add_attribute(conn, city, "before", reference_type_id=city)
    imported(conn, b"day,name\n31.01.2026,New\n", key="day")
    assert names(conn) == {"2026-01-31": "New"}


def test_reference_loses_its_apostrophe_unless_an_entity_has_it(conn, tenant, city):
    add_attribute(conn, city, "parts", "multi_reference", reference_type_id=city)
    store(conn, tenant, city, "'001", "001", "002")
    content = b"code;parts\n'003;\na;'001,'002,'003\nb;'004\n"
    assert imported(conn, content, list_separator=",") == [None, None, "parts: there is no entity '004"]
    assert entities(conn, tenant)["a"]["parts"] == ["'001", "002", "003"]


@pytest.mark.parametrize("is_dry_run", [False, True])
@pytest.mark.parametrize("old", ["'001|31.01.2026|0,50", "001|2026-01-31|0.5", None])
@pytest.mark.parametrize("form", ["csv", "xlsx"])
def test_rejected_row_returns_to_its_entity(conn, tenant, city, tmp_path, form, old, is_dry_run):
    add_attribute(conn, city, "unit", reference_type_id=make_type(conn, "unit"))
    store(conn, tenant, city, *filter(None, [old]))
    source, rejects = tmp_path / "in.csv", tmp_path / f"rejects.{form}"
    source.write_text("code;day;size;name;unit\n'001;31.01.2026;0,50;New;kg\n'002;31.01.2026;1.200;Other;kg\n")
    settings = {"tenant": tenant, "entity_type": "city", "key": ["code", "day", "size"]}
    if is_dry_run:
        preview_file(conn, source, rejects=rejects, **settings)
    else:
        import_file(conn, source, **settings)
        run_chunks(conn, claimed_import(conn))
        export_rejects(conn, *db.list_imports(conn), rejects)
    assert imported(conn, rejects, key=settings["key"], ignore=["unit"]) == [None, None]
    assert names(conn) == {old or "001|2026-01-31|0.5": "New", "002|2026-01-31|1200": "Other"}


def test_short_row_of_an_export_returns_to_its_entity(conn, tmp_path):
    imported(conn, b"code,name,flag\na,A,\n'001,Short\nb,B,\n")
    imported(conn, corrected_rejects(conn, tmp_path, f',"{WRONG_WIDTH}"'.encode(), b""))
    assert names(conn) == {"a": "A", "b": "B", "001": "Short"}
