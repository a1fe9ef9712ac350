"""Heartbeats keep the leases of a runner that lives, and tell it which it has lost.

They come each third of the stale_ttl; most tests here make them more frequent, so that nobody has to wait for them.
"""

import threading
from collections.abc import Callable
from time import monotonic
from typing import Any

import pytest

from factories.jobs import (
    NAME,
    Connection,
    call,
    enqueue,
    job,
    make_kind,
    make_tenant,
    name_of,
    status,
    statuses,
    value,
)
from handlers.basic import TABLE
from handlers.held import Held
from jobrunner.model.job import Context, Job
from jobrunner.worker.background import announcer, heartbeat
from runnerkit import TERM, eventually, hurried, options, serving
from watched import blocked, wants_notify

KIND = "kept"


@pytest.fixture
def db(fresh_dsn: str, connect: Callable[..., Connection]) -> Connection:
    """A database of the test's own."""
    conn = connect(dsn=fresh_dsn)
    make_kind(conn, KIND, base_delay="1 hour", max_delay="6 hours", max_attempts=3)
    return conn


def beats(conn: Connection, job_id: int) -> None:
    """Wait until the lease of a job was extended twice."""
    first = eventually(lambda: job(conn, job_id)["heartbeat_at"])
    eventually(lambda: job(conn, job_id)["heartbeat_at"] > first)


