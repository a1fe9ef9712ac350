"""Imports and sortable indexes know the platform's data types, in a column of text or of an enum."""

import pytest

from factories.entities import make_type
from factories.jobs import call, make_tenant, refused, value
from factories.uploads import add_attribute, chunk, claimed_import, entities, imported, outcomes, upload
from servers.cluster import ROOT

# For each label: the type that a file reader is told, a staged value, and what is stored.
PUBLISHED = {
    "string": ("text", 7, "7"),
    "text": ("text", "a", "a"),
    "enum": ("text", "red", "red"),
    "reference": ("text", "k", "k"),
    "integer": ("number", "12.0", 12),
    "decimal": ("number", "1.5", 1.5),
    "boolean": ("boolean", "yes", True),
    "date": ("date", "2024-01-31", "2024-01-31"),
    "datetime": ("timestamp", " 2024-01-31T12:00Z", "2024-01-31T12:00Z"),
    "json": ("json", '"a"', "a"),
    "money": ("json", '{"amount": 1.5}', {"amount": 1.5}),
    "multi_enum": ("json", ["a", 1], ["a", 1]),
    "multi_reference": ("json", "[]", []),
}


@pytest.fixture
def platform(connect, fresh_dsn):
    """A database whose data_type is an enum, with one label that we do not know."""
    conn = connect(dsn=fresh_dsn)
    labels = ", ".join(f"'{label}'" for label in [*PUBLISHED, "geometry"])
    conn.execute(f"""
        create type mdm.attribute_data_type as enum ({labels});
        drop trigger ddm_entity_type_attribute_index_sync on mdm.ddm_entity_type_attribute;
        alter table mdm.ddm_entity_type_attribute
          drop constraint ddm_entity_type_attribute_data_type_check,
          alter data_type drop default,
          alter data_type type mdm.attribute_data_type using data_type::mdm.attribute_data_type;
        create trigger index_sync after insert or update on mdm.ddm_entity_type_attribute
          for each row execute function mdm.enqueue_index_sync()""")
    return conn


@pytest.mark.parametrize("database", ["conn", "platform"])
def test_every_published_type_imports_and_sorts(request, database):
    conn = request.getfixturevalue(database)
    tenant, thing = make_tenant(conn), make_type(conn, "thing")
    for label in PUBLISHED:
        add_attribute(conn, thing, label, label, reference_type_id=thing if label == "reference" else None)
    given = [("k", {label: one[1] for label, one in PUBLISHED.items()}), ("blank", dict.fromkeys(PUBLISHED, " "))]
    assert imported(conn, tenant, thing, given) == [("imported", None)] * 2
    assert entities(conn, tenant) == {
        "k": {label: one[2] for label, one in PUBLISHED.items()},
        "blank": dict.fromkeys(PUBLISHED),
    }
    told = {row["attribute_key"]: row["data_type"] for row in call(conn, "import_attributes", type_key="thing")}
    assert told == {label: one[0] for label, one in PUBLISHED.items()}

    conn.execute("update mdm.ddm_entity_type_attribute set sortable = true")
    assert value(conn, "select count(*) from mdm.aa_job where job_kind = 'index_sync'") == len(PUBLISHED)
    numeric = """select array_agg(attribute_key order by attribute_key) from mdm.ddm_entity_type_attribute
        where (mdm._attribute_index(entity_type_id, attribute_key)).definition like '%%::numeric%%'"""
    assert value(conn, numeric) == ["decimal", "integer"]


@pytest.mark.parametrize(
    ("data_type", "given", "error"),
    [
        ("integer", "1.5", 'a whole number, got "1.5"'),
        ("integer", True, 'a whole number, got "true"'),
        ("money", "12 EUR", 'an amount without a currency, or JSON, got "12 EUR"'),
        ("multi_enum", "red", 'JSON (imports take multi_enum as JSON), got "red"'),
        ("json", "1e999999", 'JSON, got "1e999999"'),
        ("json", '"\\u0000"', 'JSON, got "\\"\\\\u0000\\""'),
        ("json", {"error": "#N/A"}, 'JSON, got "error: #N/A"'),
    ],
)
def test_rejection_says_what_the_type_takes(conn, data_type, given, error):
    thing = make_type(conn, "thing")
    add_attribute(conn, thing, "value", data_type)
    assert imported(conn, make_tenant(conn), thing, [("k", {"value": given})]) == [
        ("rejected", f"value must be {error}")
    ]


