"""A claim does a bounded piece of housekeeping, and later claims continue it, also after a cancel."""

from contextlib import nullcontext

import pytest
from psycopg.types.json import Jsonb

from factories.floors import floors, old_snapshot, survey, take_survey
from factories.jobs import KIND, call, claim, enqueue, ids, make_kind, make_tenant, refused, rows, value
from factories.limits import hold_keys, parked
from factories.waits import resolve
from runnerkit import eventually

OTHER = "index_sync"
POLLING = Jsonb({})
BATCH = 128  # lock keys and tenant limits, the least that a piece visits
# A timeout that is set inside a statement starts no timer. So the call fits its work to it, and is never cancelled.
TIMEOUT = "set_config('statement_timeout', %s, true) t"
AGAIN = "select current_setting('mdm.claim_again', true)"
POSITION = "select max(resume_after) from mdm.aa_job_sweep"


def claim_within(conn, timeout, *kinds, limit=1):
    """Return the IDs that a claim gets under a statement_timeout, and what it leaves to the next claim."""
    query = f"""select array_agg(j.id order by j.id), current_setting('mdm.claim_again', true)
        from {TIMEOUT}, mdm.claim_job(t, %s, p_limit => %s) j"""
    job_ids, again = conn.execute(query, (timeout, list(kinds), limit)).fetchone()
    return job_ids or [], again or None


def end_pauses(*sessions):
    """Let a claim sweep now. The first session must own the tables."""
    sessions[0].execute("update mdm.aa_job_sweep set paused_until = paused_until - interval '1 minute'")
    for session in sessions:
        session.execute("reset mdm.sweep_at")


def sweep_one_piece(conn, worker, tenant_id=None):
    """Do the smallest piece, in a claim that then finds a job. An empty one could outlast the pause, and do another."""
    make_kind(conn, "plain")
    job_id = enqueue(conn, "plain", tenant_id=tenant_id)
    end_pauses(conn, worker)
    assert claim_within(worker, "1ms", "plain") == ([job_id], None)


def set_limit(conn, tenant_id, job_kind, max_running):
    """Set a tenant's limit without waking its jobs."""
    call(conn, "set_tenant_limit", tenant_id=tenant_id, job_kind=job_kind, settings=Jsonb({"max_running": max_running}))


def free_keys(conn, count, tenant_id=None):
    """Leave one parked job on each of so many free lock keys, and return them in the order of the keys."""
    holders = hold_keys(conn, KIND, count, tenant_id)
    conn.execute("delete from mdm.aa_job where id = any (%s)", (holders,))
    return [holder + 1 for holder in holders]


@pytest.mark.parametrize("snapshot", ["none", "old", pytest.param("old, many parked", marks=pytest.mark.slow)])
def test_sessions_take_turns_at_the_pieces_of_a_sweep(conn, connect, snapshot):
    workers = [connect(role="mdm_worker") for _ in range(3)]
    with nullcontext() if snapshot == "none" else old_snapshot(connect()):
        if snapshot == "old, many parked":
            call(conn, "enqueue_jobs", jobs=Jsonb([{"job_kind": OTHER, "lock_key": "z"}] * 2_100))
            claim(conn, OTHER, limit=10_000)
        behind = parked(conn)
        waiting = free_keys(conn, 2 * BATCH + 10)
        if snapshot != "none":
            survey(conn, every_line=True)
        conn.execute("delete from mdm.aa_job_sweep")
        for number, worker in enumerate(workers, 1):
            sweep_one_piece(conn, worker)
            assert parked(conn) == behind + waiting[number * BATCH :]
    assert value(conn, POSITION) is None


def test_piece_wakes_tenants_after_the_keys(conn):
    tenant = make_tenant(conn)
    set_limit(conn, tenant, OTHER, 0)
    for_tenant = enqueue(conn, OTHER, tenant_id=tenant)
    assert claim(conn, OTHER) == []
    hold_keys(conn, KIND, BATCH)
    set_limit(conn, tenant, OTHER, 1)
    conn.execute("delete from mdm.aa_job_sweep")
    for _ in range(2):
        sweep_one_piece(conn, conn)
    assert for_tenant not in parked(conn)


