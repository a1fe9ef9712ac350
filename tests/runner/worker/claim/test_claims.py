"""Which jobs a runner takes, and how it hears of them."""

import os
import resource
import select
import signal
import socket
import threading
from collections.abc import Callable
from time import sleep

import pytest

from factories.jobs import (
    Connection,
    enqueue,
    enqueue_many,
    job,
    make_kind,
    make_tenant,
    status,
    statuses,
    value,
)
from handlers.held import Held, InFront
from jobrunner.db.call import Call
from jobrunner.db.connect import Target
from jobrunner.db.queries.process import notify
from jobrunner.db.reconnect import OutageTracker
from jobrunner.db.session import Session
from jobrunner.model.job import Context, Handler, Job
from jobrunner.worker.claim import fetcher
from jobrunner.worker.claim.wakeups import claim_timer, listener
from jobrunner.worker.config import RunnerConfig
from runnerkit import drain, eventually, said, serving
from watched import SESSIONS, blocked, last_look, listening, wants_notify

pytestmark = pytest.mark.usefixtures("kind")

KIND = "wanted"


def noop(job: Job, ctx: Context) -> None:
    """Nothing."""


@pytest.fixture
def no_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    """A runner that waits for its next poll waits for longer than any test."""
    for name in ("FIRST_POLL_SECONDS", "LONGEST_POLL_SECONDS", "THROTTLED_POLL_SECONDS"):
        monkeypatch.setattr(claim_timer, name, 3600)


def wait_until_notified(conn: Connection) -> None:
    """Without polling, only a notification starts jobs that are enqueued one after the other."""
    for _ in range(3):
        eventually(lambda: wants_notify(conn))
        job_id = enqueue(conn, KIND)
        eventually(lambda job_id=job_id: status(conn, job_id) == "done")


def test_runner_works_in_the_order_of_priority(conn: Connection, dsn: str) -> None:
    ids = {priority: enqueue(conn, KIND, priority=priority) for priority in (300, -7, 100)}
    seen: list[int] = []
    drain(dsn, {KIND: lambda job, ctx: seen.append(job.id)})
    assert seen == [ids[-7], ids[100], ids[300]]


def test_runner_does_not_claim_other_kinds(conn: Connection, dsn: str) -> None:
    other = make_kind(conn, "other")
    mine, theirs = enqueue(conn, KIND), enqueue(conn, other)
    drain(dsn, {KIND: lambda job, ctx: None})
    assert (status(conn, mine), status(conn, theirs), job(conn, theirs)["attempts"]) == ("done", "pending", 0)


def test_runner_works_for_its_tenants_only(conn: Connection, dsn: str) -> None:
    tenants = [make_tenant(conn) for _ in range(2)]
    jobs = [enqueue(conn, KIND, tenant_id=tenant) for tenant in tenants]
    drain(dsn, {KIND: lambda job, ctx: None}, tenant_ids=(tenants[1],))
    assert [status(conn, job_id) for job_id in jobs] == ["pending", "done"]


def test_runner_runs_as_many_jobs_at_once_as_it_has_workers(conn: Connection, dsn: str) -> None:
    together = threading.Barrier(4)
    with serving(dsn, {KIND: lambda job, ctx: together.wait(30) and None}, concurrency=4):
        eventually(lambda: last_look(conn))
        for _ in range(4):
            enqueue(conn, KIND)
        eventually(lambda: statuses(conn) == {"done": 4})
    assert not together.broken


