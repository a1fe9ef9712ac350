"""A reader's condition neither sees the rows that a view hides, nor removes its checks."""

import re

import psycopg
import pytest

from factories.jobs import refused, rows, value
from servers.cluster import database
from twins.story import US
from twins.worlds import EVERYBODY, NOW, THEIRS, build, install, recording

pytestmark = pytest.mark.slow

VIEWS = """
    select c.oid::regclass::text as name, pg_get_viewdef(c.oid) as definition,
      'security_barrier=true' = any (c.reloptions) as is_barrier,
      array(select quote_ident(a.attname) from pg_attribute a where a.attrelid = c.oid) as columns
    from pg_class c
    where c.relnamespace = 'mdm'::regnamespace and c.relkind = 'v' and c.relname !~ '^_'"""
# So cheap that, without a barrier, the planner calls it before the view's own conditions.
LOOK = """
    create function public.look(anyelement) returns boolean language plpgsql stable cost 0.0000001 as $$
    begin
      raise notice '%', $1;
      return true;
    end $$"""


@pytest.fixture(scope="module")
def world(pg_server):
    with database(pg_server) as dsn:
        install(dsn)
        build(dsn, EVERYBODY)
        with psycopg.connect(dsn, autocommit=True) as conn:
            conn.execute(f"set jit = off; {LOOK}")
            reindexes = "mdm.aa_job where job_kind = 'reindex' and status = 'running'"
            conn.execute(f"select mdm.reindex_chunk(id, lease_no) from {reindexes}")
            yield conn


def seen_by_conditions(conn, view, login):
    with recording(conn, NOW) as lines:
        conn.execute(f"set local session authorization {login}")
        conn.execute(f"select from {view['name']} where " + " and ".join(f"look({c})" for c in view["columns"]))
    return " ".join(lines)


def test_no_condition_sees_another_tenants_rows(world):
    leaks, without_tenants = set(), set()
    for view in rows(world, VIEWS):
        assert view["is_barrier"], view["name"]
        if THEIRS.search(seen_by_conditions(world, view, "test_mdm_monitor")):
            leaks.add(view["name"])
        if not THEIRS.search(seen_by_conditions(world, view, "default")):
            without_tenants.add(view["name"])
    assert leaks == set()
    assert without_tenants == {"mdm.v_job_counts", "mdm.v_job_kind", "mdm.v_job_shared_limit"}


@pytest.mark.parametrize("policy", ["", "create policy unknown on mdm.{} using (now() is not null)"])
def test_no_condition_or_limit_removes_the_check_of_policies(world, policy):
    checked = [
        (view, table)
        for view in rows(world, VIEWS)
        for tables in re.findall(r"require_visible_rows\('\{(.*?)\}", view["definition"])
        for table in tables.split(",")
    ]
    assert len(checked) >= 7
    for view, table in checked:
        for clause in ("limit 1", *(f"where {column} is not null" for column in view["columns"])):
            with world.transaction(force_rollback=True):
                world.execute(f"alter table mdm.{table} enable row level security; {policy.format(table)}")
                with refused("MJ007", match=f"hides rows of mdm.{table}"):
                    world.execute(f"select from {view['name']} {clause}")


@pytest.mark.parametrize(
    ("view", "column", "condition"),
    [
        ("v_job_audit", "occurred_at", "occurred_at > now() - interval '1 day'"),
        ("v_job_tenant", "id", f"tenant_id = '{US.id}'"),
        ("v_webhook_dlq", "id", "event_id = 1"),
    ],
)
def test_filters_reach_the_indexes(conn, view, column, condition):
    with conn.transaction(force_rollback=True):
        conn.execute("set local enable_seqscan = off")
        plan = value(conn, f"explain (format yaml) select * from mdm.{view} where {condition}")
    assert re.search(rf"Index Cond: .*{column} [=>] ['(1]", plan)