@pytest.mark.slow
def test_bound_login_has_a_position_of_its_own(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    tenant = make_tenant(conn)
    waiting = free_keys(conn, BATCH + 10, tenant)
    conn.execute(
        "with p as (insert into mdm.aa_principal (name, role_name) values ('bound', 'test_mdm_worker') returning id)"
        " insert into mdm.aa_principal_tenant select p.id, %s from p",
        (tenant,),
    )
    conn.execute("delete from mdm.aa_job_sweep")
    for left in (waiting[BATCH:], []):
        sweep_one_piece(conn, connect(dsn=fresh_dsn, role="mdm_worker"), tenant)
        assert parked(conn) == left
    assert rows(conn, "select from mdm.aa_job_sweep where binding = 0") == []


def test_forced_sweep_also_covers_the_keys_before_the_position(conn):
    waiting = free_keys(conn, 2 * BATCH)
    conn.execute("delete from mdm.aa_job_sweep")
    conn.execute("insert into mdm.aa_job_sweep (paused_until, resume_after) values (now() + '9 s', 'key  0100')")
    conn.execute("set mdm.sweep = always")
    assert ids(claim(conn, limit=1000)) == waiting


def test_forced_sweep_says_that_a_timeout_has_split_it(conn):
    hold_keys(conn, KIND, 2 * BATCH + 10)
    conn.execute("delete from mdm.aa_job_sweep")
    conn.execute("set mdm.sweep = always")
    reports = []
    for _ in range(3):
        conn.execute("select mdm._set_sweep_timer(clock_timestamp() + '10 s', true)")
        reports.append(claim_within(conn, "1ms", KIND))
    assert reports == [([], "sweep"), ([], "sweep"), ([], "new sweep")]


def test_purge_of_a_tenant_removes_its_lock_key_from_the_position(conn):
    tenant = make_tenant(conn)
    conn.execute("insert into mdm.aa_job_sweep (paused_until, resume_after) values (now(), %s)", (f"key {tenant} a",))
    call(conn, "purge_tenant", tenant_id=tenant, reason="asked")
    assert value(conn, POSITION) is None


def test_claim_after_a_cancelled_sweep_gets_its_jobs_and_the_third_cancel_is_a_warning(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    [stalled] = free_keys(conn, 1)
    conn.execute(
        f"""create function cancel() returns trigger language plpgsql as 'begin raise query_canceled; end';
            create trigger cancel before update on mdm.aa_job for each row when (new.id = {stalled})
            execute function cancel()"""
    )
    failures = "select value, is_critical from mdm.v_job_checks where item = 'housekeeping failed'"
    for _ in range(3):
        assert rows(conn, failures) == []
        job_id = enqueue(conn, OTHER)
        end_pauses(conn)
        with refused("57014"):
            claim(conn, OTHER)
        began = value(conn, "select clock_timestamp()")
        assert ids(claim(connect(dsn=fresh_dsn, role="mdm_worker"), OTHER)) == [job_id]
        assert value(conn, "select paused_until - interval '5 s' from mdm.aa_job_sweep") >= began
    [warning] = rows(conn, failures)
    assert warning["value"].startswith("sweep: cancelled repeatedly")
    assert warning["is_critical"]

    conn.execute("drop trigger cancel on mdm.aa_job")
    end_pauses(conn)
    assert ids(claim(conn)) == [stalled]
    assert rows(conn, failures) == []


def test_claim_gets_its_jobs_while_the_table_of_sweeps_stays_locked(conn, connect):
    job_id = enqueue(conn)
    worker = connect(role="mdm_worker")
    worker.execute("set lock_timeout = '200ms'")
    with conn.transaction():
        conn.execute("lock table mdm.aa_job_sweep")
        with refused("55P03"):
            claim(worker)
        worker.execute("set lock_timeout = '20s'")
        assert ids(claim(worker)) == [job_id]


@pytest.mark.parametrize("pause", [False, True])
def test_sweep_rules_out_a_key_of_two_kinds_only_behind_a_job_that_can_run(conn, pause):
    call(conn, "announce_runner", runner_id="r", kinds=[KIND, OTHER])
    enqueue(conn, KIND, lock_key="a")
    second = enqueue(conn, OTHER, lock_key="a")
    assert claim(conn, OTHER) == []
    if pause:
        call(conn, "pause_kind", job_kind=KIND)
    with conn.transaction():
        conn.execute("select set_config('role', mdm._owner()::regrole::text, true)")
        to_check = value(conn, "select o_key_jobs from mdm._next_limits_to_check('', false, null)")
    assert to_check == ([second] if pause else None)


def fan_out(conn, keys):
    """Give each lock key a job of a kind that another runner serves, and one behind it that has to be parked."""
    call(conn, "announce_runner", runner_id="r", kinds=[OTHER])
    jobs = [{"job_kind": kind, "lock_key": str(key), "priority": 100} for key in range(keys) for kind in (OTHER, KIND)]
    call(conn, "enqueue_jobs", jobs=Jsonb(jobs))


@pytest.mark.parametrize("priority", [1, 100], ids=["urgent", "later"])
def test_parking_a_fan_out_is_bounded_and_holds_up_no_other_kind(conn, priority):
    make_kind(conn, "unrelated")
    fan_out(conn, 400)
    job_id = enqueue(conn, "unrelated", priority=priority)
    with conn.transaction():
        assert ids(claim(conn, KIND, "unrelated", limit=4, floor=POLLING)) == [job_id]
        assert value(conn, AGAIN) == "park"
    assert 100 <= len(parked(conn)) <= 110
    for _ in range(3):
        assert claim(conn, KIND, limit=4, floor=POLLING) == []
    assert len(parked(conn)) == 400


def test_look_ahead_leaves_out_a_limited_kind_that_needs_no_parking(conn):
    make_kind(conn, OTHER, max_running=1)
    fan_out(conn, 400)
    with conn.transaction():
        assert len(claim(conn, KIND, OTHER, limit=4, floor=POLLING)) == 1
        touched = "select count(distinct lock_key) from mdm.aa_job where xmax <> '0' or due_at is not null"
        keys = value(conn, touched)  # parking also locks the job ahead on each key
    assert 100 <= len(parked(conn)) <= keys <= 120


def test_caller_that_may_stop_at_an_empty_claim_gets_past_more_keys(conn):
    fan_out(conn, 300)
    behind = enqueue(conn, priority=100)
    assert ids(claim(conn)) == [behind]


def test_parking_fits_into_the_statement_timeout(conn):
    fan_out(conn, 300)
    assert claim_within(conn, "50ms", KIND) == ([], "park")
    assert 50 <= len(parked(conn)) <= 55


def test_claim_does_not_read_past_a_backlog_that_would_exceed_the_statement_timeout(conn):
    call(conn, "enqueue_jobs", jobs=Jsonb([{"job_kind": KIND, "lock_key": "a"}] * 700))
    claim(conn)
    behind, other = enqueue(conn, KIND), enqueue(conn, OTHER)
    assert claim_within(conn, "5ms", KIND, OTHER) == ([other], "park")  # which has time to read 500 jobs
    assert claim_within(conn, "50ms", KIND, OTHER) == ([behind], "park")


def test_tenants_share_the_jobs_that_one_piece_wakes(conn):
    tenants = [make_tenant(conn) for _ in range(2)]
    for tenant in tenants:
        set_limit(conn, tenant, KIND, 0)
        call(conn, "enqueue_jobs", jobs=Jsonb([{"job_kind": KIND, "tenant_id": str(tenant)}] * 50))
    assert claim(conn, limit=100) == []
    for tenant in tenants:
        set_limit(conn, tenant, KIND, 50)
    end_pauses(conn)
    conn.execute(f"select from {TIMEOUT}, mdm._sweep(t, '{{}}', null, false)", ("40ms",))
    woken = rows(conn, "select count(*) from mdm.aa_job where available_at < 'infinity' group by tenant_id")
    assert woken == [{"count": 20}] * 2
    assert len(claim(conn, limit=100) + claim(conn, limit=100)) == 100


def test_schedules_fit_into_the_statement_timeout(conn):
    conn.execute("select mdm.set_schedule('s' || n, '0 0 1 1 *', %s) from generate_series(1, 20) n", (KIND,))
    conn.execute("update mdm.aa_job_schedule set next_at = now(), due_at = now()")
    conn.execute(f"select case when t <> '' then (select jobs from mdm.run_schedules()) end from {TIMEOUT}", ("1ms",))
    assert 1 <= value(conn, "select count(*) from mdm.aa_job") < 20
    eventually(lambda: call(conn, "run_schedules") and value(conn, "select count(*) from mdm.aa_job") == 20)


def test_waits_fit_into_the_statement_timeout(conn):
    conn.execute("insert into mdm.aa_job_wait_event (due_at, waiter_id) select now(), generate_series(-1500, -1)")
    conn.execute(f"select case when t <> '' then mdm.resolve_waits() end from {TIMEOUT}", ("1ms",))
    events = "select count(*) from mdm.aa_job_wait_event"
    assert value(conn, events) == 500
    assert resolve(conn) == 0
    assert value(conn, events) == 0


@pytest.mark.slow
def test_survey_reads_a_bounded_sample_however_many_kinds_have_jobs(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    conn.execute("insert into mdm.aa_job_kind (job_kind) select 'k' || n from generate_series(0, 599) n")
    conn.execute(
        """insert into mdm.aa_job (job_kind, priority, max_attempts, status, claimed_at, completed_at)
           select 'k' || n % 600, 1, 1, 'done', now(), now() from generate_series(1, 30000) n"""
    )
    read = "select seq_tup_read + idx_tup_fetch from pg_stat_xact_user_tables where relname = 'aa_job'"
    with old_snapshot(connect(dsn=fresh_dsn)):
        survey(conn)  # only the next one finds the snapshot old
        conn.execute("select pg_stat_force_next_flush()")
        with conn.transaction():
            take_survey(conn)
            assert 8_000 < value(conn, read) < 10_000
    assert len([line for line in floors(conn) if value(conn, "select mdm._limit_scope(%s)", line) == "kind"]) == 500
