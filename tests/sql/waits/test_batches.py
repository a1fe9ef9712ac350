"""enqueue_batch and close_batches: one job that starts when many others have ended, however they end."""

from collections.abc import Callable
from typing import Any

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    Connection,
    actions,
    age,
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    job,
    make_kind,
    make_tenant,
    recover,
    refused,
    release,
    rows,
    status,
    statuses,
    value,
    violations,
)
from factories.waits import finish_with
from runnerkit import eventually
from sessions import results

THEN = {"job_kind": "last", "payload": {"tell": "steward"}}


@pytest.fixture(autouse=True)
def kind(conn: Connection) -> str:
    return make_kind(conn, "last")


def enqueue_batch(conn: Connection, *jobs: dict[str, Any], then: Any = THEN) -> int:
    """Enqueue a batch, and return the id of its callback."""
    given = Jsonb([{"job_kind": "reindex", **each} for each in jobs])
    return int(call(conn, "enqueue_batch", jobs=given, then=Jsonb(then))[0]["enqueue_batch"])


def close(conn: Connection) -> int:
    return int(call(conn, "close_batches")[0]["close_batches"] or 0)


def counted(conn: Connection, closing: int) -> Any:
    return job(conn, closing)["payload"].get("batch")


def test_callback_starts_when_all_have_ended_and_knows_how(conn: Connection) -> None:
    closing = enqueue_batch(conn, *[{}] * 5)
    done, dead, stopped, given_back, deleted = claim(conn, limit=5)
    finish(conn, done)
    fail(conn, dead, retryable=False)
    call(conn, "stop_job", job_id=stopped["id"])
    release(conn, given_back)
    fail(conn, deleted, retryable=False)
    call(conn, "discard_job", job_id=deleted["id"])
    assert (close(conn), claim(conn, "last")) == (0, [])
    finish(conn, claim_one(conn))
    assert violations(conn) == {}
    assert close(conn) == 1
    claimed = claim_one(conn, "last")
    assert claimed["id"] == closing
    assert claimed["payload"] == {"tell": "steward", "batch": {"done": 2, "dlq": 1, "failed": 1, "deleted": 1}}
    assert close(conn) == 0
    assert value(conn, "select count(*) from mdm.aa_job_wait where state = 'open'") == 0


def purge_ended(conn: Connection) -> None:
    conn.execute("update mdm.aa_job set completed_at = '2000-01-01Z' where completed_at is not null")
    call(conn, "purge_jobs")
    assert value(conn, "select count(completed_at) from mdm.aa_job") == 0


def test_purged_member_counts_as_done_only_if_it_succeeded(conn: Connection) -> None:
    make_kind(conn, "reindex", retention_dlq="1 hour")
    closing = enqueue_batch(conn, *[{}] * 4)
    plain, with_result, dead, last = claim(conn, limit=4)
    finish(conn, plain)
    finish_with(conn, with_result, "private")
    fail(conn, dead, retryable=False)
    purge_ended(conn)
    assert call(conn, "job_batch", job_id=closing)[0]["done"] == 2
    assert "private" not in str(rows(conn, "select * from mdm.aa_job_wait_item"))
    assert violations(conn) == {}
    finish(conn, last)
    assert close(conn) == 1
    assert counted(conn, closing) == {"done": 3, "dlq": 0, "failed": 0, "deleted": 1}


def test_batch_closes_without_waiting_for_a_purge(conn: Connection, connect: Callable[..., Connection]) -> None:
    closing = enqueue_batch(conn, {}, {})
    first, last = claim(conn, limit=2)
    finish(conn, first)
    purger = connect(autocommit=False)
    purge_ended(purger)
    finish(conn, last)
    closer = connect()
    closer.execute("set lock_timeout = '1s'")
    assert close(closer) == 1
    purger.commit()
    assert counted(conn, closing) == {"done": 2, "dlq": 0, "failed": 0, "deleted": 0}
    assert violations(conn) == {}
    finish(conn, claim_one(conn, "last"))
    purge_ended(conn)
    assert value(conn, "select count(*) from mdm.aa_job_wait_item") == 0


def test_retries_and_recoveries_are_no_end(conn: Connection) -> None:
    closing = enqueue_batch(conn, {})
    fail(conn, claim_one(conn), retry_after="0")
    assert close(conn) == 0
    age(conn, claim_one(conn)["id"])
    assert close(conn) == 0
    recover(conn)
    assert close(conn) == 0
    finish(conn, claim_one(conn))
    assert close(conn) == 1
    assert counted(conn, closing) == {"done": 1, "dlq": 0, "failed": 0, "deleted": 0}


