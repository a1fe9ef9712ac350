"""A runner whose event loop is blocked leaves async jobs to others, and in the end says that it hangs."""

import threading
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from factories.jobs import Connection, claim, enqueue, ids, job, make_kind, status, statuses
from jobrunner import Jobs
from jobrunner.model.job import Context, Job
from runnerkit import eventually, serving

pytestmark = pytest.mark.slow


@dataclass
class Item:
    n: int = 0


class Application:
    """Its kind `block` blocks the loop until `go` is set."""

    def __init__(self) -> None:
        self.blocks = threading.Event()
        self.go = threading.Event()
        self.calls: list[int] = []
        self.jobs: Any = Jobs()

        @self.jobs.handler("block")
        async def block() -> None:
            self.blocks.set()
            self.go.wait(300)

        @self.jobs.handler("async")
        async def single(job: Job) -> None:
            self.calls.append(job.id)

        @self.jobs.bulk(Item, name="bulk")
        async def bulk(items: list[Item]) -> None:
            self.calls += [item.n for item in items]

        @self.jobs.handler("plain")
        def plain() -> None: ...


@pytest.fixture
def app(conn: Connection, monkeypatch: pytest.MonkeyPatch) -> Iterator[Application]:
    monkeypatch.setattr("jobrunner.worker.runner.LOOP_BLOCKED_SECONDS", 0.3)
    for kind in ("block", "async", "bulk", "plain"):
        make_kind(conn, kind, max_attempts=1)
    made = Application()
    yield made
    made.go.set()


def test_blocked_loop_returns_unstarted_jobs_claims_only_plain_ones_and_recovers(
    conn: Connection, dsn: str, app: Application
) -> None:
    make_kind(conn, "async", max_rate="1/h")
    enqueue(conn, "block")
    with serving(dsn, app.jobs, concurrency=3) as runner:
        assert app.blocks.wait(90)
        waiting = [enqueue(conn, "async"), enqueue(conn, "bulk", {"n": -1})]
        eventually(lambda: not runner.pool.alive)
        eventually(lambda: statuses(conn) == {"running": 1, "pending": 2})
        releases = [job(conn, job_id)["releases"] for job_id in waiting]
        plain = enqueue(conn, "plain")
        eventually(lambda: status(conn, plain) == "done")
        assert [job(conn, job_id)["releases"] for job_id in waiting] == releases
        with conn.transaction(force_rollback=True):
            assert ids(claim(conn, "async", "bulk", limit=2)) == waiting
        app.go.set()
        eventually(lambda: statuses(conn) == {"done": 4})
        assert runner.pool.alive
    assert sorted(app.calls) == [-1, waiting[0]]
    assert [job(conn, job_id)["attempts"] for job_id in waiting] == [1, 1]


def test_job_of_the_same_claim_as_the_blocker_is_returned(conn: Connection, dsn: str, app: Application) -> None:
    enqueue(conn, "block")
    behind = enqueue(conn, "async")
    with serving(dsn, app.jobs, concurrency=2):
        eventually(lambda: job(conn, behind)["releases"])
        app.go.set()
        eventually(lambda: statuses(conn) == {"done": 2})
    assert app.calls == [behind]


def test_job_that_blocks_within_its_timeout_is_no_hang(conn: Connection, dsn: str, app: Application) -> None:
    make_kind(conn, "block", handler_timeout="1 hour")
    enqueue(conn, "block")
    with serving(dsn, app.jobs) as runner:
        eventually(lambda: runner.pool._workers.stalled_kinds)
        assert_stays_alive(runner.pool)
        app.go.set()


def test_long_plain_job_is_no_hang(conn: Connection, dsn: str, app: Application) -> None:
    async def quick(job: Job, ctx: Context) -> None: ...

    enqueue(conn, "async")
    enqueue(conn, "plain")
    with serving(dsn, {"async": quick, "plain": lambda job, ctx: app.go.wait(300)}) as runner:
        eventually(lambda: statuses(conn) == {"done": 1, "running": 1})
        assert_stays_alive(runner.pool)
        app.go.set()


def assert_stays_alive(runner: Any) -> None:
    until = runner._ticked_at + 1
    eventually(lambda: not runner.alive or runner._ticked_at > until)
    assert runner.alive
