"""A small import looks up its keys, and a large one reads its type. Both find the same entities."""

import pytest

from factories.entities import make_type
from factories.jobs import call, make_tenant, value
from factories.uploads import claimed_import, entities, outcomes, run_chunks

STORED = ["ber", "BER", " par\t", "Zu\u0308rich", "\ufeffRom\xa0", "a b", "ab", "25", "250", "7", "7.0", "8.00"]
STORED += ["c\xa0d", "e  f", "g 6\u200e", "h i", "h\xa0i"]
AMBIGUOUS = "entity_key matches several entities: spell it exactly like one of them"
# The given key, whether its column is padded, and the key that is written or the error.
CASES = [
    ("BER", False, "BER"),
    ("Ber", False, AMBIGUOUS),
    ("PAR", False, " par\t"),
    ("zürich\u2003", False, "Zu\u0308rich"),
    ("rom", False, "\ufeffRom\xa0"),
    ("A B", False, "a b"),
    ("a\u202fb\u200e", False, "a b"),
    ("\u202aa  b\u202c", False, "a b"),
    ("a\nb", False, "a b"),
    ("a\u200bb", False, "ab"),
    ("a\u200cb", False, "a\u200cb"),
    ("C D", False, "c\xa0d"),
    ("e f", False, "e  f"),
    ("g\xa06", False, "g 6\u200e"),
    ("G 6\u200e", False, "g 6\u200e"),
    ("H I", False, "h i"),
    ("H\xa0I", False, "h\xa0i"),
    ("h\u2009i", False, AMBIGUOUS),
    ("new\xa01\u200f", False, "new 1"),
    ("2500", False, "2500"),
    ("250.00", False, "250.00"),
    ("25.00", True, "25"),
    ("8", True, "8.00"),
    ("7", True, "7"),
    ("7.0", True, AMBIGUOUS),
]


@pytest.mark.parametrize("way", ["reads the type", "uses the index", "has no index"])
def test_each_way_matches_keys_by_the_same_rule(conn, way):
    tenant, thing = make_tenant(conn), make_type(conn, other=["case"])
    conn.execute(
        "insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key) select %s, %s, unnest(%s::text[])",
        (tenant, thing, STORED),
    )
    assert value(conn, "select mdm._has_stem_index()")
    padding = 10 if way == "reads the type" else 0
    for key, is_padded, expected in CASES:
        with conn.transaction(force_rollback=True):
            if way == "has no index":
                conn.execute("drop index mdm.ix_ddm_entity_key_spelling")
            import_id = value(conn, "select mdm.create_import(%s, %s, '')", tenant, thing)
            conn.execute(
                """insert into mdm.aa_import_row (import_id, row_no, entity_key, attributes)
                   select %(id)s, 1, %(key)s, '{"case": "x"}'::jsonb
                   union all select %(id)s, 1 + n, 'other' || n, '{}' from generate_series(1, %(padding)s::int) n""",
                {"id": import_id, "key": key, "padding": padding},
            )
            call(conn, "configure_import", import_id=import_id, source={"key": 0, "padded": [0] * is_padded})
            call(conn, "submit_import", import_id=import_id)
            run_chunks(conn, claimed_import(conn))
            written = [name for name, attributes in entities(conn, tenant).items() if attributes]
            assert (written or [outcomes(conn, import_id)[0][1]]) == [expected], key


def test_index_on_spellings_depends_on_none_of_our_functions(conn):
    query = """select count(*) from pg_depend
        where objid = 'mdm.ix_ddm_entity_key_spelling'::regclass and refclassid = 'pg_proc'::regclass"""
    assert value(conn, query) == 0