def test_dead_job_that_is_replayed_in_time_is_waited_for(conn: Connection) -> None:
    closing = enqueue_batch(conn, {}, {})
    first, second = claim(conn, limit=2)
    fail(conn, first, retryable=False)
    call(conn, "replay_job", job_id=first["id"])
    finish(conn, second)
    assert close(conn) == 0
    fail(conn, claim_one(conn), retryable=False)
    assert close(conn) == 1
    assert counted(conn, closing)["dlq"] == 1
    # later it is a job like any other
    finish(conn, claim_one(conn, "last"))
    call(conn, "replay_job", job_id=first["id"])
    finish(conn, claim_one(conn))
    assert (close(conn), statuses(conn)) == (0, {"done": 3})


def test_job_that_gives_way_to_a_newer_one_has_ended(conn: Connection) -> None:
    closing = enqueue_batch(conn, {"idempotency_key": "import-1"})
    old = claim_one(conn)
    newer = enqueue(conn, idempotency_key="import-1", on_conflict="update")
    fail(conn, old, retry_after="0")
    assert claim_one(conn)["id"] == newer
    assert close(conn) == 1
    assert counted(conn, closing)["done"] == 1


def test_uncommitted_end_does_not_close_a_batch_and_a_crash_loses_nothing(
    conn: Connection, connect: Callable[..., Connection]
) -> None:
    closing = enqueue_batch(conn, {})
    claimed = claim_one(conn)
    worker = connect(autocommit=False)
    finish(worker, claimed)
    assert close(conn) == 0
    worker.commit()
    dying = connect(autocommit=False)
    assert close(dying) == 1
    conn.execute("set statement_timeout = '60s'")
    assert close(conn) == 0  # and nobody waits for it
    dying.close()
    eventually(lambda: close(conn) == 1)
    assert claim_one(conn, "last")["id"] == closing


def test_concurrent_calls_close_each_batch_once(conn: Connection, connect: Callable[..., Connection]) -> None:
    closing = [enqueue_batch(conn, {}, {}) for _ in range(20)]
    for claimed in claim(conn, limit=40):
        finish(conn, claimed)
    sessions = [connect() for _ in range(6)]
    assert sum(results([lambda session=session: close(session) for session in sessions])) <= 20
    close(conn)
    assert sorted(row["id"] for row in claim(conn, "last", limit=50)) == closing


def test_jobs_that_exist_become_part_of_the_batch_and_the_same_batch_is_enqueued_once(conn: Connection) -> None:
    existing = enqueue(conn, idempotency_key="import-1")
    finish(conn, claim_one(conn))
    batch = [{"idempotency_key": "import-1"}, {"idempotency_key": "import-2"}, {"idempotency_key": "import-2"}]
    then = {**THEN, "idempotency_key": "night"}
    closing = enqueue_batch(conn, *batch, then=then)
    assert existing in value(conn, "select array_agg(child_id) from mdm.aa_job_wait_item")
    assert enqueue_batch(conn, *batch, {}, then=then) == closing
    assert statuses(conn) == {"done": 1, "pending": 2}
    finish(conn, claim_one(conn))
    close(conn)
    assert counted(conn, closing)["done"] == 2


@pytest.mark.parametrize(
    ("jobs", "then", "sqlstate", "match"),
    [
        ([], THEN, "MJ005", "the batch has no jobs"),
        ({}, THEN, "MJ005", "p_jobs is not a JSON array"),
        ([{"job_kind": "nope"}], THEN, "MJ003", "unknown job kind 'nope' (element 1 of p_jobs)"),
        ([{"job_kind": "last"}], {"job_kind": "nope"}, "MJ003", "unknown job kind 'nope' (p_then)"),
        ([{"job_kind": "last"}], {"job_kind": "last", "x": 1}, "MJ005", "unknown key 'x' (p_then)"),
        ([{"job_kind": "last"}], [], "MJ005", "a job is not an object (p_then)"),
        ([{"job_kind": "last"}], {"job_kind": "last", "on_conflict": "update"}, "MJ005", "p_then has available_at"),
        (
            2 * [{"job_kind": "last", "idempotency_key": "a"}],
            {"job_kind": "last", "idempotency_key": "a"},
            "MJ005",
            "p_then has the idempotency key of a member",
        ),
    ],
)
def test_enqueue_batch_refuses_invalid_arguments(
    conn: Connection, jobs: Any, then: Any, sqlstate: str, match: str
) -> None:
    with refused(sqlstate, match=match):
        call(conn, "enqueue_batch", jobs=Jsonb(jobs), then=Jsonb(then))
    assert statuses(conn) == {}


