"""Claims, recovery and bulk actions skip a job that another transaction is changing, and do the rest of their work."""

import pytest

from factories.jobs import (
    KIND,
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    ids,
    make_job,
    make_kind,
    make_tenant,
    status,
    statuses,
)
from factories.limits import parked
from factories.waits import start_parent, wait


def test_claims_for_one_tenant_take_different_jobs(conn, tenant, other, no_wait):
    first, second = (enqueue(conn, tenant_id=tenant) for _ in range(2))
    assert ids(claim(other, tenant_ids=[tenant])) == [first]
    assert ids(claim(no_wait, tenant_ids=[tenant])) == [second]


@pytest.mark.parametrize("limit", [1, 2, 6])
def test_claims_of_a_fair_kind_take_different_jobs(conn, tenant, other, no_wait, limit):
    make_kind(conn, KIND, fair=True)
    job_ids = [enqueue(conn, tenant_id=owner) for owner in (tenant, None) * 4]
    taken = ids(claim(other, limit=4))
    while batch := claim(no_wait, limit=limit):
        taken += ids(batch)
    assert sorted(taken) == job_ids


def test_claim_parks_the_jobs_of_a_full_tenant_except_one_that_is_being_cancelled(conn, tenant, other, no_wait):
    make_kind(conn, KIND, fair=True, max_running_per_tenant=1)
    make_job(conn, "running", tenant_id=tenant)
    *waiting, cancelled = (enqueue(conn, tenant_id=tenant) for _ in range(6))
    free = [enqueue(conn, tenant_id=make_tenant(conn, name)) for name in "abc"]
    call(other, "stop_job", job_id=cancelled)
    taken = [job_id for _ in range(4) for job_id in ids(claim(no_wait))]
    assert sorted(taken) == free
    assert parked(conn) == waiting


def test_restoring_a_missing_lock_row_does_not_grant_a_row_that_another_claim_holds(conn, other, session):
    call(other, "_try_lock_rows", lock_nos=[1])
    conn.execute("delete from mdm.aa_job_lock where lock_no = 2")
    worker = session()
    with worker.transaction():
        worker.execute("lock table mdm.aa_job_lock in share update exclusive mode")  # or autovacuum might have it
        assert call(worker, "_try_lock_rows", lock_nos=[1, 2]) == [{"_try_lock_rows": [2]}]


def test_retry_jobs_skips_a_job_that_is_being_cancelled(conn, other, no_wait):
    cancelled, retried = enqueue(conn), enqueue(conn)
    for claimed in claim(conn, limit=2):
        fail(conn, claimed, retry_after="1 hour")
    call(other, "stop_job", job_id=cancelled)
    outcomes = call(no_wait, "retry_jobs", filter={"job_kind": KIND}, dry_run=False)
    assert outcomes == [{"job_id": retried, "outcome": "due"}]


def test_discarding_a_job_skips_the_former_blocker_of_its_key_that_is_being_discarded(conn, other, no_wait):
    make_kind(conn, KIND, strict_order=True)
    keys = {"lock_key": "k", "idempotency_key": "i"}
    dead = make_job(conn, "dlq", **keys)
    newer = enqueue(conn, **keys, on_conflict="update")
    call(other, "discard_job", job_id=dead["id"])
    call(no_wait, "discard_job", job_id=newer)
    other.commit()
    assert statuses(conn) == {}


def test_recovery_of_a_runner_skips_a_job_that_is_being_finished(conn, other, no_wait):
    finishing, abandoned = (make_job(conn, "running") for _ in range(2))
    finish(other, finishing)
    recovered = call(no_wait, "recover_runner", worker_id="w1")
    other.commit()
    assert [row["job_id"] for row in recovered] == [abandoned["id"]]
    assert status(conn, finishing["id"]) == "done"


def test_recovery_of_a_poison_job_skips_a_suspect_that_is_being_claimed(conn, other, no_wait):
    poison, suspect = enqueue(conn), enqueue(conn)
    claim(conn, worker_id="dead", limit=2)
    call(conn, "recover_crash", worker_id="dead")
    assert claim_one(conn, worker_id="dead")["id"] == poison
    assert claim_one(other)["id"] == suspect
    [recovered] = call(no_wait, "recover_crash", worker_id="dead")
    assert recovered["job_id"] == poison
    assert recovered["is_blamed"]


def test_timeout_skips_a_job_that_is_being_finished_without_a_warning(conn, other, no_wait):
    claimed = make_job(conn, "running")
    warnings = []
    no_wait.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    finish(other, claimed)
    call(no_wait, "_time_out", worker_id="w1", job_id=claimed["id"], lease_no=claimed["lease_no"], error="too slow")
    other.commit()
    assert warnings == []
    assert status(conn, claimed["id"]) == "done"


def test_cancelling_a_workflow_skips_the_deadline_that_is_being_taken(conn, other, no_wait):
    parent = start_parent(conn)
    wait(conn, parent, {"signal": "never"}, timeout="1 hour")
    other.execute("delete from mdm.aa_job_wait_event")  # as resolve_waits does, before it locks the job
    call(no_wait, "stop_job", job_id=parent["id"])
    assert status(conn, parent["id"]) == "failed"