def test_heartbeat_extends_a_lease_after_a_third_of_its_ttl(
    db: Connection, fresh_dsn: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The heartbeat's clock stands still, except when the test moves it."""
    make_kind(db, KIND, stale_ttl="60 seconds")
    now = monotonic() + 19
    readings = []
    monkeypatch.setattr(heartbeat, "monotonic", lambda: readings.append(now) or now)
    monkeypatch.setattr(heartbeat, "TICK_SECONDS", 0.01)
    held = Held()
    with serving(fresh_dsn, {KIND: held}, listen=None):
        eventually(lambda: len(readings) > 20)
        job_id = enqueue(db, KIND)
        held.entered()
        readings.clear()
        eventually(lambda: len(readings) > 20)
        assert job(db, job_id)["heartbeat_at"] is None
        now = monotonic() + 20
        eventually(lambda: job(db, job_id)["heartbeat_at"])
        held.out.set()
        eventually(lambda: status(db, job_id) == "done")
    assert held.cancelled == [False]


@pytest.mark.usefixtures("frequent_heartbeats")
def test_heartbeat_cancels_a_handler_whose_lease_is_lost(db: Connection, fresh_dsn: str) -> None:
    tenant, job_id = make_tenant(db), enqueue(db, KIND)
    entered, ended = threading.Event(), threading.Event()

    def handler(job: Job, ctx: Context) -> None:
        given = ctx.connection()
        given.execute(NAME, ("zombie", tenant))
        entered.set()
        try:
            given.execute("select pg_sleep(60)")
        finally:
            if ctx.cancelled:
                ended.set()

    with serving(fresh_dsn, {KIND: handler}) as served:
        assert entered.wait(30)
        call(db, "stop_job", job_id=job_id)
        assert ended.wait(30), "the handler was not cancelled"
        eventually(lambda: served.tally.lost == 1)
        entered.clear()
        next_id = enqueue(db, KIND)
        assert entered.wait(30), "the worker does not work any more"
        call(db, "stop_job", job_id=next_id)
    assert status(db, job_id) == "failed"
    assert name_of(db, tenant) == ""
    eventually(lambda: value(db, "select count(*) from pg_stat_activity where query like 'select pg_sleep%%'") == 0)


@pytest.mark.usefixtures("frequent_heartbeats")
def test_heartbeats_go_on_while_the_end_of_a_job_waits_for_a_lock(
    db: Connection, fresh_dsn: str, connect: Callable[..., Connection], time_out_only: Callable[..., None]
) -> None:
    """Somebody has the row of a job open whose time is up: the leases of the others go on."""
    make_kind(db, "limited", handler_timeout="0.3 seconds", base_delay="1 hour")
    held, limited, other = Held(), enqueue(db, "limited"), enqueue(db, KIND)
    holder, locked = connect(dsn=fresh_dsn), threading.Event()
    time_out_only(lambda job_id: locked.is_set())
    with serving(fresh_dsn, {KIND: held, "limited": held}, concurrency=2):
        with holder.transaction():
            eventually(lambda: statuses(db) == {"running": 2})
            holder.execute("select 1 from mdm.aa_job where id = %s for update", (limited,))
            locked.set()
            eventually(lambda: blocked(db))
            beats(db, other)
        eventually(lambda: status(db, limited) == "pending")
        held.out.set()
        eventually(lambda: status(db, other) == "done")


@pytest.mark.usefixtures("frequent_heartbeats")
def test_heartbeats_go_on_while_somebody_has_locked_the_settings(
    db: Connection, fresh_dsn: str, connect: Callable[..., Connection], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(heartbeat, "REFRESH_SECONDS", 0.5)
    held, holder, job_id = Held(), connect(dsn=fresh_dsn, autocommit=False), enqueue(db, KIND)
    with serving(fresh_dsn, {KIND: held}):
        held.entered()
        eventually(lambda: job(db, job_id)["heartbeat_at"])
        holder.execute("lock table mdm.aa_tenant in access exclusive mode")
        eventually(lambda: blocked(db, "mdm.rate_limits"))
        beats(db, job_id)
        holder.rollback()
        held.out.set()


@pytest.mark.usefixtures("frequent_heartbeats")
def test_heartbeat_does_not_miss_the_lease_of_a_job_that_its_handler_finished(db: Connection, fresh_dsn: str) -> None:
    held, job_id = Held(), enqueue(db, KIND)

    def handler(job: Job, ctx: Context) -> None:
        if not job.payload:
            with ctx.chunk() as chunk:
                chunk.finish()
        held(job, ctx)

    with serving(fresh_dsn, {KIND: handler}, concurrency=2) as served:
        held.entered()
        other = enqueue(db, KIND, {"long": True})
        held.entered()
        beats(db, other)
        held.out.set()
        eventually(lambda: served.tally.done == 2)
    assert (status(db, job_id), served.tally.lost, held.cancelled) == ("done", 0, [False, False])


def test_runner_is_in_the_registry_while_it_serves(db: Connection, fresh_dsn: str) -> None:
    with serving(fresh_dsn, {KIND: Held()}):
        row = eventually(lambda: db.execute("select kinds, tenant_ids from mdm.aa_job_runner").fetchone())
        assert (row, wants_notify(db)) == (([KIND], None), True)
    eventually(lambda: value(db, "select count(*) from mdm.aa_job_runner") == 0)


def test_runner_tells_how_many_workers_are_free_and_stuck(
    db: Connection, fresh_dsn: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(announcer, "ANNOUNCE_SECONDS", 0.1)
    held, first = Held(), enqueue(db, KIND)
    told = "select (free, stuck, busy_since is null)::text from mdm.aa_job_runner"
    with serving(fresh_dsn, {KIND: held}, concurrency=2):
        held.entered()
        second = enqueue(db, KIND)
        held.entered()
        eventually(lambda: value(db, told) == "(0,0,f)")
        call(db, "stop_job", job_id=second)
        eventually(lambda: value(db, told) == "(1,1,t)")
        held.out.set()
        eventually(lambda: value(db, told) == "(2,0,t)")
    assert status(db, first) == "done"


@pytest.mark.slow
def test_runner_reads_settings_and_limits_again(db: Connection, fresh_dsn: str) -> None:
    """Each 30 seconds; a limit that cannot be used tells when."""
    db.execute(TABLE)
    make_kind(db, "noop")
    make_kind(db, "loud", base_delay="1 hour")
    limited, wrong = make_tenant(db), make_tenant(db)
    long_id = enqueue(db, "loud", {"until": "go"})
    with hurried(fresh_dsn, *options(["noop", "loud"])) as command:
        eventually(lambda: value(db, "select count(*) from public.effect") == 1)
        with db.transaction():
            make_kind(db, "loud", handler_timeout="1 second")
            limit: Any = "update mdm.aa_tenant set metadata = %s where id = %s"
            db.execute(limit, ('{"rate_limit": {"noop": {"rps": 1e-6, "burst": 1}}}', limited))
            db.execute(limit, ('{"rate_limit": {"noop": "none"}}', wrong))
        eventually(lambda: command.events("rate_limit_ignored"))
        jobs = [enqueue(db, "noop", tenant_id=limited) for _ in range(3)]
        eventually(lambda: sorted(job(db, each)["releases"] for each in jobs) == [0, 1, 1])
        eventually(lambda: job(db, long_id)["last_error"] == "HandlerTimeout: ran longer than 1 s")
        command.signal(TERM)
        assert command.end() == 0
    assert sorted(status(db, each) for each in jobs) == ["done", "pending", "pending"]


@pytest.mark.slow
def test_progress_of_many_jobs_does_not_hold_up_the_heartbeat(db: Connection, fresh_dsn: str) -> None:
    db.execute("""
        create function public.slow() returns trigger language plpgsql
          as 'begin perform pg_sleep(0.2); return new; end';
        create trigger slow before insert on mdm.aa_job_step for each row execute function public.slow()
    """)
    job_ids = [enqueue(db, KIND) for _ in range(50)]
    held = Held()
    saved = "select count(*) from mdm.aa_job_step"
    with serving(fresh_dsn, {KIND: held}, concurrency=50) as served:
        held.entered(50)
        for context in held.contexts:
            context.progress(1)
        eventually(lambda: value(db, saved))
        db.execute("select mdm.stop_job(%s)", (job_ids[0],))
        eventually(lambda: served.tally.lost)
        saved_by_then = value(db, saved)
        db.execute("drop trigger slow on mdm.aa_job_step")
        eventually(lambda: value(db, saved) >= 49)
        held.out.set()
    assert saved_by_then < 49