@pytest.mark.parametrize("missing", ["jobs", "then"])
def test_enqueue_batch_refuses_null(conn: Connection, missing: str) -> None:
    given = {"jobs": Jsonb([{"job_kind": "last"}]), "then": Jsonb(THEN), missing: None}
    with refused("MJ005"):
        call(conn, "enqueue_batch", **given)


def test_bound_logins_close_the_batches_of_their_tenant(conn: Connection, connect: Callable[..., Connection]) -> None:
    """What they do not see has not ended for them."""
    ours, theirs = (str(make_tenant(conn)) for _ in range(2))
    conn.execute(
        "with p as (insert into mdm.aa_principal (name, role_name) values ('bound', 'test_mdm_worker') returning id)"
        " insert into mdm.aa_principal_tenant select p.id, %s from p",
        (ours,),
    )
    with refused("MJ005", match="must have the tenant of p_then"):
        enqueue_batch(conn, {"tenant_id": ours}, {"tenant_id": theirs}, then={**THEN, "tenant_id": ours})
    mixed = enqueue_batch(conn, {"tenant_id": ours}, {"tenant_id": theirs})
    own = enqueue_batch(conn, {"tenant_id": ours}, then={**THEN, "tenant_id": ours})
    worker = connect(role="mdm_worker")
    for claimed in claim(worker, limit=5):
        finish(worker, claimed)
    assert close(worker) == 1
    assert (counted(conn, own)["done"], counted(conn, mixed), close(conn)) == (1, None, 0)


@pytest.mark.parametrize("act", ["stop_job", "discard_job"])
def test_callback_can_be_stopped_and_discarded(conn: Connection, act: str) -> None:
    closing = enqueue_batch(conn, {})
    call(conn, act, job_id=closing)
    finish(conn, claim_one(conn))
    close(conn)
    assert status(conn, closing) == ("failed" if act == "stop_job" else "gone")
    assert value(conn, "select count(*) from mdm.aa_job_wait where state = 'open'") == 0
    assert violations(conn) == {}


@pytest.mark.parametrize("how", ["updated", "replayed", "replayed late"])
def test_callback_waits_for_its_batch_whatever_is_done_with_it(conn: Connection, how: str) -> None:
    closing = enqueue_batch(conn, {}, then={**THEN, "idempotency_key": "night"})
    if how == "updated":
        again = enqueue(
            conn, "last", {"tell": "all"}, idempotency_key="night", on_conflict="update", available_at="now"
        )
        assert again == closing
    else:
        call(conn, "stop_job", job_id=closing)
    if how == "replayed":
        call(conn, "replay_job", job_id=closing)
    assert (close(conn), claim(conn, "last")) == (0, [])
    finish(conn, claim_one(conn))
    assert close(conn) == 1
    if how == "replayed late":
        call(conn, "replay_job", job_id=closing)
    assert claim_one(conn, "last")["payload"]["batch"]["done"] == 1
    assert violations(conn) == {}


OLD_CALLBACK_TIME = "9999-12-30 00:00+00"  # where callbacks waited before version 0.3.0


@pytest.mark.parametrize("how", ["run now", "updated", "replayed"])
def test_job_for_the_last_allowed_day_is_no_callback(conn: Connection, how: str) -> None:
    job_id = enqueue(conn, "last", idempotency_key="late", available_at=OLD_CALLBACK_TIME)
    assert (violations(conn), claim(conn, "last")) == ({}, [])
    assert call(conn, "explain_job", job_id=job_id)[0]["reason"] == "not due"
    if how == "run now":
        assert call(conn, "run_job_now", job_id=job_id) == [{"run_job_now": "due"}]
    elif how == "updated":
        enqueue(conn, "last", idempotency_key="late", on_conflict="update", available_at="2000-01-01")
    else:
        call(conn, "stop_job", job_id=job_id)
        call(conn, "replay_job", job_id=job_id)
    assert claim_one(conn, "last")["id"] == job_id