def test_references_in_json_follow_the_rule_for_keys(conn):
    tenant, thing = make_tenant(conn), make_type(conn, "thing")
    add_attribute(conn, thing, "parts", "multi_reference", reference_type_id=thing)
    given = [("a", {}), ("a", {"parts": '["B", "a"]'}), ("b", {"parts": '"A"'}), ("c", {"parts": '["x"]'})]
    assert imported(conn, tenant, thing, given)[3] == ("rejected", "parts: there is no entity x")
    assert entities(conn, tenant) == {"a": {"parts": ["b", "a"]}, "b": {"parts": "a"}}


def test_unknown_type_stops_the_import_only_if_it_has_a_value(platform):
    tenant, thing = make_tenant(platform), make_type(platform, "thing")
    add_attribute(platform, thing, "shape", "geometry")
    assert imported(platform, tenant, thing, [("a", {"shape": " "}), ("b", {})]) == [("imported", None)] * 2
    import_id = upload(platform, tenant, thing, [("c", {}), ("d", {"Shape": "POINT(1 2)"})])
    with refused("MJ005", match="data type of shape (geometry)"):
        chunk(platform, claimed_import(platform))
    assert outcomes(platform, import_id) == [("pending", None)] * 2
    assert entities(platform, tenant) == {"a": {"shape": None}, "b": {}}


@pytest.mark.parametrize(
    ("data_type", "read_as", "staged"),
    [
        ("money", "json", '{"amount": "1.5"}'),
        # Before the upgrade, the reader was told the label itself, and took the column for text.
        ("money", "money", '{"amount": "1.5"}'),
        ("integer", "integer", '"1.000"'),
        ("decimal", "decimal", '"1.234"'),
    ],
)
def test_value_that_an_earlier_file_reader_misread_stops_the_import(conn, data_type, read_as, staged):
    thing = make_type(conn, "thing")
    add_attribute(conn, thing, "price", data_type)
    import_id = value(conn, "select mdm.create_import(%s, %s, '')", make_tenant(conn), thing)
    call(conn, "configure_import", import_id=import_id, source={"columns": [[1, "price", read_as]]})
    stage = "insert into mdm.aa_import_row values (%s, %s, %s, jsonb_build_object('price', %s::jsonb))"
    conn.execute(stage, (import_id, 1, "blank", '""'))
    assert call(conn, "check_import", import_id=import_id) == []
    conn.execute(stage, (import_id, 2, "k", staged))
    with refused("MJ005", match="misreads the values in price"):
        call(conn, "check_import", import_id=import_id)


def test_upgrade_says_how_to_replace_an_index_that_sorts_numbers_as_text(connect, fresh_dsn):
    conn = connect(dsn=fresh_dsn)
    thing = make_type(conn, "thing", searchable=["size"])
    conn.execute(value(conn, "select (mdm._attribute_index(%s, 'size')).definition", thing))
    conn.execute("update mdm.ddm_entity_type_attribute set data_type = 'integer', sortable = true")
    conn.execute("delete from mdm.aa_job")
    hints = []
    conn.add_notice_handler(lambda notice: hints.append(notice.message_hint))
    conn.execute((ROOT / "sql" / "kinds" / "setup" / "compat" / "text_indexes.sql").read_text())
    [hint] = hints
    conn.execute(hint.partition("run: ")[2])
    assert value(conn, "select payload from mdm.aa_job") == {"entity_type_id": str(thing), "attribute_key": "size"}

    conn.execute("""
        alter table mdm.ddm_entity_type enable row level security;
        create policy own on mdm.ddm_entity_type using (current_setting('app.never_set') = type_key);
        set role mdm_owner""")
    conn.execute((ROOT / "sql" / "kinds" / "setup" / "compat" / "text_indexes.sql").read_text())
    assert hints == [hint], "a policy on the types must not stop an upgrade"
