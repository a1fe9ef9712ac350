"""max_running_per_lock_key lets several jobs share a lock key, and a job with 1 still runs alone."""

import psycopg
import pytest

from factories.floors import hidden_jobs, old_snapshot, survey
from factories.jobs import (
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
    violations,
)
from factories.limits import COMPLETIONS, ENDS, lose_wake_ups, parked, poll_without_sweep
from installed import bind_to_tenant

THREE, TWO, ALONE = KINDS = ("three", "two", "alone")


@pytest.fixture(autouse=True)
def registered(conn):
    make_kind(conn, THREE, max_running_per_lock_key=3)
    make_kind(conn, TWO, max_running_per_lock_key=2)
    make_kind(conn, ALONE)


def line(conn, *kinds, **options):
    return [enqueue(conn, kind, lock_key="k", **options) for kind in kinds]


def take(conn, limit=10):
    return claim(conn, *KINDS, limit=limit)


def reasons(conn, job_id):
    return {row["reason"]: row["detail"] for row in call(conn, "explain_job", job_id=job_id)}


def serve(conn, *kinds):
    call(conn, "announce_runner", runner_id="w1", kinds=list(kinds or KINDS), free=4)


@pytest.mark.parametrize("limit", [1, 2, 10])
@pytest.mark.parametrize(
    ("kinds", "count"),
    [
        ([THREE] * 5, 3),
        ([THREE, TWO, THREE], 2),
        ([TWO, THREE, THREE], 2),
        ([THREE, THREE, TWO, THREE], 2),
        ([ALONE, THREE, THREE], 1),
        ([THREE, ALONE, THREE], 1),
    ],
)
def test_jobs_start_in_order_up_to_the_lowest_limit(conn, kinds, count, limit):
    jobs = line(conn, *kinds)
    started = [job_id for _ in kinds for job_id in ids(take(conn, limit))]
    assert (started, parked(conn), violations(conn)) == (jobs[:count], jobs[count:], {})


def test_job_that_runs_alone_does_not_starve(conn):
    serve(conn)
    jobs = line(conn, THREE, THREE, ALONE, THREE, THREE, THREE, THREE)
    first, second = take(conn)
    finish(conn, first)
    assert take(conn) == []
    finish(conn, second)
    assert parked(conn) == jobs[3:]
    [alone] = take(conn)
    finish(conn, alone)
    assert parked(conn) == jobs[6:]
    assert ids(take(conn)) == jobs[3:6]


@pytest.mark.parametrize("how", ENDS)
def test_slot_goes_to_the_next_job_without_a_sweep(conn, how):
    jobs = line(conn, *[THREE] * 5)
    ENDS[how](conn, take(conn)[1])
    assert parked(conn) == jobs[4 if how in COMPLETIONS else 3 :]
    assert ids(poll_without_sweep(conn, THREE)) == [jobs[3]]


@pytest.mark.parametrize("kinds", [[THREE] * 4, [THREE, TWO, TWO, THREE]])
def test_sweep_finds_a_free_slot_beside_a_running_job(conn, kinds):
    serve(conn)
    jobs = line(conn, *kinds)
    running = take(conn)
    call(conn, "stop_job", job_id=running[-1]["id"])
    lose_wake_ups(conn)
    assert ids(take(conn)) == [jobs[len(running)]]


@pytest.mark.parametrize("second_kind", [THREE, TWO])
def test_sweep_finds_a_free_slot_behind_a_job_that_is_awake(conn, second_kind):
    serve(conn)
    [holder] = line(conn, ALONE)
    claim_one(conn, ALONE)
    first, second = line(conn, THREE, second_kind)
    assert take(conn) == []
    call(conn, "stop_job", job_id=holder)
    conn.execute("select mdm._unpark_jobs(array[%s::bigint], 'key')", [first])
    lose_wake_ups(conn)
    assert parked(conn) == [second]
    claim(conn, ALONE)
    assert parked(conn) == []