def test_callback_of_an_earlier_release_still_waits_for_its_batch(conn: Connection) -> None:
    callback = enqueue_batch(conn, {}, then={**THEN, "idempotency_key": "night"})
    conn.execute("update mdm.aa_job set available_at = %s where id = %s", (OLD_CALLBACK_TIME, callback))
    with refused("MJ004", match="is waiting for its batch"):
        call(conn, "run_job_now", job_id=callback)
    enqueue(conn, "last", idempotency_key="night", on_conflict="update", available_at="2000-01-01")
    call(conn, "stop_job", job_id=callback)
    call(conn, "replay_job", job_id=callback)
    assert (close(conn), claim(conn, "last"), violations(conn)) == (0, [], {})
    finish(conn, claim_one(conn))
    assert close(conn) == 1
    assert claim_one(conn, "last")["id"] == callback


def test_callback_that_lost_its_batch_is_reported_and_can_be_run(conn: Connection) -> None:
    callback = enqueue_batch(conn, {})
    conn.execute("delete from mdm.aa_job_wait")
    assert violations(conn) == {"closing_job_without_batch": 1}
    call(conn, "run_job_now", job_id=callback)
    assert (claim_one(conn, "last")["id"], violations(conn)) == (callback, {})


def test_batch_whose_last_job_was_deleted_by_hand_is_a_violation(conn: Connection) -> None:
    closing = enqueue_batch(conn, {})
    conn.execute("delete from mdm.aa_job where id = %s", (closing,))
    assert violations(conn) == {"step_without_job": 1}


def test_explain_job_says_what_the_callback_waits_for(conn: Connection) -> None:
    closing = enqueue_batch(conn, {}, {}, {})
    finish(conn, claim_one(conn))
    [reason] = [row for row in call(conn, "explain_job", job_id=closing) if "runner" not in row["reason"]]
    last = value(conn, "select max(id) from mdm.aa_job where job_kind = 'reindex'")
    told = f"2 of 3 jobs are unfinished, including job {last}"
    assert (reason["reason"], reason["detail"], reason["until"]) == ("waits for its batch", told, None)
    assert actions(conn, closing) == ["job_enqueued"]
    for claimed in claim(conn, limit=2):
        finish(conn, claimed)
    assert call(conn, "explain_job", job_id=closing)[0]["detail"].startswith("the batch is complete")


def test_checking_an_open_batch_does_not_read_all_its_jobs(conn: Connection) -> None:
    """One job is looked at until it has ended, not all of them."""
    closing = enqueue_batch(conn, *[{}] * 5000)
    claimed = claim(conn, limit=4999)
    call(conn, "finish_jobs", job_ids=[row["id"] for row in claimed], lease_nos=[row["lease_no"] for row in claimed])
    assert close(conn) == 0
    before = rows(conn, "select xmin, watched_place from mdm.aa_job_wait")
    call(conn, "cleanup_step")
    assert rows(conn, "select xmin, watched_place from mdm.aa_job_wait") == before
    finish(conn, claim_one(conn))
    assert close(conn) == 1
    assert counted(conn, closing)["done"] == 5000


@pytest.mark.parametrize("callback_first", [False, True])
def test_replayed_callback_waits_for_replayed_members_and_counts_again(conn: Connection, callback_first: bool) -> None:
    callback = enqueue_batch(conn, {}, {})
    good, bad = claim(conn, limit=2)
    finish(conn, good)
    fail(conn, bad, retryable=False)
    assert close(conn) == 1
    fail(conn, claim_one(conn, "last"), retryable=False)
    for job_id in (callback, bad["id"]) if callback_first else (bad["id"], callback):
        call(conn, "replay_job", job_id=job_id)
    assert (close(conn), claim(conn, "last"), violations(conn)) == (0, [], {})
    finish(conn, claim_one(conn))
    assert close(conn) == 1
    assert claim_one(conn, "last")["payload"]["batch"] == {"done": 2, "dlq": 0, "failed": 0, "deleted": 0}
    assert rows(conn, "select from mdm.aa_job_wait union all select from mdm.aa_job_wait_item") == []


def test_members_of_a_failed_batch_are_forgotten_with_its_callback(conn: Connection) -> None:
    callback = enqueue_batch(conn, {})
    fail(conn, claim_one(conn), retryable=False)
    close(conn)
    fail(conn, claim_one(conn, "last"), retryable=False)
    assert value(conn, "select job_id from mdm.aa_job_wait where state = 'closed'") == callback
    call(conn, "discard_job", job_id=callback)
    assert rows(conn, "select from mdm.aa_job_wait union all select from mdm.aa_job_wait_item") == []
