"""on_conflict ignore_while_unfinished. Its races are in races/test_keys.py."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    KIND,
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    ids,
    job,
    make_job,
    make_kind,
    make_tenant,
    snapshot,
    status,
)
from factories.waits import brief, finish_with, open_wait, resolve, resume, start_parent
from jobrunner import Jobs
from jobrunner.testing import run_due

UNIQUE = {"idempotency_key": "k", "on_conflict": "ignore_while_unfinished"}


@pytest.mark.parametrize("state", ["pending", "running"])
def test_unfinished_job_is_returned_unchanged(conn, state):
    first = make_job(conn, state, **UNIQUE)
    before = snapshot(conn)
    assert enqueue(conn, payload={"other": 1}, priority=1, **UNIQUE) == first["id"]
    assert snapshot(conn) == before


@pytest.mark.parametrize("state", ["done", "dlq", "failed"])
def test_finished_job_is_followed_by_one_new_job(conn, state):
    first = make_job(conn, state, **UNIQUE)
    made = call(conn, "enqueue_jobs", jobs=Jsonb([{"job_kind": KIND, **UNIQUE}] * 2))
    assert [each["outcome"] for each in made] == ["inserted", "existing"]
    assert made[0]["job_id"] == made[1]["job_id"] != first["id"]
    assert job(conn, first["id"]) == first


def test_job_is_unfinished_between_its_attempts(conn):
    first = make_job(conn, "running", **UNIQUE)
    fail(conn, first)
    assert enqueue(conn, **UNIQUE) == first["id"]


def test_each_tenant_has_its_own_key(conn):
    tenants = [None, make_tenant(conn), make_tenant(conn)]
    made = [enqueue(conn, tenant_id=each, **UNIQUE) for each in tenants]
    assert len(set(made)) == 3
    assert [enqueue(conn, tenant_id=each, **UNIQUE) for each in tenants] == made


def test_new_job_frees_the_lock_key_that_its_dead_predecessor_blocked(conn):
    kind = make_kind(conn, "ordered", strict_order=True)
    make_job(conn, "dlq", kind, lock_key="account", **UNIQUE)
    behind = enqueue(conn, kind, lock_key="account")
    assert claim(conn, kind) == []
    newer = enqueue(conn, kind, lock_key="account", **UNIQUE)
    call(conn, "recover_stale_jobs")
    conn.execute("set mdm.sweep = always")
    first = claim_one(conn, kind)
    assert first["id"] == behind
    finish(conn, first)
    assert ids(claim(conn, kind)) == [newer]


@pytest.mark.parametrize("successor", [{}, {"job_kind": "next"}, {"idempotency_key": None}], ids=str)
def test_workflow_is_unfinished_until_its_last_successor_ends(conn, successor):
    make_kind(conn, "next")
    first = make_job(conn, "running", **UNIQUE)
    with conn.transaction():
        [row] = call(conn, "continue_job", job_id=first["id"], lease_no=first["lease_no"], job=Jsonb(successor))
        finish(conn, first)
    assert enqueue(conn, **UNIQUE) == row["continue_job"]
    finish(conn, claim_one(conn, KIND, "next"))
    assert enqueue(conn, **UNIQUE) > row["continue_job"]


def test_workflow_can_continue_under_the_key_of_its_own_first_job(conn):
    make_kind(conn, "next")
    current = make_job(conn, "running", **UNIQUE)
    for kind, key in (("next", "other"), (KIND, "k"), ("next", "other")):
        successor = Jsonb({**UNIQUE, "job_kind": kind, "idempotency_key": key})
        with conn.transaction():
            call(conn, "continue_job", job_id=current["id"], lease_no=current["lease_no"], job=successor)
            finish(conn, current)
        current = claim_one(conn, kind)
    assert enqueue(conn, **UNIQUE) == current["id"]


def test_workflow_that_has_stopped_for_a_repair_keeps_its_key(conn):
    jobs = Jobs()
    make_kind(conn, "sync")

    @jobs.handler
    def count():
        return "many"

    @jobs.handler
    def sync(ctx):
        ctx.wait("count", count.new(), returns=int)

    make_kind(conn, "count")
    unique = sync.options(key="k", on_conflict="ignore_while_unfinished")
    first = unique.enqueue(conn)
    run_due(conn, jobs, raise_errors=False)
    assert status(conn, first) == "dlq"
    assert unique.enqueue(conn) == first
    call(conn, "cancel_job", job_id=first)
    assert unique.enqueue(conn) != first


@pytest.mark.parametrize("state", ["pending", "done"])
def test_parent_joins_an_unfinished_child_and_otherwise_gets_a_new_one(conn, state):
    earlier = make_job(conn, state, **UNIQUE)
    open_wait(conn, start_parent(conn), {"job_kind": KIND, **UNIQUE})
    child = claim_one(conn)
    assert (child["id"] == earlier["id"]) is (state == "pending")
    finish_with(conn, child, 7)
    resolve(conn)
    assert brief(resume(conn)[1]) == [7]


def test_batch_waits_for_an_unfinished_member_that_it_joins(conn):
    make_kind(conn, "report")
    member = make_job(conn, "running", **UNIQUE)
    call(conn, "enqueue_batch", jobs=Jsonb([{"job_kind": KIND, **UNIQUE}]), then=Jsonb({"job_kind": "report"}))
    resolve(conn)
    assert claim(conn, KIND, "report") == []
    finish(conn, member)
    resolve(conn)
    assert claim_one(conn, "report")["payload"]["batch"]["done"] == 1


@pytest.mark.parametrize(("on_conflict", "turns"), [("ignore_while_unfinished", [1]), ("update", [1, 2, 3])])
def test_handler_needs_update_to_enqueue_its_next_turn_under_its_own_key(conn, on_conflict, turns):
    jobs = Jobs()

    @jobs.handler(make_kind(conn, "poll"))
    def poll(turn: int):
        if turn < 3:
            poll.options(key="k", on_conflict=on_conflict).enqueue(conn, turn=turn + 1)

    poll.options(key="k").enqueue(conn, turn=1)
    assert [each.payload["turn"] for each in run_due(conn, jobs)] == turns