@pytest.mark.parametrize("why", ["paused", "no runner"])
def test_job_that_cannot_run_reserves_nothing(conn, why):
    serve(conn, *(KINDS if why == "paused" else [THREE]))
    if why == "paused":
        call(conn, "pause_kind", job_kind=ALONE)
    jobs = line(conn, ALONE, THREE, THREE, THREE, THREE)
    running = claim(conn, THREE, limit=10)
    assert ids(running) == jobs[1:4]
    finish(conn, running[0])
    assert ids(claim(conn, THREE, limit=10)) == jobs[4:]


def test_jobs_before_a_strict_one_share_the_key_and_none_passes_it(conn):
    make_kind(conn, ALONE, strict_order=True)
    jobs = line(conn, THREE, THREE, ALONE) + line(conn, THREE, THREE, priority=1)
    running = take(conn)
    assert ids(running) == jobs[:2]
    for each in running:
        finish(conn, each)
    [strict] = take(conn)
    fail(conn, strict, retryable=False)
    assert take(conn) == []
    call(conn, "stop_job", job_id=strict["id"])
    assert ids(take(conn)) == jobs[3:]


def test_cancelled_handler_keeps_one_slot(conn):
    serve(conn)
    conn.execute("select mdm.sync_holds('w1', '{}')")
    jobs = line(conn, *[THREE] * 5)
    cancelled, stuck = take(conn, limit=2)
    call(conn, "stop_job", job_id=cancelled["id"])
    call(conn, "sync_holds", runner_id="w1", stopped_lease_nos=[], stuck_job_ids=[stuck["id"]])
    assert ids(take(conn)) == [jobs[2]]
    call(conn, "sync_holds", runner_id="w1", stopped_lease_nos=[cancelled["lease_no"]])
    assert ids(poll_without_sweep(conn, THREE)) == [jobs[3]]


def test_cancelled_handler_that_ran_alone_keeps_the_whole_key(conn):
    serve(conn)
    conn.execute("select mdm.sync_holds('w1', '{}')")
    line(conn, ALONE, THREE)
    call(conn, "stop_job", job_id=claim_one(conn, ALONE)["id"])
    assert take(conn) == []


@pytest.mark.parametrize(
    ("kind", "slots", "expected"),
    [
        (ALONE, 1, "job {} was cancelled, and keeps the lock key k"),
        (
            THREE,
            3,
            "3 jobs hold the lock key k; max_running_per_lock_key allows 3; job {} was cancelled, and keeps its slot",
        ),
    ],
)
def test_explanation_does_not_say_that_a_cancelled_job_runs(conn, kind, slots, expected):
    serve(conn)
    conn.execute("select mdm.sync_holds('w1', '{}')")
    jobs = line(conn, *[kind] * (slots + 1))
    take(conn)
    call(conn, "stop_job", job_id=jobs[0])
    detail = expected.format(jobs[0]) + " until its handler has stopped or its runner is gone"
    assert reasons(conn, jobs[-1]) == {"lock key taken": detail}


def test_raised_limit_starts_parked_jobs(conn):
    jobs = line(conn, *[ALONE] * 5)
    take(conn)
    lose_wake_ups(conn)
    make_kind(conn, ALONE, max_running_per_lock_key=4)
    assert ids(take(conn)) == jobs[1:4]


def test_lowered_limit_lets_running_jobs_finish(conn):
    jobs = line(conn, *[THREE] * 5)
    running = take(conn)
    finish(conn, running.pop())  # wakes a job that will not fit
    make_kind(conn, THREE, max_running_per_lock_key=1)
    for each in running:
        assert (take(conn), violations(conn)) == ([], {})
        finish(conn, each)
    assert ids(take(conn)) == [jobs[3]]


