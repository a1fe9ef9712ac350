"""Handlers that end their job in a transaction of the application: their writes and `done` are one commit."""

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import psycopg
import pytest

from factories.jobs import Connection, age, call, claim_one, enqueue, job, make_kind, recover, status, value
from jobrunner.db.queries.worker import lease_states
from jobrunner.model.job import Context, Job
from jobrunner.worker.finish import completer
from orms import ORMS, configured_django, engine_of, sqlalchemy_session
from runnerkit import Mode, drain, eventually, said, serving

KIND = "tried"
INSERT = "insert into public.points (customer) values ('ada')"
RECORD_STATUS = """
    insert into public.points (customer)
    select concat_ws(' ', id, status, cast(pg_current_xact_id() as xid)) from mdm.aa_job"""
POINTS = "select count(*) from public.points"

with_each_orm = pytest.mark.parametrize("opened", ORMS, ids=lambda opened: opened.__name__)


@pytest.fixture(autouse=True)
def points(conn: Connection) -> Any:
    """A table of the application, and a kind that tries again after an hour."""
    make_kind(conn, KIND, base_delay="1 hour", max_delay="6 hours", max_attempts=3)
    conn.execute("create table public.points (id int generated always as identity, customer text)")
    yield
    conn.execute("drop table public.points")


@with_each_orm
def test_finish_commits_the_writes_of_an_orm_with_its_status(
    conn: Connection, dsn: str, lines: pytest.LogCaptureFixture, opened: Any
) -> None:
    job_id = enqueue(conn, KIND)
    states: list[str] = []

    def handler(job: Job, ctx: Context) -> None:
        with opened(dsn) as (session, execute):
            execute(INSERT)
            ctx.finish(session)
            execute(RECORD_STATUS)
            states.append(status(conn, job.id))
        states.append(status(conn, job.id))

    tally = drain(dsn, {KIND: handler})
    assert (states, tally.done, tally.lost, tally.failed) == (["running", "done"], 1, 0, 0)
    # The job's xmin names a savepoint, so a second row records which transaction saw the uncommitted status.
    written = value(conn, "select xmin::text from public.points where customer = 'ada'")
    assert value(conn, "select customer from public.points where customer <> 'ada'") == f"{job_id} done {written}"
    assert said(lines, "lease_lost") == said(lines, "error_after_finish") == []


@with_each_orm
def test_finish_with_a_lost_lease_takes_its_writes_with_it(conn: Connection, dsn: str, opened: Any) -> None:
    job_id = enqueue(conn, KIND)
    heirs: list[Any] = []

    def handler(job: Job, ctx: Context) -> None:
        with conn.transaction():  # or a heartbeat could renew the lease in between
            age(conn, job.id)
            recover(conn)
        heirs.append(claim_one(conn, KIND, worker_id="heir"))
        with opened(dsn) as (session, execute):
            execute(INSERT)
            ctx.finish(session)

    tally = drain(dsn, {KIND: handler}, mode=Mode.ONCE)
    row = job(conn, job_id)
    assert (tally.done, tally.lost, value(conn, POINTS)) == (0, 1, 0)
    assert (row["status"], row["lease_no"]) == ("running", heirs[0]["lease_no"])


@with_each_orm
def test_finish_that_was_rolled_back_leaves_a_failed_run(conn: Connection, dsn: str, opened: Any) -> None:
    """Whether the error goes on or is swallowed: the handler has returned, and nothing of its work is there."""
    loud, silent = enqueue(conn, KIND), enqueue(conn, KIND, {"silent": True})

    def handler(job: Job, ctx: Context) -> None:
        try:
            with opened(dsn) as (session, execute):
                execute(INSERT)
                ctx.finish(session)
                raise ValueError("broken")
        except ValueError:
            if not job.payload:
                raise

    tally = drain(dsn, {KIND: handler})
    assert (tally.failed, tally.lost, value(conn, POINTS)) == (2, 0, 0)
    assert job(conn, loud)["last_error"] == "ValueError: broken"
    assert job(conn, silent)["last_error"].startswith("the last transaction of the handler was not committed")
    assert status(conn, silent) == "pending"


@with_each_orm
def test_finish_stores_the_result_and_the_last_progress(conn: Connection, dsn: str, opened: Any) -> None:
    job_id = enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        with opened(dsn) as (session, _):
            ctx.progress(2, 2)
            ctx.finish(session, {"text": "100% :done {}"})

    assert drain(dsn, {KIND: handler}).done == 1
    [row] = call(conn, "get_job", job_id=job_id)
    assert (row["result"], row["progress"]["done"]) == ({"text": "100% :done {}"}, 2)


def test_finish_can_be_tried_again_after_a_rollback(conn: Connection, dsn: str) -> None:
    enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        with suppress(ValueError), sqlalchemy_session(dsn) as (session, execute):
            execute(INSERT)
            ctx.finish(session)
            raise ValueError("as after a deadlock")
        with sqlalchemy_session(dsn) as (session, execute):
            execute(INSERT)
            ctx.finish(session)

    assert drain(dsn, {KIND: handler}).done == 1
    assert value(conn, POINTS) == 1


