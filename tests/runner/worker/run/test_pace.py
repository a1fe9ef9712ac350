"""One worker takes a backlog of very short jobs, and the others return when a handler blocks."""

import threading
from itertools import count
from math import inf

import pytest

from factories.jobs import Connection, enqueue_many, make_kind, statuses
from jobrunner.worker.claim.prefetch import Throughput
from jobrunner.worker.run import pace
from jobrunner.worker.run.pace import (
    CHECK_SECONDS,
    MAX_SAMPLE_RUNS,
    MIN_CHECK_RUNS,
    SAMPLE_RUNS,
    SHORT_SECONDS,
    WORTHWHILE_RUNS,
    Pace,
)
from runnerkit import drain, eventually, serving

KIND = "tried"
JOBS = 4 * SAMPLE_RUNS  # they fit in one claim
WORKERS = 4
TIMEOUT_SECONDS = 60


def run(measured, short, long=0):
    for seconds in [2 * SHORT_SECONDS] * long + [SHORT_SECONDS / 2] * short:
        measured.ran(seconds)
    return measured


def test_pace_is_fast_only_after_a_whole_sample():
    measured = run(Pace(), SAMPLE_RUNS - 1)
    assert not measured.is_fast
    assert run(measured, 1).is_fast


@pytest.mark.parametrize(("long", "is_fast"), [(50, True), (51, False)])
def test_pace_tolerates_some_long_runs(long, is_fast):
    assert run(run(Pace(), SAMPLE_RUNS), SAMPLE_RUNS - long, long).is_fast == is_fast


def test_blocked_handler_is_noticed_by_the_second_check():
    measured = run(Pace(), SAMPLE_RUNS)
    measured.begin_check(0.0)
    run(measured, MIN_CHECK_RUNS).check(CHECK_SECONDS)
    measured.check(1.5 * CHECK_SECONDS)  # not due
    assert measured.is_fast
    measured.check(2 * CHECK_SECONDS)
    assert not measured.is_fast
    assert 2 * CHECK_SECONDS < 0.01  # as the manual promises


@pytest.mark.parametrize(("runs", "cpu_share", "is_fast"), [(1, 0.9, True), (0, 0.9, False), (1, 0.1, False)])
def test_waiting_for_the_gil_is_told_from_a_blocked_handler(runs, cpu_share, is_fast):
    measured = run(Pace(), SAMPLE_RUNS)
    measured.begin_check(0.0, 7.0)
    run(measured, runs).check(CHECK_SECONDS, 7.0 + cpu_share * CHECK_SECONDS)
    assert measured.is_fast == is_fast


def runs_until_fast_after_failed_check(measured):
    measured.begin_check(0.0)
    run(measured, MIN_CHECK_RUNS - 1).check(CHECK_SECONDS)
    return next(runs for runs in count(1) if run(measured, 1).is_fast)


def test_handlers_that_often_block_make_the_tries_rare_until_one_pays_off():
    measured = run(Pace(), SAMPLE_RUNS)
    waits = [runs_until_fast_after_failed_check(measured) for _ in range(7)]
    assert waits == [200, 400, 800, 1600, 3200, MAX_SAMPLE_RUNS, MAX_SAMPLE_RUNS]
    assert runs_until_fast_after_failed_check(run(measured, WORTHWHILE_RUNS)) == SAMPLE_RUNS


@pytest.fixture
def backlog(conn: Connection, monkeypatch):
    """Enqueue jobs that are claimed at once and all count as short, however busy the machine is. Returns their IDs."""
    monkeypatch.setattr(pace, "SHORT_SECONDS", inf)
    monkeypatch.setattr(Throughput, "measure", lambda self, *totals: setattr(self, "per_second", 10 * JOBS))
    make_kind(conn, KIND, max_attempts=1)
    enqueue_many(conn, KIND, JOBS)
    return [job_id for (job_id,) in conn.execute("select id from mdm.aa_job order by available_at, id")]


