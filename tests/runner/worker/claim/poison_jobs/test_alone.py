"""Jobs that may have killed their process run alone: nothing else is new at work for ten seconds."""

import threading
from collections.abc import Callable
from time import monotonic
from typing import Any

import pytest

from factories.jobs import (
    Connection,
    call,
    claim,
    enqueue,
    enqueue_many,
    finish,
    job,
    make_due,
    make_kind,
    status,
    statuses,
    value,
)
from handlers.basic import TABLE
from handlers.held import Held
from jobrunner.model.job import Context, Job
from jobrunner.worker.claim.poison_jobs import isolation
from jobrunner.worker.finish.completer import Completer
from runnerkit import TERM, drain, eventually, hurried, options, serving

pytestmark = pytest.mark.usefixtures("kind")

KIND = "suspected"
CLAIMED_LONG_AGO = "select claimed_at < clock_timestamp() - interval '0.3 s' from mdm.aa_job where id = %s"
SUSPECT = "update mdm.aa_job set run_alone = true, recoveries = %s where id = %s"


def test_no_handler_runs_beside_an_isolated_job(conn: Connection, dsn: str) -> None:
    """Suspects among other jobs, with four workers: no handler runs beside one of a suspect."""
    made = [enqueue(conn, KIND) for _ in range(40)]
    suspects = made[5::8]
    conn.execute("update mdm.aa_job set run_alone = true where id = any(%s)", (suspects,))
    lock = threading.Lock()
    active: set[int] = set()
    company: list[set[int]] = []

    def handler(job: Job, ctx: Context) -> None:
        with lock:
            active.add(job.id)
            company.append(set(active))
        ctx.connection().execute("select pg_sleep(0.02)")
        with lock:
            active.discard(job.id)

    assert drain(dsn, {KIND: handler}, concurrency=4).done == 40
    assert [seen for seen in company if len(seen) > 1 and seen & set(suspects)] == []
    assert max(map(len, company)) > 1, "nothing ran beside anything: this tests nothing"


@pytest.mark.slow
def test_hung_isolated_job_does_not_block_the_next_one(
    conn: Connection, dsn: str, time_out_only: Callable[..., None]
) -> None:
    make_kind(conn, KIND, handler_timeout="1 second")
    made = [enqueue(conn, KIND, {"hangs": number == 0}) for number in range(3)]
    conn.execute("update mdm.aa_job set run_alone = true, recoveries = 3")
    over = threading.Event()
    time_out_only(lambda job_id: job_id == made[0])

    def handler(job: Job, ctx: Context) -> None:
        if job.payload["hangs"]:
            over.wait(30)

    with serving(dsn, {KIND: handler}, concurrency=2):
        eventually(lambda: statuses(conn) == {"pending": 1, "done": 2})
        over.set()
    assert status(conn, made[0]) == "pending"


