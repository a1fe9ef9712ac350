"""Lock keys: of the jobs of a tenant with the same key one runs at a time, in the order of the claim."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    KIND,
    Connection,
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    heard,
    ids,
    make_kind,
    make_tenant,
    refused,
    release,
    status,
    value,
    violations,
)
from factories.limits import COMPLETIONS, ENDS, parked

OTHER = "index_sync"


def keyed(conn: Connection, *keys: str | None, job_kind: str = KIND, **parameters: Any) -> list[int]:
    """Enqueue a job for each of these lock keys."""
    return [enqueue(conn, job_kind, lock_key=key, **parameters) for key in keys]


def drain(conn: Connection, *kinds: str, limit: int = 1) -> list[int]:
    """Claim and finish until nothing is left; return the ids in the order of their claims."""
    done: list[int] = []
    while batch := claim(conn, *kinds, limit=limit):
        done += ids(batch)
        for row in batch:
            finish(conn, row)
        assert violations(conn) == {}
    return done


def test_jobs_of_one_lock_key_run_one_after_the_other(conn: Connection) -> None:
    first, second, other, third = keyed(conn, "a", "a", "b", "a")
    free = enqueue(conn)
    claimed = claim(conn, limit=10)
    assert ids(claimed) == [first, other, free]
    assert parked(conn) == [second, third]
    assert claim(conn, limit=10) == []
    finish(conn, claimed[0])
    assert ids(claim(conn, limit=10)) == [second]
    assert violations(conn) == {}


@pytest.mark.parametrize("limit", [1, 3, 100])
def test_lock_keys_keep_the_order_of_the_claim(conn: Connection, limit: int) -> None:
    jobs = keyed(conn, *"abacabaabc" * 5)
    late = enqueue(conn, lock_key="a", priority=1)
    done = drain(conn, limit=limit)
    assert sorted(done) == sorted([*jobs, late])
    for key in "abc":
        mine = [job for job, name in zip(jobs, "abacabaabc" * 5, strict=True) if name == key]
        assert [job for job in done if job in mine] == mine
    assert done[0] == late


def test_lock_key_belongs_to_a_tenant(conn: Connection) -> None:
    tenants = [make_tenant(conn), make_tenant(conn), None]
    jobs = [enqueue(conn, tenant_id=tenant, lock_key="a") for tenant in tenants * 2]
    assert ids(claim(conn, limit=10)) == jobs[:3]


def test_lock_key_holds_over_all_kinds(conn: Connection) -> None:
    [first], [second] = keyed(conn, "a"), keyed(conn, "a", job_kind=OTHER, priority=120)
    assert ids(claim(conn, KIND, OTHER, limit=10)) == [first]
    assert claim(conn, OTHER) == []
    finish(conn, {"id": first, "lease_no": value(conn, "select lease_no from mdm.aa_job where id = %s", first)})
    assert ids(claim(conn, OTHER)) == [second]


@pytest.mark.parametrize("limit", [2, 10])
def test_lock_key_keeps_its_order_over_kinds(conn: Connection, limit: int) -> None:
    """Also a job that was enqueued while the others waited, and no claim has met yet, waits for its turn."""
    for kind in (KIND, OTHER):
        make_kind(conn, kind, priority=100)
    first = enqueue(conn, lock_key="a")
    running = claim_one(conn)
    second, third = enqueue(conn, lock_key="a"), enqueue(conn, OTHER, lock_key="a")
    assert claim(conn, KIND, OTHER, limit=10) == []
    fourth = enqueue(conn, lock_key="a")
    fifth = enqueue(conn, OTHER, lock_key="a")
    finish(conn, running)
    assert drain(conn, KIND, OTHER, limit=limit) == [second, third, fourth, fifth]
    assert status(conn, first) == "done"


def test_paused_kind_does_not_hold_up_others_of_its_lock_key(conn: Connection) -> None:
    """Those that wait are woken in each kind: one may be paused, or have no runner."""
    first, *paused = keyed(conn, "a", "a", "a")
    other, last = keyed(conn, "a", "a", job_kind=OTHER)
    running = claim_one(conn)
    assert claim(conn, KIND, OTHER, limit=10) == []
    call(conn, "pause_kind", job_kind=KIND)
    finish(conn, running)
    assert drain(conn, OTHER) == [other, last]
    call(conn, "resume_kind", job_kind=KIND)
    assert drain(conn) == paused
    assert status(conn, first) == "done"


@pytest.mark.parametrize("how", ENDS)
def test_end_of_a_run_wakes_the_next(conn: Connection, connect: Callable[..., Connection], how: str) -> None:
    keyed(conn, "a", "a", "a")
    claimed = claim_one(conn)
    assert claim(conn, limit=10) == []
    second, third = parked(conn)
    listener = connect()
    listener.execute("listen mdm_jobs")
    call(conn, "announce_runner", runner_id="r", kinds=[KIND])
    ENDS[how](conn, claimed)
    if how in COMPLETIONS:
        assert KIND in heard(conn, listener)
        assert parked(conn) == [third]
    assert ids(claim(conn, limit=10)) == [second]
    assert parked(conn) == [third]
    assert violations(conn) == {}


def test_released_job_keeps_its_place(conn: Connection) -> None:
    first, second = keyed(conn, "a", "a")
    claimed = claim_one(conn)
    assert claim(conn) == []
    release(conn, claimed)
    assert drain(conn) == [first, second]


def test_lock_key_is_free_between_the_attempts_of_a_job(conn: Connection) -> None:
    first, second = keyed(conn, "a", "a")
    assert fail(conn, claim_one(conn))["status"] == "pending"
    assert ids(claim(conn, limit=10)) == [second]
    conn.execute("update mdm.aa_job set available_at = clock_timestamp() where id = %s", (first,))
    assert claim(conn, limit=10) == []
    assert parked(conn) == [first]


def test_scheduled_job_does_not_hold_up_others_of_its_lock_key(conn: Connection) -> None:
    keyed(conn, "a", available_at=datetime.now(UTC) + timedelta(hours=1), priority=1)
    [due] = keyed(conn, "a")
    assert ids(claim(conn, limit=10)) == [due]


def test_claim_with_a_floor_sees_the_job_that_was_woken(conn: Connection) -> None:
    """It is due from now on, whenever it was enqueued."""
    keyed(conn, "a", "a", available_at=datetime(2020, 1, 1, tzinfo=UTC))
    claimed = claim_one(conn)
    assert claim(conn) == []
    floor = Jsonb({KIND: {"120": datetime.now(UTC).isoformat()}})
    finish(conn, claimed)
    assert len(claim(conn, floor=floor)) == 1


def next_is_stopped(conn: Connection, job_id: int) -> None:
    call(conn, "stop_job", job_id=job_id)


def next_is_discarded(conn: Connection, job_id: int) -> None:
    call(conn, "discard_job", job_id=job_id)


def next_is_put_off(conn: Connection, job_id: int) -> None:
    later = datetime.now(UTC) + timedelta(hours=1)
    assert enqueue(conn, idempotency_key="next", on_conflict="update", available_at=later) == job_id


@pytest.mark.parametrize("change", [next_is_stopped, next_is_discarded, next_is_put_off])
def test_job_that_gives_up_its_turn_lets_the_next_run(conn: Connection, change: Callable[..., None]) -> None:
    enqueue(conn, lock_key="a")
    second = enqueue(conn, lock_key="a", idempotency_key="next")
    third = enqueue(conn, lock_key="a")
    claimed = claim_one(conn)
    assert claim(conn, limit=10) == []
    finish(conn, claimed)
    change(conn, second)
    assert ids(claim(conn, limit=10)) == [third]


def test_update_of_a_waiting_job_changes_it_and_keeps_it_waiting(conn: Connection) -> None:
    enqueue(conn, lock_key="a")
    second = enqueue(conn, lock_key="a", idempotency_key="k")
    claimed = claim_one(conn)
    assert claim(conn) == []
    assert enqueue(conn, payload={"n": 2}, idempotency_key="k", on_conflict="update") == second
    assert claim(conn) == []
    finish(conn, claimed)
    assert claim_one(conn)["payload"] == {"n": 2}


def test_update_gives_a_job_another_lock_key(conn: Connection) -> None:
    enqueue(conn, lock_key="a")
    second = enqueue(conn, lock_key="a", idempotency_key="k")
    claim_one(conn)
    assert claim(conn) == []
    enqueue(conn, idempotency_key="k", on_conflict="update", lock_key="b")
    assert ids(claim(conn)) == [second]


def test_update_to_another_lock_key_lets_the_next_of_the_old_one_run(conn: Connection) -> None:
    enqueue(conn, lock_key="a")
    second = enqueue(conn, lock_key="a", idempotency_key="k")
    third = enqueue(conn, lock_key="a")
    claimed = claim_one(conn)
    assert claim(conn, limit=10) == []
    finish(conn, claimed)
    assert parked(conn) == [third]
    enqueue(conn, idempotency_key="k", on_conflict="update", lock_key="b")
    assert violations(conn) == {}
    assert sorted(ids(claim(conn, limit=10) + claim(conn, limit=10))) == [second, third]


def test_replayed_job_waits_for_its_lock_key(conn: Connection) -> None:
    first, second = keyed(conn, "a", "a")
    fail(conn, claim_one(conn), retryable=False)
    running = claim_one(conn)
    call(conn, "replay_job", job_id=first)
    assert claim(conn) == []
    finish(conn, running)
    assert ids(claim(conn)) == [first]
    assert status(conn, second) == "done"


def test_enqueue_jobs_takes_lock_keys(conn: Connection) -> None:
    jobs = [{"job_kind": KIND, "lock_key": key} for key in ("a", None, "a")]
    jobs.append({"job_kind": KIND, "lock_key": "a", "idempotency_key": "k"})
    made = [row["job_id"] for row in call(conn, "enqueue_jobs", jobs=Jsonb(jobs))]
    assert ids(claim(conn, limit=10)) == made[:2]
    assert parked(conn) == made[2:]


@pytest.mark.parametrize("key", ["", "x" * 256])
def test_empty_or_overlong_lock_key_is_refused(conn: Connection, key: str) -> None:
    with refused("MJ005", match="lock key of"):
        enqueue(conn, lock_key=key)
    with refused("MJ005", match="element 2"):
        call(conn, "enqueue_jobs", jobs=Jsonb([{"job_kind": KIND}, {"job_kind": KIND, "lock_key": key}]))


def test_claim_gets_past_ten_thousand_jobs_of_one_lock_key(conn: Connection) -> None:
    """They are put aside by a few claims, and cost the next ones nothing."""
    call(conn, "enqueue_jobs", jobs=Jsonb([{"job_kind": KIND, "lock_key": "a"}] * 10_000))
    behind = enqueue(conn)
    claimed = claim_one(conn)
    assert ids(claim(conn)) == [behind]
    assert len(parked(conn)) < 5_000
    assert claim(conn) == claim(conn) == []
    assert len(parked(conn)) == 9_999
    finish(conn, claimed)
    assert ids(claim(conn, limit=10)) == [claimed["id"] + 1]


def test_explain_job_names_the_job_that_holds_the_lock_key(conn: Connection) -> None:
    call(conn, "announce_runner", runner_id="r", kinds=[KIND])
    first, second, third = keyed(conn, "customer:42", "customer:42", "customer:42")
    claimed = claim_one(conn)
    assert claim(conn) == []
    expected = [("lock key taken", f"job {first} runs with the lock key customer:42")]
    assert [(row["reason"], row["detail"]) for row in call(conn, "explain_job", job_id=second)] == expected
    finish(conn, claimed)
    assert [row["reason"] for row in call(conn, "explain_job", job_id=third)] == ["behind others"]


@pytest.mark.parametrize("limit", [1, 4, 100])
def test_backlog_of_another_kind_does_not_reorder_a_lock_key(conn: Connection, limit: int) -> None:
    for kind in (KIND, OTHER):
        make_kind(conn, kind, priority=100)
    keyed(conn, "a")
    running = claim_one(conn)
    waiting = keyed(conn, "a") + keyed(conn, "a", job_kind=OTHER)
    assert claim(conn, KIND, OTHER, limit=10) == []
    keyed(conn, *[None] * 10, job_kind=OTHER)
    finish(conn, running)
    assert [job for job in drain(conn, KIND, OTHER, limit=limit) if job in waiting] == waiting


@pytest.mark.parametrize("then", ["runs", "is cancelled", "is paused", "loses its runner"])
def test_job_waits_for_an_earlier_one_that_another_runner_serves(conn: Connection, then: str) -> None:
    call(conn, "announce_runner", runner_id="r", kinds=[KIND])
    [first], [second] = keyed(conn, "a", priority=1), keyed(conn, "a", job_kind=OTHER, priority=1)
    assert claim(conn, OTHER) == []
    if then == "runs":
        finish(conn, claim_one(conn))
    elif then == "is cancelled":
        call(conn, "stop_job", job_id=first)
    elif then == "is paused":
        call(conn, "pause_kind", job_kind=KIND)
    else:
        call(conn, "announce_runner", runner_id="r", kinds=[])
        assert violations(conn) == {}
    assert ids(claim(conn, OTHER)) == [second]


def test_runner_of_other_tenants_holds_up_no_lock_key(conn: Connection) -> None:
    call(conn, "announce_runner", runner_id="r", kinds=[KIND], tenant_ids=[make_tenant(conn)])
    keyed(conn, "a", priority=1)
    second = keyed(conn, "a", job_kind=OTHER, priority=1)
    assert ids(claim(conn, OTHER)) == second


def test_one_completion_wakes_the_next_job_of_each_lock_key(conn: Connection) -> None:
    jobs = keyed(conn, *"abcde" * 3)
    for first in (0, 5, 10):
        batch = claim(conn, limit=100)
        assert sorted(ids(batch)) == jobs[first : first + 5]
        call(conn, "finish_jobs", job_ids=ids(batch), lease_nos=[row["lease_no"] for row in batch])
