"""An attribute's index makes the queries of no tenant much more expensive, with the planner's default settings."""

from itertools import product

import pytest

from docpages import blocks
from factories.jobs import call, claim_one, finish, rows, value
from servers.cluster import ROOT

# Through an index, a page of 50 takes up to about 100 buffers. So the bound cannot hold for a tenant whose entities all
# fit in 50 buffers. Here, those of a small tenant need at least 70.
ENTITIES = 90_000
# Half of the entities belong to one tenant, and 2% to each of 25 others. A third have another type.
LOAD = """
    set session_replication_role = replica;
    select setseed(0);
    insert into mdm.aa_tenant (id, name) select md5('tenant' || n)::uuid, 'tenant' || n from generate_series(0, 25) n;
    insert into mdm.ddm_entity_type (id, type_key) select md5(k)::uuid, k from unnest(array['partner', 'other']) k;
    insert into mdm.ddm_entity (id, tenant_id, entity_type_id, entity_key, attributes)
    select lpad(n::text, 32, '0')::uuid, md5('tenant' || greatest(n % 50 - 24, 0))::uuid as tenant_id,
      md5(case when n % 3 = 0 then 'other' else 'partner' end)::uuid as type_id, n,
      jsonb_build_object('name', left(md5(n::text), 16), 'city', 'city' || floor(40 * random() ^ 2),
        'price', round(1000 * random()::numeric, 2), 'note', repeat('x', 200))
    from generate_series(1, {entities}) n
    order by {order};
    reset session_replication_role"""
MARK = """
    insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key, data_type, sortable)
    values (md5('partner')::uuid, %s, %s, true)"""
NAME = "attributes ->> 'name'"
CITY = "attributes ->> 'city'"
PRICE = "(attributes ->> 'price')::numeric"
SCOPES = {"large": "tenant_id = md5('tenant0')::uuid", "small": "tenant_id = md5('tenant7')::uuid", "all": "true"}


def queries(scope):
    """Yield the name and the last clauses of each query. Pages break ties as the guide says."""
    ties = {"tenant_id": "md5('tenant7')::uuid"} if scope == "all" else {}
    ties["id"] = f"lpad('{ENTITIES // 2}', 32, '0')::uuid"
    yield "lookup", f"and {NAME} = left(md5('31'), 16)"
    yield "common value", f"and {CITY} = 'city0'"
    yield "rare value", f"and {CITY} = 'city39'"
    yield "range", f"and {PRICE} between 100 and 150"
    columns = [("name", NAME, "'8'"), ("city", CITY, "'city2'"), ("price", PRICE, "500")]
    for (key, column, last), (direction, beyond) in product(columns, [("asc", ">"), ("desc", "<")]):
        page = f"order by {', '.join(f'{each} {direction}' for each in (column, *ties))} limit 50"
        position = f"({column}, {', '.join(ties)}) {beyond} ({last}, {', '.join(ties.values())})"
        yield f"first page by {key} {direction}", page
        yield f"keyset page by {key} {direction}", f"and {position} {page}"


def measure(conn):
    """Return the buffers of each query in each scope."""
    buffers = {}
    for scope, tenants in SCOPES.items():
        for name, rest in queries(scope):
            query = f"select * from mdm.ddm_entity where entity_type_id = md5('partner')::uuid and {tenants} {rest}"
            [result] = value(conn, f"explain (analyze, buffers, timing off, format json) {query}")
            buffers[scope, name] = result["Plan"]["Shared Hit Blocks"] + result["Plan"]["Shared Read Blocks"]
    return buffers


def build(conn, key, data_type):
    conn.execute(MARK, (key, data_type))
    claimed = claim_one(conn, "index_sync")
    for row in call(conn, "sync_index", job_id=claimed["id"], lease_no=claimed["lease_no"]):
        conn.execute(row["statement"])
    finish(conn, claimed)


def check_page_of_the_guide(conn):
    [page] = [each.text for each in blocks(ROOT / "docs/built-in-jobs/index-builds.md") if "limit 50" in each.text]
    entities = rows(
        conn,
        f"""select *, {CITY} as city from mdm.ddm_entity
            where entity_type_id = md5('partner')::uuid and {SCOPES["small"]} order by city, id""",
    )
    last = entities[49]
    page = page.replace("Graz", last["city"])
    for letter, column in ("a", "entity_type_id"), ("b", "tenant_id"), ("c", "id"):
        page = page.replace(f"00000000-0000-0000-0000-00000000000{letter}", str(last[column]))
    assert [each["id"] for each in rows(conn, page)] == [each["id"] for each in entities[50:100]]
    plan = str(rows(conn, f"explain {page}"))
    assert "ix_entity_attribute_city" in plan
    assert "Sort" not in plan


# A tenant's entities are cheapest without an index if they lie together. That case is quick, to run on both servers.
@pytest.mark.parametrize(
    "order",
    [pytest.param("tenant_id, type_id, n", id="imported", marks=pytest.mark.quick), pytest.param("n", id="mixed")],
)
def test_no_query_needs_over_twice_its_buffers_without_the_index(fresh_dsn, connect, order):
    conn = connect(dsn=fresh_dsn)
    conn.execute(LOAD.format(entities=ENTITIES, order=order))
    conn.execute("vacuum analyze mdm.ddm_entity")
    before = measure(conn)
    for key, data_type in ("name", "text"), ("city", "text"), ("price", "decimal"):
        build(conn, key, data_type)
    after = measure(conn)
    assert {query: (before[query], after[query]) for query in before if after[query] > 2 * before[query]} == {}
    for query in product(("large", "all"), ("lookup", "first page by name asc", "keyset page by price desc")):
        assert after[query] < before[query] / 5, query
    check_page_of_the_guide(conn)
