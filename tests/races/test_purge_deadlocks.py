"""A purge locks jobs in the order of their IDs, while a workflow goes from its own job to an older one."""

import pytest

from factories.jobs import call, enqueue, value
from factories.waits import open_wait, start_parent
from sessions import background, result, wait_until_blocked


@pytest.mark.parametrize("function", ["purge_tenant", "cancel_and_purge_tenant"])
def test_purge_starts_again_after_a_deadlock_with_a_workflow(conn, session, other, tenant, function):
    enqueue(conn, tenant_id=tenant, idempotency_key="k")
    between = enqueue(conn, tenant_id=tenant)
    parent = start_parent(conn, tenant_id=tenant)
    admin, worker = session(), session(autocommit=False)
    worker.execute("set deadlock_timeout = '1 min'")  # so that the purge is the one to notice
    worker.execute("select from mdm.aa_job where id = %s for no key update", [parent["id"]])
    other.execute("select from mdm.aa_job where id = %s for update", [between])

    purge = background(call, admin, function, tenant_id=tenant, reason="closed")
    wait_until_blocked(conn, admin, purge)
    waiting = background(open_wait, worker, parent, {"job_kind": "reindex", "idempotency_key": "k"})
    wait_until_blocked(conn, worker, waiting)
    other.rollback()
    result(waiting)
    worker.commit()
    result(purge)
    assert value(conn, "select count(*) from mdm.aa_job") == 0