@pytest.mark.parametrize("by_hand", [False, True])
def test_error_after_the_commit_that_finished_the_job_comes_too_late(
    conn: Connection, dsn: str, lines: pytest.LogCaptureFixture, by_hand: bool
) -> None:
    job_id = enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        with sqlalchemy_session(dsn) as (session, execute):
            execute(INSERT)
            if by_hand:
                execute(f"select mdm.finish_job({job.id}, {job.lease_no})")
            else:
                ctx.finish(session)
        raise ValueError("too late")

    tally = drain(dsn, {KIND: handler})
    assert (tally.done, tally.failed, tally.lost) == (1, 0, 0)
    assert (status(conn, job_id), value(conn, POINTS)) == ("done", 1)
    assert [line["error"] for line in said(lines, "error_after_finish")] == ["ValueError: too late"]


def test_job_that_its_handler_ended_with_sql_is_done_and_not_lost(
    conn: Connection, dsn: str, lines: pytest.LogCaptureFixture
) -> None:
    for _ in range(3):
        enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        with psycopg.connect(dsn) as mine:
            call(mine, "finish_job", job_id=job.id, lease_no=job.lease_no)

    tally = drain(dsn, {KIND: handler})
    assert (tally.done, tally.lost) == (3, 0)
    assert said(lines, "lease_lost") == []


@pytest.mark.usefixtures("frequent_heartbeats")
def test_handler_that_goes_on_after_it_has_ended_its_job_is_left_alone(
    fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    """The heartbeat sees that the lease is over, and by whom."""
    db = connect(dsn=fresh_dsn)
    make_kind(db, KIND)
    ends, beside = enqueue(db, KIND, {"ends": True}), enqueue(db, KIND)
    cancelled: list[bool] = []

    def beat() -> Any:
        return job(db, beside)["heartbeat_at"]

    def handler(job: Job, ctx: Context) -> None:
        if not job.payload:
            eventually(lambda: cancelled)
            return
        eventually(beat)
        call(db, "finish_job", job_id=job.id, lease_no=job.lease_no)
        for _ in range(3):  # each extends both leases, or finds one lost
            before = beat()
            eventually(lambda before=before: beat() != before)
        cancelled.append(ctx.cancelled)

    with serving(fresh_dsn, {KIND: handler}, concurrency=2) as served:
        eventually(lambda: served.tally.done == 2)
        assert (cancelled, served.tally.lost) == ([False], 0)
    assert status(db, ends) == "done"


def autocommit_engine(dsn: str) -> Any:
    return engine_of(dsn, isolation_level="AUTOCOMMIT").connect()


@pytest.mark.parametrize(
    "opened",
    [autocommit_engine, configured_django, lambda dsn: psycopg.connect(dsn, autocommit=True)],
    ids=["sqlalchemy", "django", "psycopg"],
)
def test_finish_outside_of_a_transaction_is_refused(conn: Connection, dsn: str, opened: Any) -> None:
    job_id = enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        session = opened(dsn)
        try:
            ctx.finish(session)
        finally:
            session.close()

    assert drain(dsn, {KIND: handler}).failed == 1
    assert job(conn, job_id)["last_error"].startswith("RuntimeError: ctx.finish() needs an open transaction: ")


def test_finish_refuses_what_it_does_not_know(conn: Connection, dsn: str) -> None:
    job_id = enqueue(conn, KIND)
    drain(dsn, {KIND: lambda job, ctx: ctx.finish("a session")})
    assert job(conn, job_id)["last_error"].startswith("TypeError: a str holds no transaction: ")


def test_finish_beside_the_transaction_of_the_job_is_refused(conn: Connection, dsn: str) -> None:
    job_id = enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        ctx.finish(ctx.connection())

    drain(dsn, {KIND: handler})
    assert "finish() inside another transaction of the job" in job(conn, job_id)["last_error"]


def test_finished_jobs_are_checked_together_and_only_the_uncommitted_one_fails(
    conn: Connection, dsn: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a statement for each job, the outcomes of all other jobs would wait behind a backlog."""
    ids = [enqueue(conn, KIND) for _ in range(12)]
    one_at_a_time = threading.Lock()
    lookups: list[int] = []
    turn = completer.Completer.turn

    def late_turn(self: completer.Completer) -> None:
        eventually(lambda: lookups or self._inbox.qsize() >= len(ids))
        turn(self)

    def counted(job_ids: list[int], lease_nos: list[int]) -> Any:
        lookups.append(len(job_ids))
        return lease_states(job_ids, lease_nos)

    def handler(job: Job, ctx: Context) -> None:
        with one_at_a_time, conn.transaction(force_rollback=job.id == ids[3]):
            conn.execute(INSERT)
            ctx.finish(conn)

    # While the completer is held back, nothing else may add to its inbox or settle a job.
    monkeypatch.setattr("jobrunner.worker.claim.fetcher.UNSTARTED_SECONDS", 3600)
    monkeypatch.setattr("jobrunner.worker.background.heartbeat.LONGEST_SECONDS", 3600)
    monkeypatch.setattr(completer.Completer, "turn", late_turn)
    monkeypatch.setattr(completer, "lease_states", counted)
    tally = drain(dsn, {KIND: handler}, concurrency=len(ids))
    assert lookups == [12]
    assert (tally.done, tally.failed, tally.lost) == (11, 1, 0)
    assert [job_id for job_id in ids if status(conn, job_id) != "done"] == [ids[3]]
