"""A runner that cannot record outcomes stops claiming, says so, and resumes by itself."""

import logging
import threading
from contextlib import contextmanager
from time import monotonic

import pytest
from psycopg.conninfo import make_conninfo

from factories.jobs import enqueue, make_kind, status, statuses, value
from jobrunner.worker.background import heartbeat
from jobrunner.worker.faults import stalls
from jobrunner.worker.faults.stalls import StallWatch
from jobrunner.worker.finish import completer
from runnerkit import eventually, run, serving

WARNED = "select count(*) from mdm.job_incidents() where name = 'stalled_runner'"
HANDLERS = {
    "plain": lambda job, ctx: None,
    "writes": lambda job, ctx: ctx.write("select 1"),
    "fails": lambda job, ctx: 1 / 0,
}


@pytest.fixture(autouse=True)
def kinds(conn):
    for kind in HANDLERS:
        make_kind(conn, kind, max_attempts=1)


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(stalls, "STALL_SECONDS", stalls.PAUSE_SECONDS)
    monkeypatch.setattr(completer, "STALL_SECONDS", 0.5)


@contextmanager
def blocked_log():
    """An application's log handler that blocks at the first outcome. Yields the event that lets it go on."""
    unblocked = threading.Event()

    class Blocking(logging.Handler):
        def emit(self, record):
            if record.msg in ("job_done", "jobs_done", "job_dead"):
                unblocked.wait()

    logger = logging.getLogger("jobrunner")
    level = logger.level
    logger.setLevel(logging.INFO)
    logger.addHandler(handler := Blocking())
    try:
        yield unblocked
    finally:
        unblocked.set()
        logger.removeHandler(handler)
        logger.setLevel(level)


def require_standby(conn, name):
    conn.execute(f"alter system set synchronous_standby_names = '{name}'")
    conn.execute("select pg_reload_conf()")


def assert_claims_nothing(conn, runner):
    eventually(lambda: value(conn, WARNED))
    assert not runner.pool.ready
    job_id = enqueue(conn, "plain")
    announced = "select max(seen_at) from mdm.aa_job_runner"
    seen_at = value(conn, announced)
    eventually(lambda: value(conn, announced) > seen_at)  # seconds later
    assert status(conn, job_id) == "pending"
    return job_id


def assert_resumes(conn, runner, job_id):
    eventually(lambda: status(conn, job_id) == "done" and runner.pool.ready and not value(conn, WARNED))


@pytest.mark.slow
@pytest.mark.parametrize("kind", HANDLERS)
def test_log_handler_that_blocks_stops_the_claims(conn, dsn, impatient, kind):
    with serving(dsn, HANDLERS, concurrency=4) as runner, blocked_log() as unblocked:
        enqueue(conn, kind)
        job_id = assert_claims_nothing(conn, runner)
        assert "cannot record outcomes" in run(dsn, "status")[1]
        unblocked.set()
        assert_resumes(conn, runner, job_id)


@pytest.mark.slow
def test_commit_that_waits_for_a_standby_stops_the_claims(migrated_server, connect, impatient, monkeypatch):
    monkeypatch.setattr(heartbeat, "LONGEST_SECONDS", 0.5)
    conn = connect(dsn=migrated_server.dsn())
    dsn = make_conninfo(migrated_server.dsn(), options="-c synchronous_commit=on")
    make_kind(conn, "plain")

    may_end = threading.Event()

    def report_progress(job, ctx):
        while not may_end.wait(0.1):
            ctx.progress(monotonic())

    def assert_changes(query):
        before = value(conn, query)
        eventually(lambda: value(conn, query) != before)

    with serving(dsn, {"plain": report_progress}, concurrency=4) as runner:
        first = enqueue(conn, "plain")
        eventually(lambda: status(conn, first) == "running")
        require_standby(conn, "absent")
        try:
            eventually(lambda: value(conn, "show synchronous_standby_names") == "absent")
            # Commits wait once the checkpointer has read the setting. The server signals it before it accepts a client.
            connect(dsn=migrated_server.dsn()).execute("checkpoint")
            # The heartbeat's thread must go on, because it reports the stall.
            assert_changes("select heartbeat_at from mdm.aa_job")
            assert_changes("select max(value::text) from mdm.aa_job_step")
            may_end.set()
            job_id = assert_claims_nothing(conn, runner)
        finally:
            may_end.set()
            require_standby(conn, "")
        assert_resumes(conn, runner, job_id)


