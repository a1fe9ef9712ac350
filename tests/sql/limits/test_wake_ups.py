"""However a job leaves its lock key or its tenant's slot, the next job starts without waiting for a sweep."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest
from psycopg.types.json import Jsonb

from factories.floors import old_snapshot, report_old_snapshot, survey
from factories.jobs import (
    KIND,
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    ids,
    make_kind,
    make_tenant,
    rows,
    value,
)
from factories.limits import ENDS, hold_keys, lose_wake_ups, parked, poll_without_sweep
from installed import bind_to_tenant
from planner.plans import buffers
from sessions import wait_until_blocked

OTHER = "index_sync"
BACKLOG = "backlog"
REQUESTS = "select count(*) from mdm.aa_job_wake_up"


@pytest.fixture(autouse=True)
def _backlog(conn):
    """Leave other keys waiting. The tests pause the sweep, so their number makes no difference."""
    make_kind(conn, BACKLOG)
    hold_keys(conn, BACKLOG, 20)


@pytest.fixture(params=["key", "strict key", "tenant"])
def limit(request, conn, tenant):
    """Return the arguments with which jobs of KIND run one at a time."""
    if request.param == "tenant":
        make_kind(conn, KIND, max_running_per_tenant=1)
        return {"tenant_id": tenant}
    make_kind(conn, KIND, strict_order=request.param == "strict key")
    return {"tenant_id": tenant, "lock_key": "a key"}


def serve_requests(conn):
    """Let a worker of other kinds poll, so that only later changes have requests."""
    assert poll_without_sweep(conn, BACKLOG) == []
    assert value(conn, REQUESTS) == 0


def run_and_park(conn, limit, **first):
    """Return a running job, and the ID of the one that is parked behind it."""
    enqueue(conn, **limit, **first)
    second = enqueue(conn, **limit)
    running = claim_one(conn, limit=2)
    serve_requests(conn)
    assert second in parked(conn)
    return running, second


def leases(job):
    return {"job_id": job["id"], "lease_no": job["lease_no"]}


def wait_for_signal(conn, job):
    call(conn, "wait_for_jobs", **leases(job), name="wait", jobs=Jsonb([{"signal": "never"}]))


def continue_elsewhere(conn, job):
    with conn.transaction():
        call(conn, "continue_job", **leases(job), job={"job_kind": OTHER, "lock_key": "elsewhere"})
        finish(conn, job)


def cancel_parent(conn, job):
    enqueue(conn, OTHER, tenant_id=job["tenant_id"])
    parent = claim_one(conn, OTHER)
    wait_for_signal(conn, parent)
    conn.execute("update mdm.aa_job_wait_item set signal = null, child_id = %s", (job["id"],))
    call(conn, "cancel_job", job_id=parent["id"])


def crash_runner(conn, job):
    conn.execute("update mdm.aa_job set max_attempts = 1, claimed_by = 'crashed' where id = %s", (job["id"],))
    call(conn, "recover_runner", worker_id="crashed", crashed=True)


ENDS_OF_ATTEMPTS = ENDS | {
    "wait_for_jobs": wait_for_signal,
    "continue_job": continue_elsewhere,
    "cancel_job": lambda conn, job: call(conn, "cancel_job", job_id=job["id"]),
    "cancel_job of its parent": cancel_parent,
    "stop_jobs": lambda conn, job: call(
        conn, "stop_jobs", filter={"job_kind": KIND, "status": "running"}, dry_run=False
    ),
    "recover_runner": crash_runner,
}
UNDER_ANY_ORDER = pytest.mark.parametrize("limit", ["key", "tenant"], indirect=True)


@UNDER_ANY_ORDER
@pytest.mark.parametrize("how", ENDS_OF_ATTEMPTS)
def test_next_job_starts_after_an_attempt_ends(conn, limit, how):
    running, second = run_and_park(conn, limit)
    ENDS_OF_ATTEMPTS[how](conn, running)
    assert ids(poll_without_sweep(conn)) == [second]


@UNDER_ANY_ORDER
@pytest.mark.parametrize("how", ENDS_OF_ATTEMPTS)
def test_job_that_is_parked_before_the_end_commits_starts(conn, connect, limit, how):
    enqueue(conn, **limit)
    running = claim_one(conn)
    ending = connect()
    with ending.transaction():
        ENDS_OF_ATTEMPTS[how](ending, running)
        second = enqueue(conn, **limit)
        assert claim(conn) == []
        serve_requests(conn)
        assert second in parked(conn)
    assert ids(poll_without_sweep(conn)) == [second]


@pytest.mark.parametrize("snapshot", [False, True])
def test_job_whose_parking_commits_after_the_end_starts(conn, connect, limit, snapshot):
    enqueue(conn, **limit)
    running = claim_one(conn)
    second = enqueue(conn, **limit)
    parking = connect(role="mdm_worker")
    with old_snapshot(connect()) if snapshot else nullcontext():
        if snapshot:
            survey(conn)
            survey(conn, every_line=True)
        with parking.transaction():
            assert claim(parking) == []
            finish(conn, running)
            conn.execute("delete from mdm.aa_job_wake_up_scan")
            serve_requests(conn)  # which moves the position past the open transaction
        assert value(conn, "select count(*) > 0 from mdm.aa_job_wake_up_scan") == snapshot
        assert second in parked(conn)
        assert ids(poll_without_sweep(conn, worker=connect(role="mdm_worker"))) == [second]


def test_job_stays_parked_without_a_request_or_a_sweep(conn, limit):
    running, _ = run_and_park(conn, limit)
    call(conn, "cancel_job", job_id=running["id"])
    lose_wake_ups(conn)
    assert poll_without_sweep(conn) == []


def test_completion_above_read_committed_hands_over(conn, limit):
    running, second = run_and_park(conn, limit)
    with conn.transaction():
        conn.execute("set transaction isolation level serializable")
        finish(conn, running)
    assert ids(poll_without_sweep(conn)) == [second]


def test_two_completions_at_once_pass_on_both_slots(conn, connect):
    make_kind(conn, KIND, max_running_per_tenant=2)
    job_ids = [enqueue(conn) for _ in range(4)]
    first, second = claim(conn, limit=4)
    serve_requests(conn)
    with conn.transaction():
        finish(conn, first)
        finish(connect(), second)
    assert ids(poll_without_sweep(conn)) == job_ids[2:]


def test_job_that_was_locked_at_its_turn_starts(conn, connect, limit):
    running, second = run_and_park(conn, limit)
    holder = connect()
    with holder.transaction():
        holder.execute("select from mdm.aa_job where id = %s for key share", (second,))
        finish(conn, running)
        for _ in range(3):
            assert poll_without_sweep(conn) == []
        assert value(conn, REQUESTS) == 1
    assert ids(poll_without_sweep(conn)) == [second]


@pytest.mark.parametrize("how", ["sync_holds", "sync_holds after a discard", "heartbeat", "runner is gone"])
def test_next_job_starts_after_a_hold_ends(conn, limit, how):
    call(conn, "announce_runner", runner_id="w1", kinds=[KIND])
    conn.execute("select mdm.sync_holds('w1', '{}')")
    running, second = run_and_park(conn, limit)
    call(conn, "cancel_job", job_id=running["id"])
    if how == "sync_holds after a discard":
        call(conn, "discard_job", job_id=running["id"])
    assert poll_without_sweep(conn) == []
    if how == "heartbeat":
        conn.execute(
            "update mdm.aa_job set claimed_at = claimed_at - interval '1 minute' where id = %s", [running["id"]]
        )
        conn.execute("select mdm._end_stopped_holds('w1', '{}')")
    elif how == "runner is gone":
        conn.execute("update mdm.aa_job_runner set expires_at = now()")
        conn.execute("select mdm.sync_holds('another', '{}')")
    else:
        conn.execute("select mdm.sync_holds('w1', %s::bigint[])", ([running["lease_no"]],))
    assert ids(poll_without_sweep(conn)) == [second]


def update(conn, job_id, **changes):
    [job] = rows(conn, "select tenant_id from mdm.aa_job where id = %s", job_id)
    return enqueue(conn, **job, idempotency_key="same", on_conflict="update", **changes)


def expire(conn, job_id):
    conn.execute(
        "insert into mdm.aa_job_expiry (job_id, expires_after, first_due_at, check_at)"
        " values (%s, '1 minute', now() - interval '1 hour', now())",
        (job_id,),
    )
    call(conn, "expire_jobs")


def supersede(conn, job_id):
    """Add the newer job that a producer was enqueueing while this one ran. The next claim retires this one."""
    conn.execute(
        "insert into mdm.aa_job (job_kind, tenant_id, idempotency_key, key_no, priority, max_attempts, available_at)"
        " select job_kind, tenant_id, idempotency_key, 1, priority, 1, now() + '1 day' from mdm.aa_job where id = %s",
        (job_id,),
    )
    conn.execute("select mdm._set_sweep_timer(clock_timestamp() + '10 s', true)")
    assert claim(conn, floor={}) == []


ENDS_OF_TURNS = {
    "cancel_job": lambda conn, job_id: call(conn, "cancel_job", job_id=job_id),
    "discard_job": lambda conn, job_id: call(conn, "discard_job", job_id=job_id),
    "expiry": expire,
    "superseded": supersede,
    "update of its time": lambda conn, job_id: update(conn, job_id, available_at="2999-01-01Z"),
    "update of its priority": lambda conn, job_id: update(conn, job_id, priority=999),
}


@UNDER_ANY_ORDER
@pytest.mark.parametrize("how", ENDS_OF_TURNS)
def test_next_job_starts_after_a_woken_job_gives_up_its_turn(conn, limit, how):
    enqueue(conn, **limit)
    woken, third = enqueue(conn, **limit, idempotency_key="same"), enqueue(conn, **limit)
    finish(conn, claim_one(conn, limit=3))
    serve_requests(conn)
    assert third in parked(conn)
    ENDS_OF_TURNS[how](conn, woken)
    assert ids(poll_without_sweep(conn)) == [third]


def test_next_job_starts_after_the_first_moves_to_another_key(conn):
    call(conn, "announce_runner", runner_id="r", kinds=[KIND])
    first = enqueue(conn, lock_key="a", idempotency_key="same")
    second = enqueue(conn, OTHER, lock_key="a", priority=999)
    assert claim(conn, OTHER) == []
    serve_requests(conn)
    update(conn, first, lock_key="b")
    assert ids(poll_without_sweep(conn, OTHER)) == [second]


@pytest.fixture
def behind_pending(conn):
    """Return the IDs of a pending job, and of the job of another kind that has to wait for it."""
    call(conn, "announce_runner", runner_id="r", kinds=[KIND])
    serve_requests(conn)
    return enqueue(conn, lock_key="a"), enqueue(conn, OTHER, lock_key="a")


def test_parking_behind_a_pending_job_needs_no_request(conn, connect, behind_pending):
    first, second = behind_pending
    parking, cancelling = connect(role="mdm_worker"), connect()
    with ThreadPoolExecutor() as pool, parking.transaction():
        assert poll_without_sweep(conn, OTHER, worker=parking) == []
        cancelled = pool.submit(call, cancelling, "cancel_job", job_id=first)
        wait_until_blocked(conn, cancelling, cancelled)
    cancelled.result()
    assert value(conn, REQUESTS) == 1  # that of the cancellation
    assert ids(poll_without_sweep(conn, OTHER)) == [second]


def test_job_starts_if_the_one_ahead_is_being_cancelled_while_it_is_parked(conn, connect, behind_pending):
    first, second = behind_pending
    parking, cancelling = connect(role="mdm_worker"), connect()
    with parking.transaction():
        with cancelling.transaction():
            call(cancelling, "cancel_job", job_id=first)
            assert poll_without_sweep(conn, OTHER, worker=parking) == []
        serve_requests(conn)
    assert second in parked(conn)
    assert ids(poll_without_sweep(conn, OTHER)) == [second]


def test_slot_passes_on_when_the_woken_job_has_lost_its_key(conn):
    make_kind(conn, KIND, max_running_per_tenant=1)
    enqueue(conn)
    enqueue(conn, lock_key="a")
    third = enqueue(conn)
    finish(conn, claim_one(conn, limit=3))
    serve_requests(conn)
    enqueue(conn, OTHER, lock_key="a", priority=-1)
    claim_one(conn, OTHER)
    assert ids(poll_without_sweep(conn) or poll_without_sweep(conn)) == [third]


ENDS_OF_BLOCKERS = {
    "stop_job": lambda conn, job_id: call(conn, "stop_job", job_id=job_id),
    "discard_job": ENDS_OF_TURNS["discard_job"],
    "discard_jobs": lambda conn, job_id: call(conn, "discard_jobs", filter={"job_kind": KIND}, dry_run=False),
    "superseded": update,
}


@pytest.mark.parametrize(
    ("state", "how"), [("retrying", "stop_job"), ("retrying", "discard_job"), *(("dead", h) for h in ENDS_OF_BLOCKERS)]
)
def test_next_job_starts_after_a_strict_blocker_goes(conn, state, how):
    make_kind(conn, KIND, strict_order=True)
    blocker, second = run_and_park(conn, {"lock_key": "a"}, idempotency_key="same")
    fail(conn, blocker, retryable=state == "retrying")
    assert poll_without_sweep(conn) == []
    ENDS_OF_BLOCKERS[how](conn, blocker["id"])
    assert second in ids(poll_without_sweep(conn))


def test_next_job_starts_after_a_strict_job_dies_while_it_is_superseded(conn, connect):
    make_kind(conn, KIND, strict_order=True)
    blocker, second = run_and_park(conn, {"lock_key": "a"}, idempotency_key="same")
    producer = connect()
    with producer.transaction():
        update(producer, blocker["id"], available_at="2999-01-01Z")
        fail(conn, blocker, retryable=False)
        assert poll_without_sweep(conn) == []
    assert ids(poll_without_sweep(conn)) == [second]


def test_members_start_after_a_dead_callback_on_their_strict_key_is_replayed(conn):
    make_kind(conn, KIND, strict_order=True)
    one = {"job_kind": KIND, "lock_key": "a"}
    [callback] = call(conn, "enqueue_batch", jobs=Jsonb([one]), then=one)[0].values()
    member = claim_one(conn)["id"]
    call(conn, "cancel_job", job_id=member)
    call(conn, "close_batches")
    fail(conn, claim_one(conn), retryable=False)
    call(conn, "replay_job", job_id=member)
    assert claim(conn) == []
    serve_requests(conn)
    call(conn, "replay_job", job_id=callback)
    assert ids(poll_without_sweep(conn)) == [member]


def test_plain_jobs_leave_no_requests(conn):
    for end in ENDS.values():
        enqueue(conn)
        end(conn, claim_one(conn))
        assert value(conn, REQUESTS) == 0


def test_claims_share_many_requests_and_ask_for_the_next(conn):
    holders = hold_keys(conn, KIND, 200, make_tenant(conn))
    call(conn, "stop_jobs", filter={"job_kind": KIND, "status": "running"}, dry_run=False)
    conn.execute("insert into mdm.aa_job_sweep (paused_until) values (clock_timestamp() + '10 s')")
    conn.execute("reset mdm.sweep_at")
    enqueue(conn, OTHER)
    hurried = """select current_setting('mdm.claim_again', true), current_setting('mdm.sweep_at')
        from set_config('statement_timeout', '1ms', true) t, mdm.claim_job(t, %s, p_floor => '{}')"""
    assert conn.execute(hurried, ([OTHER],)).fetchone() == ("park", "")
    assert value(conn, REQUESTS) == 200 - 128
    assert sorted(ids(poll_without_sweep(conn, limit=1000))) == [holder + 1 for holder in holders]


def test_session_keeps_serving_requests_during_a_long_pause_of_the_sweep(conn):
    next_claim_sweeps = "select mdm._is_sweep_due(p_overdue_by => '-0.5 s')"
    poll_without_sweep(conn)
    assert value(conn, next_claim_sweeps)
    for _ in range(10):
        conn.execute("select mdm._pause_sweeps('1 minute', true, 0, null)")
    assert value(conn, next_claim_sweeps)


@pytest.mark.slow
def test_bound_login_serves_its_own_requests_and_leaves_the_others(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    own, foreign = make_tenant(conn), make_tenant(conn)
    job_ids = [enqueue(conn, tenant_id=tenant, lock_key="a") for tenant in (own, foreign) * 2]
    for row in claim(conn, limit=4):
        call(conn, "cancel_job", job_id=row["id"])
    conn.execute(
        "with p as (insert into mdm.aa_principal (name, role_name) values ('bound', 'test_mdm_worker') returning id)"
        " insert into mdm.aa_principal_tenant select p.id, %s from p",
        (own,),
    )
    report_old_snapshot(conn)
    assert ids(poll_without_sweep(conn, worker=connect(dsn=fresh_dsn, role="mdm_worker"))) == [job_ids[2]]
    assert ids(poll_without_sweep(conn)) == [job_ids[3]]


def test_requests_of_a_tenant_without_a_worker_cost_a_bound_login_nothing(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    own, foreign = make_tenant(conn), make_tenant(conn)
    bind_to_tenant(conn, "test_mdm_worker", own)
    worker = connect(dsn=fresh_dsn, role="mdm_worker")

    def pages(requests):
        insert = "insert into mdm.aa_job_wake_up (name, tenant_id) select 'key ' || n, %s from generate_series(1, %s) n"
        conn.execute(insert, (foreign, requests))
        conn.execute("delete from mdm.aa_job_wake_up_scan")
        counts = []
        for _ in range(3):
            worker.execute("set mdm.sweep_at = 0")
            counts.append(buffers(worker, "select mdm.claim_job('w', '{reindex}')"))
        return min(counts)

    early = pages(1)
    assert pages(50_000) <= early + 20
    first, second = (enqueue(conn, tenant_id=own, lock_key="a") for _ in range(2))
    assert ids(claim(worker, limit=2)) == [first]
    call(conn, "cancel_job", job_id=first)
    assert ids(poll_without_sweep(conn, worker=worker)) == [second]


def test_served_requests_cost_a_new_session_nothing_under_an_old_snapshot(conn, connect):
    def pages():
        conn.execute("delete from mdm.aa_job_wake_up_scan")
        serve_requests(conn)
        session = connect()
        query = "select mdm._serve_wake_ups(0, '{}', null, 'infinity')"
        return min(buffers(session, query) for _ in range(2))

    with old_snapshot(connect()):
        report_old_snapshot(conn)
        early = pages()
        conn.execute("insert into mdm.aa_job_wake_up (name) select 'key  ' || n from generate_series(1, 20000) n")
        lose_wake_ups(conn)
        assert pages() <= early + 5


def test_position_from_another_server_hides_no_request(conn, limit):
    running, second = run_and_park(conn, limit)
    report_old_snapshot(conn)
    conn.execute("insert into mdm.aa_job_wake_up_scan values (0, clock_timestamp(), '999999999999', '{}')")
    call(conn, "cancel_job", job_id=running["id"])
    assert ids(poll_without_sweep(conn)) == [second]


def test_positions_are_deleted_after_the_old_snapshot(conn):
    report_old_snapshot(conn)
    serve_requests(conn)
    call(conn, "cleanup_step")
    assert rows(conn, "select distinct binding from mdm.aa_job_wake_up_scan") == [{"binding": 0}]
    conn.execute("delete from mdm.aa_job_survey")
    call(conn, "cleanup_step")
    assert rows(conn, "select from mdm.aa_job_wake_up_scan") == []


def test_purge_of_a_tenant_erases_its_requests(conn, tenant):
    call(conn, "cancel_job", job_id=enqueue(conn, tenant_id=tenant, lock_key="private"))
    assert value(conn, REQUESTS) == 1
    call(conn, "purge_tenant", tenant_id=tenant, reason="asked")
    assert value(conn, REQUESTS) == 0
