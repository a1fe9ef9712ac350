"""A worker that dies of a fault of the runner: another takes its place, and its jobs do not wait for the stale_ttl."""

import threading
from collections.abc import Callable
from typing import Any

import pytest

from factories.jobs import Connection, enqueue, enqueue_many, job, make_kind, status, statuses, value, violations
from handlers.basic import saboteur
from handlers.held import Held, InFront
from jobrunner.db.session import Session
from jobrunner.model.job import Context, Job
from jobrunner.process import logs
from runnerkit import eventually, said, serving
from watched import SESSIONS

pytestmark = pytest.mark.usefixtures("kind")

KIND = "fatal"


@pytest.fixture
def logged(monkeypatch: pytest.MonkeyPatch, lines: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    """Log what ends a thread, as the command does."""
    monkeypatch.setattr(threading, "excepthook", logs.log_death)
    return lines


def test_dead_worker_leaves_nothing_behind(conn: Connection, dsn: str, logged: pytest.LogCaptureFixture) -> None:
    """What waited runs, what is done is finished, and the job that ran has failed."""
    enqueue_many(conn, KIND, 1000)
    with serving(dsn, {KIND: (handler := InFront(conn, saboteur))}) as served:
        eventually(lambda: statuses(conn) == {"done": 999, "pending": 1})
        eventually(lambda: (served.tally.done, served.tally.failed) == (999, 1))
    assert handler.job_id is not None
    row = job(conn, handler.job_id)
    assert (row["status"], row["attempts"]) == ("pending", 1)
    assert "Died: " in row["last_error"]
    assert len(handler.ran) == len(set(handler.ran)) == 1000, "each ran once"
    assert value(conn, "select max(attempts) from mdm.aa_job") == 1
    [died] = said(logged, "thread_died")
    assert died["traceback"].splitlines()[-1] == "MemoryError: a fault of the runner"
    assert said(logged, "jobs_left_to_recovery") == []
    assert violations(conn) == {}


@pytest.mark.usefixtures("frequent_heartbeats")
def test_worker_that_dies_while_it_ends_a_job_does_not_keep_it_alive(
    fresh_dsn: str,
    connect: Callable[..., Connection],
    monkeypatch: pytest.MonkeyPatch,
    logged: pytest.LogCaptureFixture,
) -> None:
    """Nobody knows whether its commit went through: the job is ended, or left to recovery without heartbeats."""

    def dies(*arguments: Any) -> None:
        raise MemoryError("a fault of the runner")

    db = connect(dsn=fresh_dsn)
    make_kind(db, KIND, base_delay="1 hour")
    monkeypatch.setattr(Session, "finish", dies)
    held, job_id = Held(), enqueue(db, KIND, {"writes": True})

    def handler(job: Job, ctx: Context) -> None:
        if job.payload:
            ctx.connection().execute("select 1")
        else:
            held(job, ctx)

    with serving(fresh_dsn, {KIND: handler}):
        eventually(lambda: said(logged, "thread_died"))
        eventually(lambda: said(logged, "jobs_left_to_recovery") or status(db, job_id) != "running")
        other = enqueue(db, KIND)
        held.entered()
        eventually(lambda: job(db, other)["heartbeat_at"])
        before = job(db, job_id)  # only now: a heartbeat may have been in flight when the worker died
        first = job(db, other)["heartbeat_at"]
        eventually(lambda: job(db, other)["heartbeat_at"] > first)
        assert job(db, job_id)["heartbeat_at"] in (before["heartbeat_at"], None), "no heartbeat any more"
        held.out.set()
        eventually(lambda: status(db, other) == "done")
    if before["status"] == "running":
        assert {line["job_ids"] for line in said(logged, "jobs_left_to_recovery")} == {str(job_id)}
    open_transactions = f"select count(*) {SESSIONS} and state = 'idle in transaction'"
    eventually(lambda: value(db, open_transactions) == 0)  # or the dead worker's transaction holds the job's row


def test_runner_whose_worker_dies_while_it_stops_ends_at_once(
    conn: Connection, dsn: str, logged: pytest.LogCaptureFixture
) -> None:
    """And not after the grace: no handler runs any more."""
    held, job_id = Held(), enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        held(job, ctx)
        saboteur(job, ctx)

    with serving(dsn, {KIND: handler}, grace_seconds=600.0) as served:
        held.entered()
        served.signal()
        eventually(lambda: said(logged, "runner_stopping"))
        held.out.set()
        served.end()
    assert (status(conn, job_id), len(said(logged, "thread_died"))) == ("pending", 1)
