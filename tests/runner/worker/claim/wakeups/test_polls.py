"""When a runner claims without a notification."""

from collections.abc import Iterator
from contextlib import contextmanager
from math import inf
from typing import Any

import pytest

from factories.jobs import Connection, enqueue, make_kind, status, value
from handlers.held import Held
from jobrunner import RetryLater, Snooze
from jobrunner.model.job import Context, Handler, Job
from jobrunner.worker.claim import fetcher
from jobrunner.worker.claim.wakeups import claim_timer
from jobrunner.worker.retry_timer import HORIZON_SECONDS, PAUSE_SECONDS, TICK_SECONDS, RetryTimer
from runnerkit import eventually, serving
from watched import wants_notify

pytestmark = pytest.mark.usefixtures("kind")

KIND = "wanted"
NEVER = 3600.0


def noop(job: Job, ctx: Context) -> None:
    """Nothing."""


class Claims:
    """How many jobs each claim of a runner has found, and how long it would then wait for its next poll."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.found: list[int] = []
        self.pauses: list[float] = []
        plan = fetcher.Fetcher._plan_next_claim
        claimed = claim_timer.ClaimTimer.claimed

        def record_pause(timer: claim_timer.ClaimTimer, result: Any, reception: Any, **times: float) -> None:
            claimed(timer, result, reception, **times)
            is_at_once = timer._poll_at == 0
            self.pauses.append(timer._poll_seconds if is_at_once else round(timer._poll_at - times["now"], 6))

        def record_jobs(self_: fetcher.Fetcher, rows: Any, **how: Any) -> None:
            plan(self_, rows, **how)
            self.found.append(len(rows))

        monkeypatch.setattr(claim_timer.ClaimTimer, "claimed", record_pause)
        monkeypatch.setattr(fetcher.Fetcher, "_plan_next_claim", record_jobs)


@pytest.fixture
def claims(monkeypatch: pytest.MonkeyPatch) -> Claims:
    monkeypatch.setattr(claim_timer, "LONGEST_POLL_SECONDS", NEVER)
    return Claims(monkeypatch)


@contextmanager
def idle(dsn: str, claims: Claims, handler: Handler, concurrency: int = 2) -> Iterator[None]:
    """A runner that hears notifications, and whose polls have become so rare that no test sees one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(claim_timer, "FIRST_POLL_SECONDS", NEVER)
        with serving(dsn, {KIND: handler}, concurrency=concurrency):
            eventually(lambda: len(claims.found) == 2)  # at the start, and when it hears its own test
            patch.undo()
            claims.found.clear()
            claims.pauses.clear()
            yield


def run_one(conn: Connection, **options: Any) -> None:
    job_id = enqueue(conn, KIND, **options)
    eventually(lambda: status(conn, job_id) == "done")


def test_lone_job_costs_one_claim(conn: Connection, dsn: str, claims: Claims) -> None:
    with idle(dsn, claims, noop):
        for _ in range(5):
            run_one(conn)
    assert claims.found == [1] * 5
    assert claims.pauses == [NEVER] * 5


@pytest.mark.parametrize("error", [ValueError(), RetryLater(0.1, "busy"), Snooze(0.1, "busy"), Snooze(0, "busy")])
def test_runner_claims_its_own_retry_without_a_poll(
    conn: Connection, dsn: str, claims: Claims, error: Exception
) -> None:
    make_kind(conn, KIND, base_delay="0.1 seconds")
    errors = [error]

    def handler(job: Job, ctx: Context) -> None:
        if errors:
            raise errors.pop()

    with idle(dsn, claims, handler):
        run_one(conn)
    assert claims.found[:2] == [1, 1], "no claim comes too early"


def test_runner_claims_its_own_jobs_successor_without_a_poll(
    conn: Connection, dsn: str, claims: Claims, monkeypatch: Any
) -> None:
    monkeypatch.setattr(claim_timer, "FIRST_POLL_SECONDS", NEVER)
    held, request = Held(), {"idempotency_key": "article-1", "on_conflict": "update"}
    with idle(dsn, claims, held):
        enqueue(conn, KIND, **request)
        held.entered()
        newer = enqueue(conn, KIND, **request)
        eventually(lambda: claims.found.count(0) >= 2)  # one claim has parked it, and the next has found nothing
        held.out.set()
        eventually(lambda: status(conn, newer) == "done")


def test_runner_polls_soon_after_a_job_with_a_lock_key(conn: Connection, dsn: str, claims: Claims) -> None:
    with idle(dsn, claims, noop):
        run_one(conn, lock_key="key")
    assert claims.pauses[0] == claim_timer.FIRST_POLL_SECONDS


def test_runner_polls_soon_after_a_poll_has_found_a_job(conn: Connection, dsn: str, monkeypatch: Any) -> None:
    monkeypatch.setattr(claim_timer, "LONGEST_POLL_SECONDS", 0.1)
    claims = Claims(monkeypatch)
    conn.execute("set mdm.notify = off")
    with serving(dsn, {KIND: noop}, concurrency=2):
        eventually(lambda: claims.pauses[-3:] == [0.1] * 3)
        run_one(conn)
    assert claims.pauses[claims.found.index(1)] == claim_timer.FIRST_POLL_SECONDS


def test_runner_finds_a_job_whose_enqueue_saw_it_busy(conn: Connection, dsn: str, connect: Any, claims: Claims) -> None:
    """That enqueue sends no notification, and commits only when the runner is idle again."""
    held, producer = Held(), connect(autocommit=False)
    with idle(dsn, claims, held, concurrency=1):
        enqueue(conn, KIND)
        held.entered()
        eventually(lambda: wants_notify(conn) is False)
        job_id = enqueue(producer, KIND)
        held.out.set()
        eventually(lambda: 0 in claims.found)
        producer.commit()
        eventually(lambda: status(conn, job_id) == "done")


def test_idle_poll_finds_a_job_that_somebody_else_has_delayed(conn: Connection, dsn: str) -> None:
    with serving(dsn, {KIND: noop}, concurrency=2):
        run_one(conn)
        run_one(conn, available_at=value(conn, "select now() + interval '0.1 seconds'"))


def test_retry_timer_keeps_the_later_retries() -> None:
    timer = RetryTimer()
    for seconds in (3, 1, HORIZON_SECONDS + 1):
        timer.expect(seconds, now=100)
    due = []
    while timer.due_at < inf:
        due.append(timer.due_at)
        timer.claimed(timer.due_at)
    assert due == pytest.approx([101, 103], abs=2 * TICK_SECONDS)


def test_retry_timer_pauses_between_claims_and_wakes_only_for_an_earlier_time() -> None:
    timer, woken = RetryTimer(), []
    timer.on_earlier = lambda: woken.append(True)
    timer.claimed(100)
    for seconds in (None, 0, 5):
        timer.expect(seconds, now=100.001)
    assert (timer.due_at, woken) == (100 + PAUSE_SECONDS, [True])
