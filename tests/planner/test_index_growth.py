"""The bookkeeping of an index build does not grow with the number of types, attributes or entities."""

import pytest

from factories.entities import make_type
from factories.jobs import call, claim_one, finish
from planner.growth import STATISTICS, assert_flat, measuring
from planner.loads import TENANTS

ANALYZE = "analyze mdm.ddm_entity, mdm.ddm_entity_type, mdm.ddm_entity_type_attribute, mdm.aa_job"
LOAD = """
    with types as (
      insert into mdm.ddm_entity_type (type_key) select 'other' || n from generate_series(1, 3000) n returning id),
    attributes as (
      insert into mdm.ddm_entity_type_attribute (entity_type_id, attribute_key)
      select id, unnest('{name, note}'::text[]) from types)
    insert into mdm.ddm_entity (tenant_id, entity_type_id, entity_key) select %s, id, 'key' from types
"""
SETTINGS = {
    "index_sync": "update mdm.ddm_entity_type_attribute set sortable = true where entity_type_id = %s",
    "gin_backfill": "update mdm.ddm_entity_type set is_external_source_target = true where id = %s",
}


def build(conn, job_kind, type_key):
    """Measure the calls of a job before, during and after its build. The build itself reads the table."""
    conn.execute(SETTINGS[job_kind], (make_type(conn, type_key, other=["name"]),))
    claimed = claim_one(conn, job_kind)
    work = {}

    def step(name, function, **arguments):
        with measuring(conn) as work[name]:
            return call(conn, function, job_id=claimed["id"], lease_no=claimed["lease_no"], **arguments)

    create, comment, _ = (row["statement"] for row in step("start", "sync_index"))
    step("poll", "wants_index", statement=create)
    step("failure", "fail_index", error="once")
    conn.execute(create)
    conn.execute(comment)  # but not the ANALYZE, which would refresh the statistics
    assert step("end", "sync_index") == []
    finish(conn, claimed)
    return work


@pytest.mark.parametrize("statistics", STATISTICS)
def test_index_jobs_cost_the_same_beside_many_types(make_database, statistics):
    connect = make_database()
    conn, loader = connect(), connect()
    loader.execute("set session_replication_role = replica")  # no triggers
    for number in range(6):  # so that the session settles on its plans while the tables are small
        small = {job_kind: build(conn, job_kind, f"{job_kind}{number}") for job_kind in SETTINGS}
        if statistics != "missing" and number == 0:
            conn.execute(ANALYZE)
    loader.execute(LOAD, (TENANTS[0],))
    if statistics == "fresh":
        conn.execute(ANALYZE)
    for job_kind, steps in small.items():
        build(conn, job_kind, f"{job_kind}_first")
        large = build(conn, job_kind, f"{job_kind}_second")
        for name, work in steps.items():
            assert_flat(**{f"{job_kind} {name}": work}, large=large[name])