@pytest.mark.slow
def test_runner_with_only_a_long_job_reconnects_when_commits_hang(migrated_server, connect, monkeypatch):
    """Its server may be a former primary, whose heartbeats the new primary never sees."""
    monkeypatch.setattr(completer, "CHECK_SECONDS", 0.5)
    conn = connect(dsn=migrated_server.dsn())
    dsn = make_conninfo(migrated_server.dsn(), options="-c synchronous_commit=on")
    make_kind(conn, "plain", max_attempts=1)
    heartbeat_pid = "select backend_pids[1] from mdm.aa_job_known_runner"
    may_end = threading.Event()

    with serving(dsn, {"plain": lambda job, ctx: may_end.wait() and None}, concurrency=1):
        job_id = enqueue(conn, "plain")
        eventually(lambda: status(conn, job_id) == "running")
        first_pid = value(conn, heartbeat_pid)
        assert first_pid is not None
        require_standby(conn, "absent")
        try:
            eventually(lambda: value(conn, "select count(*) from pg_stat_activity where wait_event = 'SyncRep'"))
            with monkeypatch.context() as patch:
                patch.setattr("jobrunner.worker.runner.CALL_SECONDS", 3.0)
                eventually(lambda: value(conn, heartbeat_pid) != first_pid)
        finally:
            require_standby(conn, "")
            may_end.set()
        eventually(lambda: status(conn, job_id) == "done")


@contextmanager
def held_up(conn, dsn, connect, lock, on_locked=lambda: None):
    """Let four jobs end while another transaction holds a lock."""
    may_end = threading.Event()
    handlers = {**HANDLERS, "fails": lambda job, ctx: may_end.wait() / 0}
    with serving(dsn, handlers, concurrency=4) as runner:
        for _ in range(4):
            enqueue(conn, "fails")
        eventually(lambda: statuses(conn) == {"running": 4})
        other = connect()
        with other.transaction():
            other.execute(lock)
            on_locked()
            may_end.set()
            yield runner
        eventually(lambda: statuses(conn).get("dlq") == 4 and runner.pool.ready and not value(conn, WARNED))


@pytest.mark.slow
def test_locked_table_that_only_outcomes_need_slows_the_claims(conn, dsn, connect, impatient):
    with held_up(conn, dsn, connect, "lock table mdm.aa_job_step in share mode") as runner:
        eventually(lambda: value(conn, WARNED))
        assert not runner.pool.ready
        assert runner.tally.refusals.slows_claims


@pytest.mark.slow
@pytest.mark.parametrize("waiters", [4, 0], ids=["behind another waiter", "first in line"])
def test_outcomes_that_wait_for_row_locks_do_not_count(conn, dsn, connect, impatient, monkeypatch, waiters):
    verdicts = []
    judge = completer._holds_up_all_outcomes
    monkeypatch.setattr(completer, "_holds_up_all_outcomes", lambda *a: verdicts.append(judge(*a)) or verdicts[-1])
    waiting = "select count(*) from pg_stat_activity where datname = current_database() and query ~ 'for share$'"

    def queue_up():
        for [job_id] in conn.execute("select id from mdm.aa_job limit %s", [waiters]).fetchall():
            connect().pgconn.send_query(b"select from mdm.aa_job where id = %d for share" % job_id)
        eventually(lambda: value(conn, f"{waiting} and wait_event = 'transactionid'") == waiters)

    with held_up(conn, dsn, connect, "select from mdm.aa_job for update", queue_up) as runner:
        eventually(lambda: any(verdicts) or len(verdicts) >= 8)
        assert not any(verdicts)
        assert runner.pool.ready
        job_id = enqueue(conn, "plain")
        eventually(lambda: status(conn, job_id) == "done")


def watched(steps, ticks):
    """Return whether claims pause, and whether the runner has stalled, after ticks of these lengths."""
    watch = StallWatch(steps)
    for seconds in ticks:
        watch.tick(seconds)
    return watch.pauses_claims, watch.is_stalled


def test_step_pauses_the_claims_before_it_counts_as_a_stall():
    assert watched(lambda: ["step"], [0.25] * 4) == (False, False)
    assert watched(lambda: ["step"], [0.25] * 5) == (True, False)
    assert watched(lambda: [object(), "step"], [0.25] * 21) == (True, True)


def test_idle_and_busy_threads_never_stall():
    assert watched(lambda: [None, object()], [0.25] * 100) == (False, False)


@pytest.mark.parametrize("ticks", [[0.25, 3600, 0.25], [2.0] * 30], ids=["suspended", "behind the GIL"])
def test_time_in_which_the_whole_process_stood_still_does_not_count(ticks):
    assert watched(lambda: ["step"], ticks) == (False, False)
