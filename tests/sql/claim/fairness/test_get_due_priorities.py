"""get_due_priorities shows the priority at which a claim would start in each kind."""

from datetime import UTC, datetime, timedelta

from factories.jobs import KIND, call, claim_one, enqueue, make_kind, make_tenant
from installed import bind_to_tenant


def due(conn, *kinds, **parameters):
    return call(conn, "get_due_priorities", kinds=list(kinds), **parameters)[0]["get_due_priorities"]


def test_only_jobs_that_are_due_and_not_paused_count(conn):
    paused, empty, unasked = (make_kind(conn, name) for name in ("paused", "empty", "unasked"))
    enqueue(conn, priority=1)
    claim_one(conn)
    enqueue(conn, priority=2, available_at=datetime.now(UTC) + timedelta(hours=1))
    enqueue(conn, priority=7)
    enqueue(conn, priority=5)
    enqueue(conn, paused)
    enqueue(conn, unasked)
    call(conn, "pause_kind", job_kind=paused)
    assert due(conn, KIND, paused, empty, "unregistered") == {KIND: 5}
    assert due(conn) == {}


def test_only_the_served_tenants_count(conn, connect, tenant):
    other = make_tenant(conn, "other")
    enqueue(conn, priority=1)
    enqueue(conn, priority=2, tenant_id=other)
    enqueue(conn, priority=3, tenant_id=tenant)
    assert due(conn, KIND) == {KIND: 1}
    assert due(conn, KIND, tenant_ids=[tenant, other]) == {KIND: 2}
    bind_to_tenant(conn, "test_mdm_worker", tenant)
    bound = connect(role="mdm_worker")
    assert due(bound, KIND) == {KIND: 3}
    assert due(bound, KIND, tenant_ids=[other]) == {}
