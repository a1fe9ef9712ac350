"""When a cancelled job leaves its idempotency key to a new request. The races are in races/test_keys.py."""

from datetime import UTC, datetime, timedelta

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    KIND,
    age,
    call,
    claim_one,
    enqueue,
    fail,
    finish,
    job,
    make_kind,
    make_tenant,
    recover,
    release,
    status,
    value,
    violations,
)
from factories.waits import CHILD, continue_job, resolve, wait

LATER = datetime(2100, 1, 1, tzinfo=UTC)
FIRST, CORRECTED = {"text": "frist"}, {"text": "first"}


def request(conn, payload=FIRST, start=None, **options):
    return enqueue(conn, payload=payload, idempotency_key="k", available_at=start, **options)


def cancel(conn, job_id):
    call(conn, "stop_job", job_id=job_id)


def release_unstarted(conn, claimed, delay=None):
    query = "select mdm.release_unstarted_jobs(%s::bigint[], %s::bigint[], %s::interval[])"
    return conn.execute(query, ([claimed["id"]], [claimed["lease_no"]], [delay])).fetchall()


def leave(conn, job_id):
    pass


def run_now(conn, job_id):
    call(conn, "run_job_now", job_id=job_id)


def postpone_twice(conn, job_id):
    for _ in range(2):
        run_now(conn, job_id)
        release_unstarted(conn, claim_one(conn), timedelta(minutes=5))


def replay(conn, job_id):
    cancel(conn, job_id)
    call(conn, "replay_job", job_id=job_id)


@pytest.mark.parametrize("start", [None, datetime(2020, 1, 1, tzinfo=UTC), LATER])
@pytest.mark.parametrize("move", [leave, run_now, postpone_twice, replay])
def test_job_that_never_ran_holds_its_key_only_against_the_same_request(conn, move, start):
    first = request(conn, start=start)
    move(conn, first)
    cancel(conn, first)
    assert request(conn, start=start) == first
    others = [(CORRECTED, start), (FIRST, LATER + timedelta(hours=1)), (FIRST, None if start == LATER else LATER)]
    for payload, other_start in others:
        with conn.transaction(force_rollback=True):
            second = request(conn, payload, other_start)
            assert second != first
            assert (status(conn, second), job(conn, second)["payload"]) == ("pending", payload)
            assert request(conn, start=start) == second
            assert violations(conn) == {}


def test_start_of_an_update_is_the_requested_one(conn):
    first = request(conn)
    postpone_twice(conn, first)
    request(conn, start=LATER, on_conflict="update")
    cancel(conn, first)
    assert request(conn, start=LATER) == first
    assert request(conn) != first


def test_job_that_an_earlier_release_has_postponed_is_compared_by_its_payload(conn):
    first = request(conn)
    postpone_twice(conn, first)
    conn.execute("delete from mdm.aa_job_step")
    postpone_twice(conn, first)
    cancel(conn, first)
    assert request(conn) == first
    assert request(conn, CORRECTED) != first


def retry(conn, claimed):
    fail(conn, claimed)


def die(conn, claimed):
    fail(conn, claimed, retryable=False)


def crash(conn, claimed):
    age(conn, claimed["id"])
    assert recover(conn) == {claimed["id"]: "pending"}


def wait_for_child(conn, claimed):
    assert wait(conn, claimed, CHILD) is None


@pytest.mark.parametrize("is_replayed", [False, True])
@pytest.mark.parametrize("end_run", [leave, retry, die, release, crash, wait_for_child])
def test_job_that_has_run_keeps_its_key(conn, end_run, is_replayed):
    first = request(conn)
    end_run(conn, claim_one(conn))
    if is_replayed:
        replay(conn, first)
        replay(conn, first)
    cancel(conn, first)
    assert request(conn, CORRECTED, LATER) == first


def test_job_that_has_run_keeps_its_key_when_its_next_lease_goes_unused(conn):
    first = request(conn)
    release(conn, claim_one(conn))
    claimed = claim_one(conn)
    cancel(conn, first)
    release_unstarted(conn, claimed)
    assert request(conn, CORRECTED) == first


def test_prefetched_job_leaves_its_key_once_its_worker_has_returned_the_lease(conn):
    first = request(conn)
    claimed = claim_one(conn)
    cancel(conn, first)
    release_unstarted(conn, {**claimed, "lease_no": claimed["lease_no"] ^ 2})
    assert request(conn, CORRECTED) == first
    assert release_unstarted(conn, claimed) == []
    assert (status(conn, first), violations(conn)) == ("failed", {})
    assert request(conn) == first
    assert request(conn, CORRECTED) != first


@pytest.mark.parametrize("kind", [KIND, "other"])
def test_cancelled_successor_keeps_the_key_of_its_workflow(conn, kind):
    make_kind(conn, "other")
    request(conn)
    successor = continue_job(conn, claim_one(conn), job_kind=kind)
    cancel(conn, successor)
    assert request(conn, CORRECTED, job_kind=kind) == successor


@pytest.mark.parametrize("is_closed", [False, True])
def test_cancelled_callback_keeps_its_batch_from_running_again(conn, is_closed):
    make_kind(conn, "report")

    def batch(payload):
        then = {"job_kind": "report", "idempotency_key": "k", "payload": payload}
        return value(conn, "select mdm.enqueue_batch(%s, %s)", Jsonb([CHILD]), Jsonb(then))

    callback = batch(FIRST)
    finish(conn, claim_one(conn))
    if is_closed:
        resolve(conn)
    cancel(conn, callback)
    assert batch(FIRST) == batch(CORRECTED) == callback


@pytest.mark.parametrize("has_tenant", [False, True])
def test_older_job_that_has_run_keeps_the_key(conn, has_tenant):
    tenant_id = make_tenant(conn) if has_tenant else None
    request(conn, tenant_id=tenant_id)
    finish(conn, claim_one(conn))
    second = request(conn, tenant_id=tenant_id, on_conflict="update")
    cancel(conn, second)
    assert request(conn, CORRECTED, tenant_id=tenant_id) == second


def test_job_can_be_moved_to_another_time_and_back(conn):
    made = []
    for start in (LATER, LATER + timedelta(days=1), LATER):
        made.append(request(conn, start=start))
        cancel(conn, made[-1])
    assert len(set(made)) == 3


def test_adopted_job_with_attempts_keeps_its_key(conn):
    old = {"job_kind": KIND, "status": "failed", "attempts": 1, "idempotency_key": "k", "key_no": 0, "payload": FIRST}
    adopted = value(conn, "select mdm.insert_adopted_job(%s)", Jsonb({**old, "created_at": "2020-01-01T00:00Z"}))
    assert request(conn, CORRECTED) == adopted
