"""Reads that go through the floors only under an old snapshot give the same answer as without one."""

import pytest
from psycopg.types.json import Jsonb

from factories.floors import survey
from factories.jobs import call, claim, enqueue, make_tenant
from factories.limits import parked


def answers(conn, limit):
    lists = [call(conn, "list_jobs", filter=Jsonb({"status": s}), limit=limit) for s in ("pending", "running")]
    return [[job["job_id"] for job in jobs] for jobs in lists], call(conn, "job_tenants")


@pytest.mark.parametrize("limit", [2, 100])
def test_first_pages_and_tenant_counts_are_the_same(conn, limit):
    for tenant_id in (make_tenant(conn), make_tenant(conn), None):
        for priority in (1, 2, 1):
            enqueue(conn, tenant_id=tenant_id, priority=priority, lock_key="busy")
    assert len(claim(conn, limit=9)) == 3
    assert len(parked(conn)) == 6
    for priority in (3, 1, 2):
        enqueue(conn, tenant_id=make_tenant(conn), priority=priority)
        enqueue(conn, priority=priority, available_at="2100-01-01Z")
    survey(conn, every_line=True)
    conn.execute("update mdm.aa_job_survey set held_since = null")
    usual = answers(conn, limit)
    conn.execute("update mdm.aa_job_survey set held_since = taken_at")
    assert answers(conn, limit) == usual
