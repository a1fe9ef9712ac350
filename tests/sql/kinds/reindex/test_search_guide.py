"""What the search guide's two queries list, and in which order. They are read from the page, and run as a producer."""

import pytest
from psycopg import sql
from psycopg.types.json import Jsonb

from devkit.demo import result
from docpages import blocks
from factories.entities import make_type
from factories.jobs import make_tenant
from servers.cluster import ROOT

GUIDE = "\n".join(block.text for block in blocks(ROOT / "docs/built-in-jobs/search.md")).replace("mdm=> ", "")


def statement(start):
    """Return the guide's statement that begins with these words."""
    [rest] = GUIDE.split(start)[1:]
    return start + rest.partition(";")[0]


class Shop:
    """A tenant whose application has followed the guide."""

    def __init__(self, conn):
        self.conn = conn
        self.tenant = make_tenant(conn)
        self.type = make_type(conn, searchable=["name", "city"])

    def add(self, key, name, city=None, tenant=None):
        self.conn.execute(
            "insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key, attributes) values (%s, %s, %s, %s)",
            (tenant or self.tenant, self.type, key, Jsonb({"name": name, "city": city})),
        )

    def _run(self, query, typed, prefix=""):
        self.conn.execute("set local role test_shop")
        found = self.conn.execute(sql.SQL(f"{prefix} execute {query}({{}}, {{}})").format(self.tenant, typed))
        self.conn.execute("reset role")
        return [row[0] for row in found]

    def search(self, typed):
        return self._run("search", typed)

    def suggest(self, typed, prefix=""):
        self.conn.execute(statement("set local pg_trgm"))
        return self._run("suggest", typed, prefix)


@pytest.fixture
def shop(conn):
    conn.prepare_threshold = None  # or psycopg deallocates the guide's statements with its own
    with conn.transaction(force_rollback=True):
        conn.execute("create role test_shop in role mdm_producer")
        conn.execute(statement("grant select, insert").replace("to shop", "to test_shop"))
        for start in "select mdm.set_search_vector_function", "create extension", "prepare search", "prepare suggest":
            conn.execute(statement(start))
        yield Shop(conn)
    conn.execute("deallocate all")


def test_exact_name_comes_before_names_and_addresses_that_repeat_it(shop):
    for number in range(25):
        shop.add(f"C-{number}", "Autohaus Essen", "45127 Essen")
    shop.add("P-1", "Essen")
    assert [shop.search(typed)[0] for typed in ("Essen", " essen ", "Ess")] == ["P-1"] * 3


def test_each_size_and_variety_finds_itself_first(shop):
    names = ['Kugelhahn 2 1/2" Messing', 'Kugelhahn 1/2" Messing', 'Kugelhahn 2" Messing']
    names += ["Saxifraga hostii Filigran", "Saxifraga hostii", "Trafo 0.1", "Trafo 1.0"]
    keys = list("ABCDEFG")
    for key, name in zip(keys, names, strict=True):
        shop.add(key, name)
    assert [shop.search(name)[0] for name in names] == keys


def test_rank_decides_if_no_name_contains_the_text(shop):
    shop.add("A", "Bauer", "München")
    shop.add("B", "Stadtwerke München", "München")
    assert shop.search("Muenchen") == ["B", "A"]


def test_each_rule_of_the_order_outweighs_the_next_and_the_demo_agrees(shop):
    shop.conn.execute("alter table mdm.ddm_entity alter entity_key drop not null")  # as on some platforms
    entities = [
        ("4711", "The exact key", None),
        ("0000004711", "Padded", None),
        ("E", "4711", None),
        ("D", "Part 4711 4711", None),
        ("C", "Repeated", "4711 4711"),
        (None, "Once", "4711"),
        ("A", "Once, and longer", "4711"),
        ("47110", "Unfinished", None),
    ]
    for entity in reversed(entities):
        shop.add(*entity)
    assert shop.search("4711") == [key for key, _, _ in entities]
    assert [hit.name for hit in result.search(shop.conn, "4711", limit=20)[1]] == [name for _, name, _ in entities]


@pytest.mark.parametrize(
    ("key", "found_by", "not_found_by"),
    [
        ("0000004711", ["4711", "004711", "0000004711", "00000047", "4711 Rohr", "Rohr 4711"], ["471", "711", "47110"]),
        ("ART-0815", ["815", "ART 815", "art-815"], ["81", "815 Kabel"]),
        ("123".zfill(18), ["123", "123".ljust(60)], ["123".ljust(61)]),
        ("123".zfill(19), ["123".zfill(19)], ["123"]),
        ("0042", ["042"], ["42"]),
    ],
)
def test_number_finds_a_key_with_leading_zeros(shop, key, found_by, not_found_by):
    shop.add(key, "Rohr")
    assert [typed for typed in found_by + not_found_by if shop.search(typed)] == found_by


def test_number_is_not_padded_against_attributes(shop):
    shop.add("A", "Draht 0,0125")
    shop.add("B", "Draht 0,125")
    assert shop.search("0,125") == ["B"]


NEAR_MISSES = {
    "Leberwurst grob": ("A", "Gutsleberwurst grob"),
    "Leinsamen 250g": ("B", "Leinsamen 250 g"),
    "Nordwerk und Partner": ("C", "Nordwerk & Partner"),
    "Schruabe": ("D", "Schraube"),
    "KX-TG9344T": ("KXTG9344T", None),
}


def test_near_miss_is_suggested_from_the_tenants_own_entities(shop):
    for entity in NEAR_MISSES.values():
        shop.add(*entity)
    shop.add("other", "Schraube", tenant=make_tenant(shop.conn))
    assert [typed for typed in NEAR_MISSES if shop.search(typed)] == []
    assert [shop.suggest(typed) for typed in NEAR_MISSES] == [[key] for key, _ in NEAR_MISSES.values()]
    assert [typed for typed in ("Xylophon", "", None, "%", "x" * 100_000) if shop.suggest(typed)] == []


def test_closest_suggestion_comes_first(shop):
    for key, name in ("A", "Schrank"), ("B", "Schraube verzinkt"), ("C", "Schraube"):
        shop.add(key, name)
    assert shop.suggest("Schraubbe") == ["C", "B", "A"]


def test_suggestions_can_use_the_guides_index(shop):
    shop.add("A", "Schraube")
    shop.conn.execute(statement("create index").replace("concurrently", ""))
    # Any other way to the tenant's rows would be cheaper for so few.
    shop.conn.execute("alter table mdm.ddm_entity drop constraint uq_ddm_entity_key; set local enable_seqscan = off")
    others = "select indexname from pg_indexes where tablename = 'ddm_entity' and indexdef ~ 'tenant_id'"
    for (index,) in shop.conn.execute(others).fetchall():
        shop.conn.execute(f"drop index mdm.{index}")
    assert "entity_suggestions" in "".join(shop.suggest("Schruabe", prefix="explain"))
    assert shop.suggest("Schruabe") == ["A"]
