"""However a wait comes to name a job that has continued, it waits for the end of that job's workflow."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim_beside, claim_one, enqueue, fail, job, make_kind, value
from factories.waits import brief, continue_job, finish_with, resolve, resume, start_parent, wait

FETCH = {"job_kind": "fetch", "idempotency_key": "file-1"}


@pytest.fixture(autouse=True)
def kinds(conn):
    for name in ("fetch", "load", "callback"):
        make_kind(conn, name)


def fetch_and_continue(conn, **successor):
    fetch_id = enqueue(conn, "fetch", idempotency_key="file-1", on_conflict="update")
    continue_job(conn, claim_one(conn, "fetch"), job_kind="load", **successor)
    return fetch_id


def enqueue_batch(conn, *members):
    return value(conn, "select mdm.enqueue_batch(%s, %s)", Jsonb(list(members)), Jsonb({"job_kind": "callback"}))


@pytest.mark.parametrize("successor", [{}, {"idempotency_key": None}])
def test_batch_waits_for_the_successor_of_a_member_and_counts_its_end(conn, successor):
    fetch_and_continue(conn, **successor)
    callback_id = enqueue_batch(conn, FETCH)
    assert resolve(conn) == 0
    fail(conn, claim_one(conn, "load"), retryable=False)
    assert resolve(conn) == 1
    assert job(conn, callback_id)["payload"]["batch"] == {"done": 0, "dlq": 1, "failed": 0, "deleted": 0}


def test_parent_of_a_superseded_job_waits_for_the_successor_of_the_newer_one(conn):
    wait(conn, start_parent(conn), FETCH)
    older = claim_one(conn, "fetch")
    enqueue(conn, **FETCH, on_conflict="update")
    older, newer = claim_beside(conn, older)
    continue_job(conn, newer, job_kind="load")
    fail(conn, older)
    assert resolve(conn) == 0
    finish_with(conn, claim_one(conn, "load"), "loaded")
    assert brief(resume(conn)[1]) == ["loaded"]


def test_parent_of_a_job_that_continues_in_an_existing_one_waits_for_its_successor(conn):
    fetch_and_continue(conn)
    wait(conn, start_parent(conn), {"job_kind": "reindex"})
    continue_job(conn, claim_one(conn), **FETCH)
    assert resolve(conn) == 0
    finish_with(conn, claim_one(conn, "load"), "loaded")
    assert brief(resume(conn)[1]) == ["loaded"]


def test_purge_does_not_save_the_outcome_of_a_job_that_has_continued(conn):
    fetch_id = fetch_and_continue(conn)
    wait(conn, start_parent(conn), FETCH)
    finish_with(conn, claim_one(conn, "load"), "loaded")
    # As a race with continue_job leaves it, or an earlier release has stored it.
    conn.execute("update mdm.aa_job_wait_item set child_id = %s", [fetch_id])
    conn.execute("update mdm.aa_job set completed_at = '2000-01-01Z' where status = 'done'")
    call(conn, "purge_jobs")
    assert value(conn, "select count(*) from mdm.aa_job where status = 'done'") == 0
    assert brief(resume(conn)[1]) == ["loaded"]