def test_invariant_counts_against_the_lowest_limit(conn):
    jobs = line(conn, THREE, THREE, THREE)
    take(conn)
    conn.execute("update mdm.aa_job_kind set max_running_per_lock_key = 2 where job_kind = %s", [THREE])
    assert violations(conn) == {"lock_key_held_twice": 1}
    call(conn, "stop_job", job_id=jobs[0])
    assert violations(conn) == {}


def test_claim_passes_a_free_slot_on_to_other_workers(conn, connect):
    serve(conn)
    line(conn, THREE, THREE)
    listener = connect()
    listener.execute("listen mdm_jobs")
    take(conn, limit=1)
    assert heard(conn, listener) == [THREE]
    take(conn, limit=1)
    assert heard(conn, listener) == []


def test_each_tenant_has_its_own_slots_also_under_a_binding(conn, connect):
    own, other = make_tenant(conn), make_tenant(conn)
    jobs, others = (line(conn, *[THREE] * 4, tenant_id=tenant) for tenant in (own, other))
    assert ids(take(conn, limit=1)) == jobs[:1]
    bind_to_tenant(conn, "test_mdm_worker", own)
    worker = connect(role="mdm_worker")
    running = take(worker)
    assert ids(running) == jobs[1:3]
    finish(worker, running[0])
    assert ids(take(worker)) == jobs[3:]
    assert ids(take(conn)) == others[:3]


def test_tenant_limit_applies_within_the_key(conn):
    make_kind(conn, THREE, max_running_per_tenant=2)
    line(conn, *[THREE] * 6, tenant_id=make_tenant(conn))
    for _ in range(3):
        running = take(conn)
        assert len(running) == 2
        for each in running:
            finish(conn, each)


def test_floors_hide_no_running_job(conn, connect):
    with old_snapshot(connect()):
        line(conn, *[THREE] * 5)
        for hours in (3, 2, 1):
            job_id = claim_one(conn, THREE)["id"]
            conn.execute("update mdm.aa_job set claimed_at = now() - %s * interval '1h' where id = %s", [hours, job_id])
            survey(conn, every_line=True)
        assert (take(conn), hidden_jobs(conn)) == ([], [])
        call(conn, "stop_job", job_id=job_id)
        survey(conn)
        assert len(take(conn)) == 1


def test_explain_names_the_limit_and_the_job_that_is_in_the_way(conn):
    serve(conn)
    jobs = line(conn, THREE, THREE, THREE, ALONE, THREE)
    running = take(conn)
    full = f"3 jobs run with the lock key k, the longest being job {jobs[0]}; max_running_per_lock_key allows"
    assert reasons(conn, jobs[3]) == {"lock key taken": f"{full} 1"}
    assert reasons(conn, jobs[4]) == {"lock key taken": f"{full} 3"}
    for each in running[1:]:
        finish(conn, each)
    assert reasons(conn, jobs[3]) == {"lock key taken": f"job {jobs[0]} runs with the lock key k"}
    assert reasons(conn, jobs[4])["behind others"].endswith(f"go first, starting with job {jobs[3]}")


@pytest.mark.parametrize(
    ("kind", "settings", "message"),
    [
        (THREE, {"strict_order": True}, "three: strict_order .* max_running_per_lock_key must be 1"),
        ("new", {"strict_order": True, "max_running_per_lock_key": 2}, "new: strict_order"),
        (THREE, {"max_running_per_lock_key": 0}, "three: max_running_per_lock_key must be from 1 to 1000"),
        (THREE, {"max_running_per_lock_key": 1001}, "three: max_running_per_lock_key must be from 1 to 1000"),
        (THREE, {"max_running_per_lock_key": None}, "three: .*max_running_per_lock_key"),
    ],
)
def test_bad_setting_is_refused(conn, kind, settings, message):
    with pytest.raises(psycopg.Error, match=message) as caught:
        make_kind(conn, kind, **settings)
    assert caught.value.sqlstate == "MJ005"
