"""A call meets a job whose status another transaction is changing, and acts on the new status."""

from functools import partial

from psycopg.types.json import Jsonb

from factories.jobs import (
    actions,
    age,
    call,
    claim_one,
    enqueue,
    fail,
    finish,
    job,
    recover,
    refused,
    rows,
    status,
    statuses,
)
from factories.waits import CHILD, brief, open_wait, resolve, resume, send, start_parent, wait


def test_purge_of_a_tenant_is_refused_if_its_job_is_being_claimed(conn, tenant, overlap):
    job_id = enqueue(conn, tenant_id=tenant)
    with refused("MJ004", match="has running jobs"):
        overlap(claim_one, lambda admin: call(admin, "purge_tenant", tenant_id=tenant, reason="left"))
    assert status(conn, job_id) == "running"


def test_clearing_the_queue_neither_counts_nor_audits_a_job_that_is_being_discarded(conn, overlap):
    job_id = enqueue(conn)
    cleared = overlap(lambda admin: call(admin, "discard_job", job_id=job_id), partial(call, function="clear_jobs"))
    assert cleared == [{"clear_jobs": 0}]
    assert actions(conn, job_id).count("job_discard") == 1


def test_worker_saves_no_steps_for_a_job_that_is_being_recovered(conn, overlap):
    job_id = enqueue(conn)
    claimed = claim_one(conn)
    age(conn, job_id)
    steps = {"job_ids": [job_id], "lease_nos": [claimed["lease_no"]], "steps": [Jsonb({"late": 1})]}
    assert overlap(recover, lambda worker: call(worker, "save_steps", **steps)) == []
    assert rows(conn, "select * from mdm.aa_job_step where name = 'late'") == []


def test_workflow_that_is_being_cancelled_enqueues_no_children(conn, overlap):
    parent = start_parent(conn)
    with refused("MJ001"):
        overlap(
            lambda admin: call(admin, "stop_job", job_id=parent["id"]),
            lambda worker: open_wait(worker, parent, CHILD),
        )
    assert statuses(conn) == {"failed": 1}


def test_cancelling_a_workflow_reaches_a_child_workflow_that_is_being_replayed(conn, overlap):
    root = start_parent(conn)
    wait(conn, root, {"job_kind": "parent"}, {"signal": "never"})
    wait(conn, claim_one(conn, "parent"), CHILD)
    finish(conn, claim_one(conn))
    child, _ = resume(conn)
    fail(conn, child, retryable=False)
    overlap(
        lambda admin: call(admin, "replay_job", job_id=child["id"]),
        lambda admin: call(admin, "stop_job", job_id=root["id"]),
    )
    assert status(conn, child["id"]) == "failed"


def test_replaying_a_workflow_does_not_restart_a_child_that_was_just_replayed_and_claimed(conn, overlap):
    wait(conn, start_parent(conn), CHILD)
    child = claim_one(conn)
    fail(conn, child, retryable=False)
    parent, _ = resume(conn)
    fail(conn, parent, retryable=False)

    def restart_child(other):
        call(other, "replay_job", job_id=child["id"])
        claim_one(other)

    overlap(restart_child, lambda admin: call(admin, "replay_job", job_id=parent["id"]))
    assert status(conn, child["id"]) == "running"
    assert status(conn, parent["id"]) == "pending"


def test_corrected_signal_does_not_change_under_a_workflow_that_is_being_claimed(conn, overlap):
    parent = start_parent(conn)
    wait(conn, parent, {"signal": "review"})
    send(conn, "review", "typo")
    assert resolve(conn) == 1
    correction = {"key": "review", "value": Jsonb("right"), "options": {"replace": True}}
    overlap(lambda worker: claim_one(worker, "parent"), partial(call, function="put_signal", **correction))
    assert brief(wait(conn, job(conn, parent["id"]))) == ["typo"]
