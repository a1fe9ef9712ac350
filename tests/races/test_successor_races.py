"""A job continues while another transaction takes its key, or begins to wait for it."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import claim_beside, claim_one, enqueue, fail, finish, job, make_kind, value
from factories.waits import brief, continue_job, finish_with, resolve, resume, start_parent, wait

FETCH = {"job_kind": "fetch", "idempotency_key": "k"}


@pytest.fixture(autouse=True)
def kinds(conn):
    for name in ("fetch", "ship", "load", "callback"):
        make_kind(conn, name)


def start(conn, kind):
    enqueue(conn, kind, idempotency_key="k", on_conflict="update")
    return claim_one(conn, kind)


def enqueue_batch(conn):
    return value(conn, "select mdm.enqueue_batch(%s, %s)", Jsonb([FETCH]), Jsonb({"job_kind": "callback"}))


@pytest.mark.parametrize("was_used", [False, True])
@pytest.mark.parametrize("taker", ["successor", "producer", "producer whose job starts"])
def test_successor_leaves_a_key_alone_that_is_being_taken(conn, overlap, taker, was_used):
    if was_used:
        finish(conn, start(conn, "load"))
    fetch, ship = start(conn, "fetch"), start(conn, "ship")

    def take(by):
        if taker == "successor":
            by.execute("select")  # so that continue_job's block does not commit
            continue_job(by, ship, job_kind="load", payload={"of": "other"})
        else:
            enqueue(by, "load", {"of": "other"}, idempotency_key="k", on_conflict="update")
        if taker == "producer whose job starts":
            claim_one(by, "load")

    successor_id = overlap(take, lambda by: continue_job(by, fetch, job_kind="load", payload={"of": "fetch"}))
    assert job(conn, successor_id)["idempotency_key"] is None
    query = (
        "select array_agg(payload ->> 'of' order by id) from mdm.aa_job where job_kind = 'load' and status <> 'done'"
    )
    assert value(conn, query) == ["other", "fetch"]


@pytest.mark.parametrize("has_continued", [False, True])
def test_batch_follows_a_member_that_continues_before_the_batch_commits(conn, other, has_continued):
    running = start(conn, "fetch")
    if has_continued:
        continue_job(conn, running, job_kind="ship", idempotency_key=None)
        running = claim_one(conn, "ship")
    enqueue_batch(other)
    continue_job(conn, running, job_kind="load")
    other.commit()
    assert resolve(conn) == 0
    finish(conn, claim_one(conn, "load"))
    assert resolve(conn) == 1


def test_parent_of_a_superseded_job_follows_a_newer_one_that_is_continuing(conn, other, no_wait):
    wait(conn, start_parent(conn), FETCH)
    older = claim_one(conn, "fetch")
    enqueue(conn, "fetch", idempotency_key="k", on_conflict="update")
    older, newer = claim_beside(conn, older)
    other.execute("select")  # so that continue_job's block does not commit
    continue_job(other, newer, job_kind="load")
    fail(no_wait, older)
    other.commit()
    assert resolve(conn) == 0
    finish_with(conn, claim_one(conn, "load"), "loaded")
    assert brief(resume(conn)[1]) == ["loaded"]


def test_wait_notices_the_end_of_a_successor_without_a_key_that_did_not_see_it(conn, other):
    continue_job(conn, start(conn, "fetch"), job_kind="load", idempotency_key=None)
    finish(other, claim_one(conn, "load"))
    enqueue_batch(conn)
    assert resolve(conn) == 0
    other.commit()
    conn.execute("update mdm.aa_job_wait_event set due_at = clock_timestamp()")
    assert resolve(conn) == 1