@pytest.fixture
def no_checks(monkeypatch):
    """Never find that the solo worker has fallen behind."""
    monkeypatch.setattr(pace, "CHECK_SECONDS", 3600)


@pytest.mark.usefixtures("no_checks")
def test_one_thread_takes_a_backlog_of_short_jobs(conn: Connection, dsn, backlog):
    threads = {}

    def handler(job, ctx):
        threads[job.id] = threading.current_thread()
        threading.Event().wait(0.0001)  # lets any other thread that is awake take a job

    drain(dsn, {KIND: handler}, concurrency=WORKERS)
    assert statuses(conn) == {"done": JOBS}
    assert len({threads[job_id] for job_id in backlog[:WORKERS]}) == WORKERS
    assert len({threads[job_id] for job_id in backlog[SAMPLE_RUNS + WORKERS :]}) == 1
    eventually(lambda: "solo-monitor" not in [thread.name for thread in threading.enumerate()])


def test_blocked_job_does_not_hold_up_the_short_jobs_behind_it(conn: Connection, dsn, backlog):
    released = threading.Event()

    def handler(job, ctx):
        if job.id == backlog[JOBS // 2]:
            released.wait(TIMEOUT_SECONDS)

    with serving(dsn, {KIND: handler}, concurrency=WORKERS):
        eventually(lambda: statuses(conn) == {"done": JOBS - 1, "running": 1}, TIMEOUT_SECONDS / 2)
        released.set()


def test_jobs_that_wait_for_each_other_all_start_among_short_ones(conn: Connection, dsn, backlog):
    barrier = threading.Barrier(WORKERS, timeout=TIMEOUT_SECONDS)
    meeting = backlog[JOBS // 3 :: JOBS // 8][:WORKERS]

    def handler(job, ctx):
        if job.id in meeting:
            barrier.wait()

    drain(dsn, {KIND: handler}, concurrency=WORKERS)
    assert statuses(conn) == {"done": JOBS}


@pytest.mark.usefixtures("no_checks")
def test_jobs_that_find_free_workers_start_at_once_after_short_ones(conn: Connection, dsn, backlog):
    barrier = threading.Barrier(WORKERS, timeout=TIMEOUT_SECONDS)

    def handler(job, ctx):
        if job.id not in backlog:
            barrier.wait()

    with serving(dsn, {KIND: handler}, concurrency=WORKERS):
        eventually(lambda: statuses(conn) == {"done": JOBS})
        enqueue_many(conn, KIND, WORKERS)
        eventually(lambda: statuses(conn) == {"done": JOBS + WORKERS})


def test_monitor_waits_without_a_timeout_once_the_backlog_is_gone(conn: Connection, dsn, backlog, monkeypatch):
    timeouts = []
    wait = threading.Condition.wait

    def note_wait(self, timeout=None):
        if threading.current_thread().name == "solo-monitor":
            timeouts.append(timeout)
        return wait(self, timeout)

    monkeypatch.setattr(threading.Condition, "wait", note_wait)
    with serving(dsn, {KIND: lambda job, ctx: None}, concurrency=WORKERS):
        eventually(lambda: statuses(conn) == {"done": JOBS} and timeouts[-1] is None)


def test_no_worker_runs_solo_if_the_monitor_cannot_start(conn: Connection, dsn, backlog, monkeypatch):
    start = threading.Thread.start
    refused = []
    barrier = threading.Barrier(2, timeout=TIMEOUT_SECONDS)

    def start_unless_monitor(self):
        if self.name == "solo-monitor":
            refused.append(self)
            raise RuntimeError("can't start new thread")
        start(self)

    def handler(job, ctx):
        if job.id in backlog[-2:]:
            barrier.wait()

    monkeypatch.setattr(threading.Thread, "start", start_unless_monitor)
    drain(dsn, {KIND: handler}, concurrency=WORKERS)
    assert refused
    assert statuses(conn) == {"done": JOBS}
