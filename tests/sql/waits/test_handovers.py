"""Parents and batches follow a job that has continued in an existing job, whenever they name it."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim_one, enqueue, fail, job, make_due, make_kind, status, stored, value
from factories.waits import brief, continue_job, finish_with, resolve, resume, start_parent, wait

PLAN = {"job_kind": "plan", "idempotency_key": "order-1"}
SHIP = {"job_kind": "ship", "idempotency_key": "truck-1", "on_conflict": "ignore"}
BILL = {"job_kind": "bill", "idempotency_key": "month-1", "on_conflict": "ignore"}


@pytest.fixture(autouse=True)
def ids(conn):
    for name in ("plan", "ship", "bill", "callback"):
        make_kind(conn, name)
    return {each["job_kind"]: enqueue(conn, **each) for each in (PLAN, SHIP, BILL)}


def hand_over(conn, kind, target):
    return continue_job(conn, claim_one(conn, kind), **target)


def purge(conn, *job_ids):
    conn.execute("update mdm.aa_job set completed_at = '2000-01-01Z' where id = any (%s)", [list(job_ids)])
    call(conn, "purge_jobs")
    assert not any(stored(conn, each) for each in job_ids)


def test_earlier_and_later_parents_get_the_result_of_the_existing_job(conn, ids):
    wait(conn, start_parent(conn), PLAN)
    assert hand_over(conn, "plan", SHIP) == ids["ship"]
    wait(conn, start_parent(conn), PLAN)
    assert resolve(conn) == 0
    finish_with(conn, claim_one(conn, "ship"), "shipped")
    assert [brief(resume(conn)[1]) for _ in range(2)] == [["shipped"]] * 2


def test_later_batch_counts_the_end_of_the_last_job(conn):
    hand_over(conn, "plan", SHIP)
    hand_over(conn, "ship", BILL)
    callback_id = value(conn, "select mdm.enqueue_batch(%s, %s)", Jsonb([PLAN]), Jsonb({"job_kind": "callback"}))
    assert resolve(conn) == 0
    fail(conn, claim_one(conn, "bill"), retryable=False)
    assert resolve(conn) == 1
    assert job(conn, callback_id)["payload"]["batch"] == {"done": 0, "dlq": 1, "failed": 0, "deleted": 0}


def test_cancelling_the_job_or_its_parent_leaves_the_existing_job_alone(conn, ids):
    hand_over(conn, "plan", SHIP)
    parent = start_parent(conn)
    wait(conn, parent, PLAN)
    assert not value(conn, "select mdm.cancel_job(%s)", ids["plan"])
    assert value(conn, "select mdm.cancel_job(%s)", parent["id"])
    assert status(conn, ids["ship"]) == "pending"


@pytest.mark.parametrize(
    "purges", [[], ["middle"], ["ship", "bill", "last"], ["bill last", "ship"], ["ship bill last"]]
)
def test_result_at_the_end_of_a_chain_outlasts_the_purge_of_its_jobs(conn, ids, purges):
    ids["middle"] = continue_job(conn, claim_one(conn, "plan"), job_kind="reindex")
    hand_over(conn, "reindex", SHIP)
    hand_over(conn, "ship", BILL)
    ids["last"] = continue_job(conn, claim_one(conn, "bill"), job_kind="reindex")
    finish_with(conn, claim_one(conn), "billed")
    for names in purges:
        purge(conn, *(ids[name] for name in names.split()))
    wait(conn, start_parent(conn), PLAN)
    assert brief(resume(conn)[1]) == ["billed"]
    purge(conn, *ids.values())
    assert value(conn, "select count(*) from mdm.aa_job_handover") == 0


def test_waiting_parent_reaches_a_purged_job_through_a_second_handover(conn, ids):
    wait(conn, start_parent(conn), PLAN)
    hand_over(conn, "ship", BILL)
    finish_with(conn, claim_one(conn, "bill"), "billed")
    purge(conn, ids["bill"])
    hand_over(conn, "plan", SHIP)
    assert brief(resume(conn)[1]) == ["billed"]


@pytest.mark.parametrize("is_waiting", [True, False])
def test_batch_counts_a_purged_job_behind_a_handover_as_done(conn, ids, is_waiting):
    hand_over(conn, "ship", BILL)
    finish_with(conn, claim_one(conn, "bill"), "billed")
    purge(conn, ids["bill"])
    if not is_waiting:
        hand_over(conn, "plan", SHIP)
    callback_id = value(conn, "select mdm.enqueue_batch(%s, %s)", Jsonb([PLAN]), Jsonb({"job_kind": "callback"}))
    if is_waiting:
        hand_over(conn, "plan", SHIP)
    resolve(conn)
    assert job(conn, callback_id)["payload"]["batch"] == {"done": 1, "dlq": 0, "failed": 0, "deleted": 0}


def test_parent_is_told_that_the_existing_job_was_discarded(conn, ids):
    hand_over(conn, "plan", SHIP)
    call(conn, "discard_job", job_id=ids["ship"])
    wait(conn, start_parent(conn), PLAN)
    assert brief(resume(conn)[1]) == ["deleted"]


def test_jobs_that_continue_in_each_other_end_the_wait(conn, ids):
    conn.execute("set statement_timeout = '1min'")
    hand_over(conn, "plan", SHIP)
    hand_over(conn, "ship", BILL)
    hand_over(conn, "bill", SHIP)
    wait(conn, start_parent(conn), PLAN, BILL)
    assert brief(resume(conn)[1]) == [None, None]
    purge(conn, *ids.values())


def test_circle_through_a_superseded_successor_ends_the_wait(conn, ids):
    conn.execute("set statement_timeout = '20s'")
    older_id = continue_job(conn, claim_one(conn, "plan"), job_kind="reindex")
    older = claim_one(conn)
    newer_id = enqueue(conn, "reindex", idempotency_key="order-1", on_conflict="update")
    fail(conn, older)
    make_due(conn, older_id)
    continue_job(conn, claim_one(conn, limit=2), job_kind="callback", idempotency_key="other")
    hand_over(conn, "callback", PLAN)
    assert job(conn, older_id)["last_error"] == f"superseded by {newer_id}"
    wait(conn, start_parent(conn), PLAN)
    assert brief(resume(conn)[1]) == [None]


def make_chain(conn, length):
    """Have plan continue in a poller whose key is updated during every run. Returns the jobs that are done."""
    hand_over(conn, "plan", SHIP)
    done_ids = []
    for _ in range(length):
        running = claim_one(conn, "ship")
        enqueue(conn, **{**SHIP, "on_conflict": "update"})
        continue_job(conn, running)
        done_ids.append(running["id"])
    return done_ids


def test_batch_goes_to_the_end_of_a_chain_at_once(conn):
    """Otherwise resolve_waits recurses for each step, and a long chain exhausts its stack."""
    make_chain(conn, 3)
    conn.execute("select mdm.enqueue_batch(%s, %s)", [Jsonb([PLAN]), Jsonb({"job_kind": "callback"})])
    last = claim_one(conn, "ship")
    assert value(conn, "select child_id from mdm.aa_job_wait_item") == last["id"]
    assert resolve(conn) == 0
    finish_with(conn, last, "shipped")
    assert resolve(conn) == 1


def test_purge_does_not_read_the_rest_of_a_chain(conn):
    done_ids = make_chain(conn, 100)
    scans = "select idx_scan + seq_scan from pg_stat_xact_user_tables where relname = 'aa_job_handover'"
    with conn.transaction():
        before = value(conn, scans)
        purge(conn, *done_ids[:3])
        assert value(conn, scans) - before < len(done_ids)
