"""Expiry: a job that has not started within expires_after of its due time never does."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    actions,
    age,
    audit,
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    ids,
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
from factories.limits import parked, release_many
from factories.waits import open_wait, resolve
from installed import bind_to_tenant
from runnerkit import eventually

KIND, OTHER = "perishable", "durable"


def ago(**duration):
    return (datetime.now(UTC) - timedelta(**duration)).isoformat()


def add_all(conn, jobs):
    return [row["job_id"] for row in call(conn, "enqueue_jobs", jobs=Jsonb(jobs))]


@pytest.fixture(autouse=True)
def kinds(conn):
    make_kind(conn, KIND)
    make_kind(conn, OTHER)


@pytest.fixture(params=["of the kind", "of the job"])
def add(request, conn):
    """Enqueue a job that expires an hour after its due time."""
    own = {"expires_after": "1h"} if request.param == "of the job" else {}
    if not own:
        make_kind(conn, KIND, expires_after="1h")

    def described(**more):
        return {"job_kind": KIND, **own, **more}

    def add_one(**more):
        return add_all(conn, [described(**more)])[0]

    add_one.described = described
    return add_one


def pass_hours(conn, hours):
    """Move every stored time back, except the special values."""
    by = {"by": timedelta(hours=hours)}
    conn.execute(
        """update mdm.aa_job
           set due_at = due_at - %(by)s,
             available_at = available_at - case when available_at < '9999-01-01Z' then %(by)s else '0' end""",
        by,
    )
    conn.execute("update mdm.aa_job_expiry set check_at = check_at - %(by)s", by)
    conn.execute("update mdm.aa_job_expiry set first_due_at = first_due_at - %(by)s", by)


def expire(conn, **parameters):
    [row] = call(conn, "expire_jobs", **parameters)
    return row["jobs"]


def reasons(conn, job_id):
    return [row["reason"] for row in call(conn, "explain_job", job_id=job_id)]


@pytest.mark.parametrize("fair", [False, True])
@pytest.mark.parametrize("for_tenant", [False, True])
def test_claim_cancels_an_expired_job_and_takes_the_next(conn, add, tenant, fair, for_tenant):
    make_kind(conn, KIND, fair=fair, audit_level="exceptions")
    late = add(available_at=ago(minutes=61), tenant_id=str(tenant))
    fresh = add(available_at=ago(minutes=59), tenant_id=str(tenant))
    assert ids(claim(conn, KIND, tenant_ids=[tenant] if for_tenant else None)) == [fresh]
    stored = job(conn, late)
    assert (stored["status"], stored["attempts"]) == ("failed", 0)
    assert stored["last_error"] == "expired: it did not start in time"
    [entry] = audit(conn, late)
    assert (entry["action"], entry["tenant_id"], entry["payload"]["reason"]) == ("job_stop", tenant, "expired")
    assert violations(conn) == {}


def test_time_counts_from_the_due_time(conn, add):
    delayed = add(available_at=ago(hours=-5))
    pass_hours(conn, 5.5)
    assert expire(conn) == 0
    assert ids(claim(conn, KIND)) == [delayed]


def test_own_expiry_takes_the_place_of_the_kinds(conn):
    make_kind(conn, KIND, expires_after="1h")
    longer, shorter, default = add_all(
        conn, [{"job_kind": KIND, "expires_after": each} for each in ("3 hours", 600, None)]
    )
    pass_hours(conn, 0.5)
    assert (expire(conn), status(conn, shorter)) == (1, "failed")
    pass_hours(conn, 1)
    assert (expire(conn), status(conn, default)) == (1, "failed")
    assert ids(claim(conn, KIND)) == [longer]


def test_changed_setting_applies_to_waiting_jobs(conn):
    waiting = enqueue(conn, KIND, available_at=ago(hours=2))
    make_kind(conn, KIND, expires_after="1h")
    make_kind(conn, KIND, expires_after=None)
    assert expire(conn) == 0
    make_kind(conn, KIND, expires_after="1h")
    assert (claim(conn, KIND), status(conn, waiting)) == ([], "failed")


def crash_together(conn, claimed):
    """The attempt is refunded, so that the job looks like a new one."""
    conn.execute("update mdm.aa_job set claimed_together = 2")
    age(conn, claimed["id"])
    recover(conn)
    assert [job(conn, claimed["id"])[name] for name in ("attempts", "lease_no")] == [0, None]


def release_unstarted(conn, claimed, delay=None):
    leases = {"job_ids": [claimed["id"]], "lease_nos": [claimed["lease_no"]]}
    assert call(conn, "release_unstarted_jobs", **leases, retry_afters=[delay] if delay else None)


def lose_answer(conn, claimed, last_claimed_at=None):
    assert call(conn, "release_lost_claims", worker_id="w1", known_ids=None, last_claimed_at=last_claimed_at)


def give_up(conn, claimed):
    """The worker has heard of the claim, so it may have run the job."""
    lose_answer(conn, claimed, claimed["claimed_at"])


def kill_worker(conn, claimed):
    assert call(conn, "release_claims", worker_id="w1")


def wait(conn, claimed):
    call(
        conn,
        "wait_for_jobs",
        job_id=claimed["id"],
        lease_no=claimed["lease_no"],
        name="w",
        jobs=Jsonb([{"sleep": "1h"}]),
    )
    call(conn, "run_job_now", job_id=claimed["id"])


@pytest.mark.parametrize("return_job", [release_unstarted, lose_answer])
@pytest.mark.parametrize("finder", ["claim", "maintenance"])
def test_job_that_comes_back_unstarted_still_expires(conn, add, return_job, finder):
    job_id = add()
    return_job(conn, claim_one(conn, KIND))
    claimed = claim_one(conn, KIND)
    pass_hours(conn, 2)
    assert expire(conn) == 0
    return_job(conn, claimed)
    pass_hours(conn, 0.1)
    assert expire(conn) == 1 if finder == "maintenance" else claim(conn, KIND) == []
    assert status(conn, job_id) == "failed"
    assert violations(conn) == {}


def test_postponing_an_unstarted_job_does_not_move_its_deadline(conn, add):
    make_kind(conn, KIND, max_delay="1 day")
    job_id = add()
    for delay in (timedelta(minutes=20), timedelta(minutes=20), timedelta(hours=5)):
        release_unstarted(conn, claim_one(conn, KIND), delay)
        assert expire(conn) == 0
        pass_hours(conn, 0.4)
    assert (expire(conn), status(conn, job_id)) == (1, "failed")
    call(conn, "replay_job", job_id=job_id)
    assert ids(claim(conn, KIND)) == [job_id]


def test_claim_reports_the_time_left_to_jobs_that_have_not_started(conn, add):
    add()
    release(conn, claim_one(conn, KIND))
    unstarted = add(available_at=ago(minutes=30))
    enqueue(conn, OTHER)
    with conn.transaction():
        assert len(claim(conn, KIND, OTHER, limit=3)) == 3
        report = json.loads(value(conn, "select current_setting('mdm.claim_expiries')"))
    assert list(report) == [str(unstarted)]
    assert 900 < report[str(unstarted)] <= 1800


def test_superseded_job_is_retired_rather_than_expired(conn, add, connect):
    make_kind(conn, KIND, on_death=OTHER)
    old = add(idempotency_key="k")
    claimed = claim_one(conn, KIND)
    producer = connect()
    with producer.transaction():  # the release does not see the new job yet
        new = enqueue(producer, KIND, idempotency_key="k", on_conflict="update", available_at=ago(days=-1))
        release_unstarted(conn, claimed)
    pass_hours(conn, 2)
    expire(conn)
    assert job(conn, old)["last_error"] == f"superseded by {new}"
    assert statuses(conn) == {"done": 1, "pending": 1}


@pytest.mark.parametrize("interrupt", [fail, release, release_many, crash_together, give_up, kill_worker, wait])
def test_job_that_has_started_does_not_expire_until_it_is_replayed(conn, add, interrupt):
    job_id = add()
    interrupt(conn, claim_one(conn, KIND))
    for return_job in (release_unstarted, lose_answer):
        pass_hours(conn, 3)
        return_job(conn, claim_one(conn, KIND))
    pass_hours(conn, 3)
    assert expire(conn) == 0
    fail(conn, claim_one(conn, KIND), retryable=False)

    call(conn, "replay_job", job_id=job_id)
    release_unstarted(conn, claim_one(conn, KIND))
    assert expire(conn) == 0
    pass_hours(conn, 2)
    is_workflow = interrupt is wait
    assert (expire(conn), status(conn, job_id)) == ((0, "pending") if is_workflow else (1, "failed"))


@pytest.mark.parametrize("end", ["death", "cancellation"])
def test_replayed_workflow_does_not_expire_and_leave_its_children(conn, add, end):
    job_id = add()
    open_wait(conn, claim_one(conn, KIND), {"job_kind": OTHER}, timeout="1 ms")
    eventually(lambda: resolve(conn))
    if end == "death":
        fail(conn, claim_one(conn, KIND), retryable=False)
    else:
        call(conn, "stop_job", job_id=job_id)
    call(conn, "replay_job", job_id=job_id)
    conn.execute("update mdm.aa_job set available_at = now() - interval '2 hours' where id = %s", [job_id])
    assert expire(conn) == 0
    assert ids(claim(conn, KIND)) == [job_id]


def test_expired_job_can_be_replayed(conn, add):
    job_id = add(available_at=ago(hours=2))
    assert expire(conn) == 1
    call(conn, "replay_job", job_id=job_id)
    assert ids(claim(conn, KIND)) == [job_id]


def test_run_job_now_makes_the_job_due_and_starts_its_time(conn, add):
    job_id = add(available_at=ago(days=-5))
    call(conn, "run_job_now", job_id=job_id)
    pass_hours(conn, 2)
    assert expire(conn) == 1


@pytest.mark.parametrize("obstacle", ["lock key", "tenant limit", "kind limit", "pause", "no runner"])
def test_maintenance_cancels_what_no_claim_reaches(conn, add, tenant, obstacle):
    limits = {"tenant limit": {"max_running_per_tenant": 1}, "kind limit": {"max_running": 1}}
    make_kind(conn, KIND, **limits.get(obstacle, {}))
    common = {"tenant_id": str(tenant), "lock_key": "k" if obstacle == "lock key" else None}
    running = add(**common)
    claim_one(conn, KIND)
    waiting = add(**common)
    if obstacle == "pause":
        call(conn, "pause_kind", job_kind=KIND)
    if obstacle != "no runner":
        assert claim(conn, KIND) == []
    assert parked(conn) == ([waiting] if obstacle in ("lock key", "tenant limit") else [])
    assert reasons(conn, waiting)[-1] == "expires"
    pass_hours(conn, 2)
    assert reasons(conn, waiting)[-1] == "expired"
    call(conn, "cleanup_step")
    assert (status(conn, running), status(conn, waiting)) == ("running", "failed")
    assert violations(conn) == {}


@pytest.mark.parametrize("strict_order", [False, True])
def test_one_claim_passes_the_expired_jobs_of_a_lock_key(conn, add, strict_order):
    make_kind(conn, KIND, strict_order=strict_order)
    add(lock_key="k")
    first = claim_one(conn, KIND)
    for _ in range(10):
        add(lock_key="k")
    assert claim(conn, KIND) == []
    pass_hours(conn, 2)
    fresh = add(lock_key="k")
    assert claim(conn, KIND) == []
    finish(conn, first)
    assert ids(claim(conn, KIND)) == [fresh]
    assert statuses(conn) == {"done": 1, "failed": 10, "running": 1}


def test_expired_jobs_use_no_slot_or_token(conn, add):
    make_kind(conn, KIND, max_running=1, max_rate="1/h")
    add(available_at=ago(hours=2))
    fresh = add()
    assert ids(claim(conn, KIND, limit=5)) == [fresh]


def test_long_run_of_expired_jobs_holds_up_no_other_kind(conn, add):
    add_all(conn, [add.described(available_at=ago(hours=2))] * 1200)
    other = enqueue(conn, OTHER)
    fresh = add()
    assert ids(claim(conn, KIND, OTHER)) == [other]
    assert 0 < statuses(conn)["failed"] < 1200
    assert ids(claim(conn, KIND, OTHER)) == [fresh]
    assert statuses(conn) == {"failed": 1200, "running": 2}


def test_maintenance_works_in_portions_and_skips_locked_jobs(conn, add, connect):
    locked, *_ = (add(available_at=ago(hours=3 - number / 10)) for number in range(4))
    other = connect()
    with other.transaction():
        other.execute("select from mdm.aa_job where id = %s for update", (locked,))
        assert call(conn, "expire_jobs", limit=3) == [{"jobs": 2, "has_more": True}]
        assert call(conn, "expire_jobs", limit=3) == [{"jobs": 1, "has_more": False}]
        assert call(conn, "expire_jobs", limit=1) == [{"jobs": 0, "has_more": False}]
    assert expire(conn) == 1


def test_callback_expires_only_after_its_batch_has_closed(conn, add):
    [row] = call(conn, "enqueue_batch", jobs=Jsonb([{"job_kind": OTHER}]), then=add.described())
    callback = row["enqueue_batch"]
    pass_hours(conn, 2)
    assert expire(conn) == 0
    assert "expires" not in reasons(conn, callback)
    finish(conn, claim_one(conn, OTHER))
    call(conn, "close_batches")
    assert expire(conn) == 0
    pass_hours(conn, 2)
    assert (expire(conn), status(conn, callback)) == (1, "failed")


def test_expired_member_counts_as_cancelled(conn, add):
    call(conn, "enqueue_batch", jobs=Jsonb([add.described(available_at=ago(hours=2))]), then={"job_kind": OTHER})
    call(conn, "cleanup_step")
    assert claim_one(conn, OTHER)["payload"]["batch"]["failed"] == 1


@pytest.mark.parametrize("on_conflict", ["update", "ignore_while_unfinished"])
def test_new_request_does_not_go_down_with_an_expired_job(conn, add, on_conflict):
    old = add(idempotency_key="k", available_at=ago(hours=2))
    new = add(idempotency_key="k", on_conflict=on_conflict, payload={"version": 2})
    assert new != old
    assert actions(conn, old) == ["job_enqueued", "job_stop"]
    assert claim_one(conn, KIND)["payload"] == {"version": 2}


def test_update_keeps_the_expiry_and_may_move_the_due_time(conn, add):
    job_id = add(idempotency_key="k", available_at=ago(days=-5))
    assert enqueue(conn, KIND, idempotency_key="k", on_conflict="update", available_at=ago(hours=2)) == job_id
    assert expire(conn) == 1


def test_only_an_update_changes_a_jobs_own_expiry(conn):
    def keyed(key, expires_after, on_conflict="ignore"):
        return {"job_kind": KIND, "idempotency_key": key, "expires_after": expires_after, "on_conflict": on_conflict}

    jobs = [keyed("b", "1h"), {"job_kind": KIND}, keyed("a", "1h"), {"job_kind": KIND, "expires_after": "1h"}]
    add_all(conn, [*jobs, keyed("b", "9h"), keyed("a", "30m", "update"), keyed("a", "9h", "update")])
    pass_hours(conn, 2)
    assert expire(conn) == 2
    pending = rows(conn, "select idempotency_key as key from mdm.aa_job where status = 'pending' order by id")
    assert [row["key"] for row in pending] == [None, "a"]


def test_missed_run_of_a_schedule_counts_from_its_time(conn):
    make_kind(conn, KIND, expires_after="10m")
    call(conn, "set_schedule", name="yearly", cron="0 0 29 2 *", job_kind=KIND)
    conn.execute(
        "update mdm.aa_job_schedule set (next_at, due_at) = ('2024-02-29Z', '2024-02-29Z') where name = 'yearly'"
    )
    call(conn, "run_schedules")
    assert claim(conn, KIND) == []
    assert value(conn, "select status::text from mdm.aa_job where job_kind = %s", KIND) == "failed"


def test_bound_login_expires_only_its_own_jobs(conn, add, connect, tenant):
    foreign = add(tenant_id=str(make_tenant(conn)), available_at=ago(hours=3))
    own = add(tenant_id=str(tenant), available_at=ago(hours=2))
    bind_to_tenant(conn, "test_mdm_worker", tenant)
    assert expire(connect("mdm_worker"), limit=1) == 1
    assert (status(conn, foreign), status(conn, own)) == ("pending", "failed")
    assert expire(conn) == 1


def test_own_expiry_is_checked_once_and_deleted_with_its_job(conn):
    [job_id] = add_all(conn, [{"job_kind": KIND, "expires_after": "1h"}])
    fail(conn, claim_one(conn, KIND), retryable=False)
    pass_hours(conn, 2)
    expire(conn)
    assert rows(conn, "select check_at from mdm.aa_job_expiry") == [{"check_at": None}]
    call(conn, "discard_job", job_id=job_id)
    assert rows(conn, "select from mdm.aa_job_expiry") == []


@pytest.mark.parametrize("bad", [0, "-5m", "soon", "", "2030-01-01T00:00:00Z", "200 years", True, [], [60], {}])
def test_invalid_expiry_is_refused(conn, bad):
    with refused("MJ005", match="expires_after"):
        add_all(conn, [{"job_kind": KIND}, {"job_kind": KIND, "expires_after": bad}])
    with refused("MJ005", match="expires_after"):
        make_kind(conn, KIND, expires_after=bad)
