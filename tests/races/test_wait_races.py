"""Workflows beside the calls that end their children."""

import pytest

from factories.jobs import call, claim, claim_beside, claim_one, enqueue, fail, finish, ids, make_kind, statuses
from factories.waits import CHILD, brief, finish_with, resolve, resume, start_parent, wait
from sessions import background, result, wait_until_blocked


@pytest.mark.parametrize("act", ["cancel_job", "stop_jobs"])
def test_cancelling_a_tree_does_not_deadlock_with_finishing_its_leaves(conn, session, act):
    root = start_parent(conn)
    wait(conn, root, {"job_kind": "parent"}, {"job_kind": "parent"})
    branches = claim(conn, "parent", limit=2)
    for branch in reversed(branches):
        wait(conn, branch, CHILD)
    leaves = claim(conn, limit=2)
    worker, admin = session(autocommit=False), session()
    finish(worker, leaves[0])
    arguments = {"job_id": root["id"]}
    if act == "stop_jobs":
        conn.execute("delete from mdm.aa_job_wait_item where job_id = %s", (root["id"],))  # two separate trees
        arguments = {"filter": {"job_kind": "parent"}, "dry_run": False}
    cancelling = background(call, admin, act, **arguments)
    wait_until_blocked(conn, admin, cancelling)
    call(worker, "finish_jobs", job_ids=ids(leaves[1:]), lease_nos=[leaves[1]["lease_no"]])
    worker.commit()
    result(cancelling)
    assert statuses(conn) == {"failed": 3, "done": 2}


def test_successor_that_is_just_finishing_ends_the_wait(conn, session):
    wait(conn, start_parent(conn), {**CHILD, "idempotency_key": "base"})
    old = claim_one(conn)
    newer = enqueue(conn, idempotency_key="base", on_conflict="update")
    old, successor = claim_beside(conn, old)
    conn.execute("update mdm.aa_job_wait set watched_place = 1")
    worker = session(autocommit=False)
    finish(worker, successor)
    fail(conn, old, retry_after="0")
    assert (claim(conn), resolve(conn)) == ([], 0)
    worker.commit()
    conn.execute("update mdm.aa_job_wait_event set due_at = now()")
    assert resume(conn)[1] == [{"job_id": newer, "status": "done", "result": None}]


@pytest.mark.parametrize(("act", "status"), [("cancel_job", "failed"), ("discard_job", "deleted")])
@pytest.mark.parametrize("unseen", ["new wait", "wait that follows its successor"])
def test_cancelling_a_shared_child_ends_a_wait_that_it_cannot_see(conn, session, act, status, unseen):
    shared = {**CHILD, "idempotency_key": "base"}
    admin = session(autocommit=False)
    if unseen == "new wait":
        child = enqueue(conn, idempotency_key="base")
        admin.execute("set transaction isolation level repeatable read")
        admin.execute("select 1")
        wait(conn, start_parent(conn), shared)
        call(admin, act, job_id=child)
    else:
        wait(conn, start_parent(conn), shared)
        old = claim_one(conn)
        call(admin, act, job_id=enqueue(conn, idempotency_key="base", on_conflict="update"))
        fail(conn, old, retry_after="0")
        assert claim(conn) == []
    for _ in range(2):
        conn.execute("update mdm.aa_job_wait_event set due_at = now()")
        assert resolve(conn) == 0
    admin.commit()
    conn.execute("update mdm.aa_job_wait_event set due_at = now()")
    assert brief(resume(conn)[1]) == [status]


def test_expiry_of_a_shared_child_ends_a_wait_that_it_cannot_see(conn, session):
    child = enqueue(conn, idempotency_key="base", available_at="2020-01-01")
    make_kind(conn, "reindex", expires_after="1 minute")
    maintenance = session(autocommit=False)
    maintenance.execute("set transaction isolation level repeatable read")
    maintenance.execute("select 1")
    wait(conn, start_parent(conn), {**CHILD, "idempotency_key": "base"})
    assert resolve(conn) == 0
    conn.execute("delete from mdm.aa_job_wait_event")  # those of the new wait have been taken
    call(maintenance, "expire_jobs")
    maintenance.commit()
    conn.execute("update mdm.aa_job_wait_event set due_at = now()")
    [outcome] = resume(conn)[1]
    assert (outcome["job_id"], outcome["status"]) == (child, "failed")


def test_superseding_a_child_does_not_wait_for_the_discard_of_its_parent(conn, session):
    parent = start_parent(conn)
    wait(conn, parent, {**CHILD, "idempotency_key": "base"})
    old = claim_one(conn)
    newer = enqueue(conn, idempotency_key="base", on_conflict="update")
    admin, worker = session(autocommit=False), session(may_wait=False)
    call(admin, "discard_job", job_id=parent["id"])
    fail(worker, old, retry_after="0")
    successor = claim_one(worker)
    admin.rollback()
    assert resolve(conn) == 0
    finish_with(conn, successor, "new")
    assert resume(conn)[1] == [{"job_id": newer, "status": "done", "result": "new"}]
