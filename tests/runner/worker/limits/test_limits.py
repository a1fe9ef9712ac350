"""Runners and jobs that wait for each other: lock keys, limits and turns, with real pools."""

import threading
from collections import Counter

import psycopg
import pytest

from factories.jobs import Connection, call, enqueue, make_kind, statuses, violations
from factories.limits import hold_keys
from jobrunner.model.job import Context, Job
from runnerkit import drain, eventually, serving

KIND = "shared"


class Handlers:
    """Notes who runs beside whom."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.now: Counter[str] = Counter()
        self.most: Counter[str] = Counter()
        self.order: list[int] = []

    def run(self, job: Job, ctx: Context) -> None:
        names = ("all", str(job.payload["key"]))
        with self.lock:
            self.order.append(job.id)
            self.now.update(names)
            self.most |= self.now
        threading.Event().wait(0.002)
        with self.lock:
            self.now.subtract(names)


def test_runner_keeps_lock_keys_in_order_and_one_at_a_time(conn: Connection, dsn: str) -> None:
    make_kind(conn, KIND)
    keys = {enqueue(conn, KIND, {"key": f"k{n % 3}"}, lock_key=f"k{n % 3}"): n % 3 for n in range(60)}
    handlers = Handlers()
    assert drain(dsn, {KIND: handlers.run}, concurrency=4).done == 60
    assert max(handlers.most[f"k{n}"] for n in range(3)) == 1
    for key in range(3):
        mine = [job_id for job_id in handlers.order if keys[job_id] == key]
        assert mine == sorted(mine)
    assert violations(conn) == {}


def test_two_runners_share_a_limit(conn: Connection, dsn: str) -> None:
    make_kind(conn, KIND, max_running=3, fair=True)
    for n in range(60):
        enqueue(conn, KIND, {"key": n})
    handlers = Handlers()
    with serving(dsn, {KIND: handlers.run}, concurrency=4), serving(dsn, {KIND: handlers.run}, concurrency=4):
        eventually(lambda: statuses(conn) == {"done": 60})
    assert handlers.most["all"] <= 3
    assert violations(conn) == {}


def finish_in_repeatable_read(job, ctx):
    """Completes its job without waking the next of its lock key."""
    with psycopg.connect(job.payload["dsn"]) as own:
        own.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        own.execute("lock table mdm.aa_job in share row exclusive mode")  # no heartbeat may outdate the snapshot
        ctx.finish(own)


def test_serving_runner_starts_the_jobs_that_no_completion_wakes(conn, dsn):
    make_kind(conn, KIND)
    for _ in range(3):
        enqueue(conn, KIND, {"dsn": dsn}, lock_key="a")
    with serving(dsn, {KIND: finish_in_repeatable_read}, concurrency=2):
        eventually(lambda: statuses(conn) == {"done": 3})


def test_drain_sweeps_before_it_exits_even_while_sweeps_pause(conn, dsn):
    make_kind(conn, KIND)
    for _ in range(3):
        enqueue(conn, KIND, {"dsn": dsn}, lock_key="a")
    conn.execute("insert into mdm.aa_job_sweep values (clock_timestamp() + '10 s')")
    drain(dsn, {KIND: finish_in_repeatable_read}, concurrency=2)
    assert statuses(conn) == {"done": 3}


@pytest.mark.slow
def test_drain_goes_on_until_a_sweep_that_a_timeout_splits_has_seen_every_key(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    make_kind(conn, KIND)
    holders = hold_keys(conn, KIND, 400)
    for holder in (holders[0], holders[-1]):
        call(conn, "cancel_job", job_id=holder)
    conn.execute("delete from mdm.aa_job_sweep")
    conn.execute("insert into mdm.aa_job_sweep (paused_until, resume_after) values (now(), 'key  0010')")
    # The claim sees this timeout, but a setting of a function starts no timer.
    conn.execute("alter function mdm.claim_job set statement_timeout = '1ms'")
    assert drain(fresh_dsn, {KIND: lambda job, ctx: None}).done == 2