def test_runners_share_jobs_that_take_long(conn: Connection, dsn: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody claims more of them than it can run soon."""
    monkeypatch.setattr(fetcher, "UNSTARTED_SECONDS", 3600)  # or a release would hide a claim that is too large
    ran: list[list[int]] = [[], []]

    def handler_of(runner: int) -> Handler:
        def handler(job: Job, ctx: Context) -> None:
            ran[runner].append(job.id)
            if len(ran[runner]) > 5:  # the other runner may be late
                eventually(lambda: min(map(len, ran)) > 5)
            sleep(0.1)

        return handler

    with serving(dsn, {KIND: handler_of(0)}, concurrency=2), serving(dsn, {KIND: handler_of(1)}, concurrency=2):
        enqueue_many(conn, KIND, 40)
        eventually(lambda: statuses(conn) == {"done": 40})
    assert min(map(len, ran)) > 5
    assert value(conn, "select max(attempts) from mdm.aa_job") == 1


def test_runner_releases_jobs_queued_behind_a_slow_handler(conn: Connection, dsn: str) -> None:
    """After a second it is back in its place, with its attempts."""
    enqueue_many(conn, KIND, 1000)
    places = dict(conn.execute("select id, available_at from mdm.aa_job").fetchall())
    held = Held()
    with serving(dsn, {KIND: (handler := InFront(conn, held))}):
        held.entered()
        eventually(
            lambda: statuses(conn) == {"done": len(handler.ran) - 1, "running": 1, "pending": 1000 - len(handler.ran)}
        )
        query = "select id, available_at, attempts from mdm.aa_job where status = 'pending'"
        found = conn.execute(query).fetchall()
        assert handler.behind <= {job_id for job_id, *_ in found}
        assert {(places[job_id] == place, attempts) for job_id, place, attempts in found} == {(True, 0)}
        held.out.set()
        eventually(lambda: statuses(conn) == {"done": 1000})
    assert len(handler.ran) == 1000


@pytest.mark.slow
def test_runner_continues_while_a_job_that_it_releases_is_locked(
    conn: Connection, dsn: str, connect: Callable[..., Connection]
) -> None:
    enqueue_many(conn, KIND, 1000)
    holder, held = connect(autocommit=False), Held()
    with serving(dsn, {KIND: (handler := InFront(conn, held))}):
        held.entered()
        holder.execute("select from mdm.aa_job where id = %s for update", (min(handler.behind),))
        eventually(lambda: blocked(conn))
        held.out.set()
        others = "select count(*) from mdm.aa_job where status <> 'done' and id <> all (%s)"
        eventually(lambda: value(conn, others, list(handler.behind)) == 0)
        holder.rollback()
        eventually(lambda: statuses(conn) == {"done": 1000})
    assert len(handler.ran) == 1000


def test_runner_delays_throttled_jobs_without_using_attempts(conn: Connection, dsn: str) -> None:
    tenant = make_tenant(conn, metadata={"rate_limit": {KIND: {"rps": 0.01, "burst": 2}}})
    jobs = [enqueue(conn, KIND, tenant_id=tenant) for _ in range(8)]
    free = enqueue(conn, KIND)
    tally = drain(dsn, {KIND: lambda job, ctx: None})
    assert (tally.done, tally.released) == (3, 6)
    assert status(conn, free) == "done"
    waiting = [job(conn, job_id) for job_id in jobs if status(conn, job_id) == "pending"]
    assert [row["attempts"] for row in waiting] == [0] * 6
    delays = sorted(
        value(conn, "select extract(epoch from %s - clock_timestamp())", row["available_at"]) for row in waiting
    )
    assert 60 < delays[0] < 115
    assert 500 < delays[-1] < 665


def test_runner_fills_all_workers_from_among_throttled_jobs(conn: Connection, dsn: str, no_polling: None) -> None:
    """Each claim brings one job that may run: the next claim does not wait for a worker to return."""
    tenant = make_tenant(conn, metadata={"rate_limit": {KIND: {"rps": 1e-6, "burst": 1}}})
    enqueue(conn, KIND, tenant_id=tenant)
    drain(dsn, {KIND: noop})  # the only token
    for free in range(16, 0, -1):
        enqueue(conn, KIND)
        for _ in range(free - 1):
            enqueue(conn, KIND, tenant_id=tenant)
    held = Held()
    with serving(dsn, {KIND: held}, concurrency=16, listen=None):
        held.entered(16)
        held.out.set()


# -- how it hears of them


def test_runner_is_notified_of_new_jobs_even_after_a_reconnect(conn: Connection, dsn: str, no_polling: None) -> None:
    """Also after its connections were lost."""
    with serving(dsn, {KIND: noop}):
        wait_until_notified(conn)
        conn.execute(f"select pg_terminate_backend(pid) {SESSIONS}")
        wait_until_notified(conn)


def test_runner_is_notified_while_a_handler_takes_long(conn: Connection, dsn: str, no_polling: None) -> None:
    """Runs were quick so far, so the worker that is at work might take the next job as well; but it does not return."""
    held = Held()

    def handler(job: Job, ctx: Context) -> None:
        if job.payload:
            held(job, ctx)

    with serving(dsn, {KIND: handler}, concurrency=2):
        enqueue_many(conn, KIND, 200)
        enqueue(conn, KIND, {"long": True})
        held.entered()
        wait_until_notified(conn)
        held.out.set()


@pytest.mark.parametrize("listen", [None, "postgresql://nobody@/none?host=/nowhere"])
def test_runner_polls_when_notifications_are_unavailable(conn: Connection, dsn: str, listen: str | None) -> None:
    with serving(dsn, {KIND: noop}, listen=Target(listen) if listen else None):
        eventually(lambda: last_look(conn))
        for _ in range(10):
            enqueue(conn, KIND)
        eventually(lambda: statuses(conn) == {"done": 10})


@pytest.mark.slow
def test_runner_does_not_wait_for_a_server_that_does_not_answer_its_listen(conn: Connection, dsn: str) -> None:
    enqueue_many(conn, KIND, 50)
    with socket.create_server(("127.0.0.1", 0), backlog=50) as mute:
        mute.setblocking(False)
        where = Target(f"postgresql://nobody@127.0.0.1:{mute.getsockname()[1]}/none?connect_timeout=2")
        with serving(dsn, {KIND: lambda job, ctx: sleep(0.1)}, listen=where) as served:
            eventually(lambda: statuses(conn) == {"done": 50})
            assert served.pool.ready, "the database with the jobs is there"
        mute.accept()[0].close()
        with pytest.raises(BlockingIOError):
            mute.accept()


def test_runner_is_notified_with_many_open_files(conn: Connection, dsn: str, no_polling: None) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (2048, hard))
    files = [os.open(os.devnull, os.O_RDONLY) for _ in range(1100)]
    try:
        with serving(dsn, {KIND: noop}):
            wait_until_notified(conn)
    finally:
        for file in files:
            os.close(file)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_listener_check_succeeds_when_it_reads_late(
    conn: Connection, dsn: str, monkeypatch: pytest.MonkeyPatch, lines: pytest.LogCaptureFixture
) -> None:
    """A claim may take longer than the notification."""

    stopped: list[int] = []

    def notify_late(payload: str) -> Call[None]:
        stopped.extend(listening(conn))
        os.kill(stopped[0], signal.SIGSTOP)
        return notify(payload=payload)

    monkeypatch.setattr(listener, "monotonic", lambda: 0.0)
    monkeypatch.setattr(listener, "notify", notify_late)
    target = Target(dsn)
    found = listener.Listener(
        RunnerConfig(target=target, listen=target, handlers={}), Session(target, "test"), OutageTracker()
    )
    found.wait(0)
    os.kill(stopped[0], signal.SIGCONT)
    assert select.select([found.sessions[0].connection()], [], [], 30)[0]
    monkeypatch.setattr(listener, "monotonic", lambda: listener.PROOF_SECONDS + 1)
    found.wait(0)
    found.sessions[0].close()
    assert (found.hears, said(lines, "listen_deaf")) == (True, [])


def test_claims_keep_their_connection_though_there_is_none_for_the_test_of_the_listener(
    fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    admin = connect(dsn=fresh_dsn)
    admin.execute(f"alter database {admin.info.dbname} connection limit 2")
    name = f"login_{admin.info.dbname}"
    admin.execute(f"create role {name} login")
    target = Target(f"{fresh_dsn}&user={name}")
    claims = Session(target, "test")
    first = claims.connection()
    found = listener.Listener(RunnerConfig(target=target, listen=target, handlers={}), claims, OutageTracker())
    found.wait(0)
    assert (found.hears, claims.connection()) == (False, first)
    claims.close()
    admin.execute(f"drop role {name}")


def test_runner_picks_up_a_retry_when_it_becomes_due(conn: Connection, dsn: str) -> None:
    make_kind(conn, KIND, base_delay="1 second", jitter=0)
    ran: list[int] = []

    def handler(job: Job, ctx: Context) -> None:
        ran.append(job.attempts)
        if job.attempts == 1:
            raise ValueError

    enqueue(conn, KIND)
    with serving(dsn, {KIND: handler}):
        eventually(lambda: statuses(conn) == {"done": 1})
    assert ran == [1, 2]


def test_runner_finds_a_job_that_sorts_before_those_already_claimed(conn: Connection, dsn: str) -> None:
    """A full scan finds a new priority or an old available_at within a second."""
    with serving(dsn, {KIND: noop}):
        enqueue(conn, KIND)
        eventually(lambda: statuses(conn) == {"done": 1})
        enqueue(conn, KIND, priority=7)
        enqueue(conn, KIND, available_at="2001-01-01")
        eventually(lambda: statuses(conn) == {"done": 3})


def test_busy_runner_does_not_ask_for_notifications(conn: Connection, dsn: str) -> None:
    held = Held()
    for _ in range(3):
        enqueue(conn, KIND)
    with serving(dsn, {KIND: held}):
        held.entered()
        eventually(lambda: wants_notify(conn) is False)
        held.out.set()
        eventually(lambda: wants_notify(conn))