def test_shutdown_releases_a_job_that_waits_for_isolation(
    conn: Connection, dsn: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(isolation, "CLEARING_SECONDS", 3600)
    held, first = Held(), enqueue(conn, KIND)
    with serving(dsn, {KIND: held}, concurrency=2, grace_seconds=60.0) as served:
        held.entered()
        suspect = suspected(conn, KIND, crashes=1)
        eventually(lambda: status(conn, suspect) == "running")
        served.signal()
        eventually(lambda: status(conn, suspect) == "pending")
        held.out.set()
        served.end()
    assert (status(conn, first), job(conn, suspect)["attempts"], len(held.contexts)) == ("done", 0, 1)


def suspected(conn: Connection, job_kind: str, crashes: int, until: str = "") -> int:
    """Enqueue a job that was at work when so many processes died."""
    with conn.transaction():
        job_id = enqueue(conn, job_kind, {"until": until})
        conn.execute(SUSPECT, (crashes, job_id))
    return job_id


@pytest.fixture
def db(fresh_dsn: str, connect: Callable[..., Connection]) -> Connection:
    """A database of the test's own, where `started` tells of handlers of kind loud."""
    conn = connect(dsn=fresh_dsn)
    conn.execute(TABLE)
    make_kind(conn, "loud")
    return conn


def started(conn: Connection, job_id: int) -> bool:
    return bool(value(conn, "select count(*) from public.effect where job_id = %s", job_id))


def let(conn: Connection, label: str) -> None:
    """Let the handlers go that wait for this."""
    conn.execute("insert into public.effect (label) values (%s)", (label,))


@pytest.mark.parametrize(("crashes", "seconds"), [(1, 10), (2, 10), (3, 20), (9, 30)])
def test_isolation_ends_in_time(conn: Connection, dsn: str, monkeypatch: pytest.MonkeyPatch, crashes, seconds) -> None:
    """A suspect does not wait for an older job, and others may join it once it has survived that long."""
    now = monotonic() + 29
    turns = []
    advance = isolation.Isolation.advance
    monkeypatch.setattr(isolation.Isolation, "advance", lambda self, _: turns.append(advance(self, now)))

    def started_after_some_turns() -> int:
        turns.clear()
        eventually(lambda: len(turns) > 5)
        return len(held.contexts)

    held = Held()
    enqueue(conn, KIND)
    with serving(dsn, {KIND: held}, concurrency=3):
        held.entered()
        suspect = suspected(conn, KIND, crashes=crashes)
        eventually(lambda: status(conn, suspect) == "running")
        enqueue(conn, KIND)
        assert started_after_some_turns() == 1
        now = monotonic() + 30
        held.entered()
        now += seconds - 0.1
        assert started_after_some_turns() == 2
        now += 0.2
        held.entered()
        held.out.set()


@pytest.mark.slow
def test_suspects_of_three_crashes_never_run_together(db: Connection, fresh_dsn: str) -> None:
    with hurried(fresh_dsn, *options(["loud"], "--concurrency", "3")) as command:
        first = suspected(db, "loud", crashes=3, until="first")
        eventually(lambda: started(db, first))
        second = suspected(db, "loud", crashes=3)
        eventually(lambda: job(db, second)["releases"])
        good = enqueue(db, "loud")
        eventually(lambda: status(db, good) == "done")
        make_due(db, second)
        eventually(lambda: job(db, second)["releases"] > 1)
        assert (status(db, first), started(db, second)) == ("running", False)
        let(db, "first")
        eventually(lambda: status(db, first) == "done")
        make_due(db, second)
        eventually(lambda: status(db, second) == "done")
        command.signal(TERM)
        assert command.end() == 0


class Clock:
    """The time that the isolation sees. It stands still unless the test moves it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = monotonic()
        self._turns: list[None] = []
        advance = isolation.Isolation.advance
        monkeypatch.setattr(isolation.Isolation, "advance", lambda it, _: self._turns.append(advance(it, self.now)))

    def wait_for_turns(self) -> None:
        self._turns.clear()
        eventually(lambda: len(self._turns) > 5)


@pytest.mark.parametrize("crashes", [(2, 2), (3, 2), (2, 3)])
def test_suspect_of_two_crashes_waits_for_no_long_job(conn, dsn, monkeypatch, crashes):
    clock = Clock(monkeypatch)
    held = Held()
    _, second = (suspected(conn, KIND, crashes=each) for each in crashes)
    with serving(dsn, {KIND: held}, concurrency=2):
        held.entered()
        clock.now += isolation.CLEARING_SECONDS - 1
        eventually(lambda: status(conn, second) == "running")
        clock.wait_for_turns()
        assert len(held.contexts) == 1
        clock.now = monotonic() + isolation.CLEARING_SECONDS
        held.entered()
        held.out.set()
    assert job(conn, second)["releases"] == 0


@pytest.mark.parametrize("report", ["arrives", "hangs"])
def test_suspect_waits_briefly_for_the_outcome_of_the_previous_one(
    conn: Connection, dsn: str, report: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Clock(monkeypatch)
    reports: list[Any] = []
    end = Completer.end
    first, second = (suspected(conn, KIND, crashes=3) for _ in range(2))
    monkeypatch.setattr(Completer, "end", lambda *call: reports.append(call) if call[1].row.id == first else end(*call))
    ran: list[int] = []
    with serving(dsn, {KIND: lambda job, ctx: ran.append(job.id)}, concurrency=2):
        eventually(lambda: reports and job(conn, second)["lease_no"])
        clock.wait_for_turns()
        assert (status(conn, second), job(conn, second)["releases"], ran) == ("running", 0, [first])
        if report == "hangs":
            clock.now = monotonic() + isolation.ALONE_SECONDS
            good = enqueue(conn, KIND)
            eventually(lambda: status(conn, good) == "done")
            eventually(lambda: job(conn, second)["releases"])  # the completer reports it after the finished jobs
            assert ran == [first, good]
        end(*reports.pop())
        if report == "arrives":
            eventually(lambda: statuses(conn) == {"done": 2})
            assert job(conn, second)["releases"] == 0


def test_cancelled_suspect_that_still_runs_blocks_only_the_next_suspect(
    conn: Connection, dsn: str, time_out_only: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    Clock(monkeypatch)
    make_kind(conn, KIND, handler_timeout="1 second")
    held, first = Held(), suspected(conn, KIND, crashes=3)
    monkeypatch.setattr(held, "cleanup_seconds", 3600, raising=False)
    time_out_only(lambda job_id: held.contexts)
    with serving(dsn, {KIND: held, make_kind(conn, "good"): lambda job, ctx: None}, concurrency=3):
        eventually(lambda: held.contexts[0].cancelled)
        second = suspected(conn, KIND, crashes=3)
        eventually(lambda: job(conn, second)["releases"])
        good = enqueue(conn, "good")
        eventually(lambda: status(conn, good) == "done")
        assert (status(conn, first), len(held.contexts)) == ("running", 1)
        held.out.set()


@pytest.mark.slow
def test_isolated_job_that_has_waited_too_long_for_its_token_takes_a_new_one(conn: Connection, dsn: str) -> None:
    """It gets to run, although other jobs would keep the runner busy."""
    make_kind(conn, "busy")
    make_kind(conn, KIND, max_rate="1/s", priority=1)
    enqueue(conn, "busy")
    token_has_expired = threading.Event()

    def keep_busy(job: Job, ctx: Context) -> None:
        token_has_expired.wait(30)
        ctx.connection().execute("select pg_sleep(0.2)")

    with serving(dsn, {"busy": keep_busy, KIND: lambda job, ctx: None}, concurrency=2):
        eventually(lambda: statuses(conn) == {"running": 1})
        with conn.transaction():
            suspect = enqueue(conn, KIND)
            conn.execute(SUSPECT, (1, suspect))
            conn.execute("select mdm.enqueue_job('busy') from generate_series(1, 500)")
        eventually(lambda: value(conn, CLAIMED_LONG_AGO, suspect))
        token_has_expired.set()
        eventually(lambda: status(conn, suspect) == "done")
        assert statuses(conn)["pending"] > 0
    assert job(conn, suspect)["releases"] == 0
    assert job(conn, suspect)["attempts"] == 1


@pytest.mark.slow
def test_isolated_job_gets_a_token_that_another_worker_competes_for(conn, dsn, caplog):
    make_kind(conn, KIND, max_rate="1/s")
    held = Held()
    enqueue(conn, make_kind(conn, "busy"))

    def take_tokens():
        for each in claim(conn, KIND):
            finish(conn, each)
        return statuses(conn).get("done", 0)

    with serving(dsn, {"busy": held, KIND: lambda job, ctx: None}, concurrency=2):
        held.entered()
        suspect = suspected(conn, KIND, crashes=2)
        eventually(lambda: status(conn, suspect) == "running")
        enqueue_many(conn, KIND, 100)
        eventually(lambda: take_tokens() >= 2)
        held.out.set()
        eventually(lambda: take_tokens() and status(conn, suspect) == "done")
    assert job(conn, suspect)["claimed_by"] != "w1"
    assert job(conn, suspect)["releases"] == 0
    assert caplog.messages.count("isolation_started") == 1


def test_drain_runs_postponed_suspects_in_the_order_of_their_keys(conn, dsn):
    made = [enqueue(conn, KIND, lock_key=str(number % 8)) for number in range(16)]
    for _ in range(2):
        claim(conn, KIND, limit=8)
        call(conn, "recover_crash", worker_id="w1")
    ran = []
    assert drain(dsn, {KIND: lambda job, ctx: ran.append(job.id)}).done == 16
    assert all(ran.index(first) < ran.index(then) for first, then in zip(made[:8], made[8:], strict=True))
