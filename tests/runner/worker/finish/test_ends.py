"""How a run ends: what each way of a handler to end makes of its job, and of what it wrote."""

import threading
from collections.abc import Callable
from typing import Any

import psycopg
import pytest

from factories.jobs import (
    NAME,
    Connection,
    actions,
    age,
    call,
    claim_one,
    enqueue,
    enqueue_many,
    job,
    make_due,
    make_kind,
    make_tenant,
    name_of,
    status,
    statuses,
    value,
    violations,
)
from jobrunner.errors import PermanentError, RetryLater, Snooze
from jobrunner.model.job import Context, Job
from runnerkit import Mode, drain, eventually, said, serving
from watched import SESSIONS

pytestmark = pytest.mark.usefixtures("kind")

KIND = "tried"


def test_worker_commits_the_writes_of_a_handler_with_its_status(fresh_dsn: str, connect: Any) -> None:
    conn = connect(dsn=fresh_dsn)
    make_kind(conn, KIND)
    # The job's xmin names the savepoint of its completion, so the audit row records the enclosing transaction.
    conn.execute("alter table mdm.aa_audit_log add column xact xid8 default pg_current_xact_id()")
    tenant, job_id = make_tenant(conn), enqueue(conn, KIND)
    states: list[str] = []

    def handler(job: Job, ctx: Context) -> None:
        ctx.connection().execute(NAME, ("written", tenant))
        states.append(name_of(conn, tenant) + status(conn, job.id))

    drain(fresh_dsn, {KIND: handler})
    assert states == ["running"], "nothing is visible before the commit"
    assert (name_of(conn, tenant), status(conn, job_id)) == ("written", "done")
    assert actions(conn, job_id) == ["job_enqueued", "job_done"]
    written = value(conn, "select xmin::text from mdm.aa_tenant where id = %s", tenant)
    assert written == value(conn, "select xact::xid::text from mdm.aa_audit_log where action = 'job_done'")


def test_sql_error_in_a_handler_is_recorded_as_its_failure(conn: Connection, dsn: str) -> None:
    tenant, broken = make_tenant(conn), enqueue(conn, KIND, {"broken": True})
    sound = enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        ctx.connection().execute(NAME, ("written", tenant))
        if job.payload.get("broken"):
            ctx.connection().execute("select 1/0")

    tally = drain(dsn, {KIND: handler})
    row = job(conn, broken)
    assert (row["status"], row["attempts"], tally.failed) == ("pending", 1, 1)
    assert row["last_error"] == "DivisionByZero: division by zero"
    assert value(conn, "select %s > clock_timestamp() + interval '59 minutes'", row["available_at"])
    assert (status(conn, sound), name_of(conn, tenant)) == ("done", "written")


@pytest.mark.parametrize(
    ("error", "state", "attempts", "text"),
    [
        (PermanentError("never"), "dlq", 1, "PermanentError: never"),
        (RetryLater(7200, "busy"), "pending", 1, "RetryLater: busy"),
        (Snooze(7200, "not now"), "pending", 0, "released: not now"),
        (Snooze(float("nan"), "odd"), "pending", 0, "released: odd"),
        (Snooze(1e300, "odd"), "pending", 0, "released: odd"),
        (RetryLater(-5, "odd"), "pending", 1, "RetryLater: odd"),
    ],
)
def test_worker_obeys_what_a_handler_raises(
    conn: Connection, dsn: str, error: Exception, state: str, attempts: int, text: str
) -> None:
    job_id = enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        raise error

    drain(dsn, {KIND: handler}, mode=Mode.ONCE)
    row = job(conn, job_id)
    assert (row["status"], row["attempts"], row["last_error"]) == (state, attempts, text)
    if "busy" in text or "not now" in text:
        assert value(conn, "select %s - clock_timestamp() between '1:59:00' and '2:00:00'", row["available_at"])


def test_last_traceback_is_kept_with_the_job(conn: Connection, dsn: str) -> None:
    def handler(job: Job, ctx: Context) -> None:
        raise ValueError(f"broken\x00 in attempt {job.attempts}")

    job_id = enqueue(conn, KIND)
    for attempt in (1, 2):
        make_due(conn, job_id)
        drain(dsn, {KIND: handler})
        [shown] = call(conn, "show_job", job_id=job_id)
        where, line, error = shown["traceback"].splitlines()[-3:]
        assert ("test_ends.py" in where, line.strip()[:16]) == (True, "raise ValueError")
        assert error == f"ValueError: broken in attempt {attempt}"


def test_job_goes_to_the_dlq_after_its_last_attempt(conn: Connection, dsn: str) -> None:
    job_id = enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        raise ValueError(f"attempt {job.attempts}")

    for _ in range(3):
        make_due(conn, job_id)
        tally = drain(dsn, {KIND: handler})
    assert (tally.dead, status(conn, job_id)) == (1, "dlq")
    assert job(conn, job_id)["last_error"] == "ValueError: attempt 3"


def test_unreadable_payload_goes_to_the_dlq(conn: Connection, dsn: str) -> None:
    job_id = enqueue(conn, KIND)
    conn.execute("update mdm.aa_job set payload = ('{\"n\": ' || repeat('9', 5000) || '}')::jsonb")
    good = enqueue(conn, KIND)
    drain(dsn, {KIND: lambda job, ctx: None})
    states = conn.execute("select id, status::text from mdm.aa_job").fetchall()
    assert dict(states) == {job_id: "dlq", good: "done"}


def swallows(job: Job, ctx: Context) -> None:
    try:
        ctx.connection().execute("select 1/0")
    except psycopg.Error:
        return


def closes(job: Job, ctx: Context) -> None:
    ctx.connection().close()


KEPT: list[Any] = []  # a pipeline ends when nobody refers to it any more


def leaves_a_pipeline(job: Job, ctx: Context) -> None:
    KEPT.append(ctx.connection().pipeline())
    KEPT[-1].__enter__()


def exits(job: Job, ctx: Context) -> None:
    raise SystemExit(3)


def nul(job: Job, ctx: Context) -> None:
    raise ValueError("a\x00b")


@pytest.mark.parametrize(
    ("handler", "error"),
    [
        (swallows, "left its transaction aborted"),
        (closes, "closed or busy"),
        (leaves_a_pipeline, "closed or busy"),
        (exits, "SystemExit: 3"),
        pytest.param(nul, "ValueError: ab", id="test_b17"),
    ],
)
def test_worker_survives_a_bad_handler_and_runs_the_next_job(
    conn: Connection, dsn: str, handler: Callable[[Job, Context], None], error: str
) -> None:
    bad = enqueue(conn, KIND)
    good = enqueue(conn, KIND, {"good": True})
    tenant = make_tenant(conn)

    def either(job: Job, ctx: Context) -> None:
        if job.payload:
            ctx.connection().execute(NAME, ("good", tenant))
        else:
            handler(job, ctx)

    drain(dsn, {KIND: either})
    KEPT.clear()
    row = job(conn, bad)
    assert (row["status"], row["attempts"]) == ("pending", 1)
    assert error in row["last_error"]
    assert (status(conn, good), name_of(conn, tenant)) == ("done", "good")


def test_session_settings_of_a_handler_do_not_reach_the_next_job(conn: Connection, dsn: str) -> None:
    for number in range(2):
        enqueue(conn, KIND, {"number": number})
    seen: list[Any] = []

    def handler(job: Job, ctx: Context) -> None:
        given = ctx.connection()
        query = "select current_setting('search_path'), current_setting('statement_timeout'), current_user"
        seen.append(given.execute(query).fetchone())
        given.execute("set search_path = ''")
        given.execute("set statement_timeout = '1h'")
        given.execute("set role mdm_monitor")
        given.execute("create temp table t ()")

    assert drain(dsn, {KIND: handler}).done == 2
    assert seen[0] == seen[1]


def test_worker_finishes_a_job_whose_handler_committed_by_itself(conn: Connection, dsn: str) -> None:
    tenant, job_id = make_tenant(conn), enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        ctx.connection().execute(NAME, ("committed", tenant))
        ctx.connection().execute("commit")

    assert drain(dsn, {KIND: handler}).done == 1
    assert (name_of(conn, tenant), status(conn, job_id)) == ("committed", "done")


def test_worker_commits_what_a_handler_wrote_after_it_took_over_the_transactions(conn: Connection, dsn: str) -> None:
    tenant, job_id = make_tenant(conn), enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        given = ctx.connection()
        given.execute("commit")
        given.autocommit = False
        given.execute(NAME, ("written", tenant))

    assert drain(dsn, {KIND: handler}).done == 1
    assert (name_of(conn, tenant), status(conn, job_id)) == ("written", "done")


def test_worker_fails_a_job_that_its_handler_tried_to_finish_itself(conn: Connection, dsn: str) -> None:
    """Its lease is not lost: the finish was rolled back with the rest, and the job must not stay behind as running."""
    job_id = enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        call(ctx.connection(), "finish_job", job_id=job.id, lease_no=job.lease_no)

    tally = drain(dsn, {KIND: handler})
    row = job(conn, job_id)
    assert (row["status"], tally.failed, tally.lost) == ("pending", 1, 0)
    assert row["last_error"] == f"lease lost on job {job_id} (already ended by this lease)"


def test_worker_fails_a_job_whose_commit_is_refused(conn: Connection, dsn: str) -> None:
    job_id = enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        given = ctx.connection()
        given.execute("create temp table once (n int unique deferrable initially deferred) on commit drop")
        given.execute("insert into once values (1), (1)")

    assert drain(dsn, {KIND: handler}).failed == 1
    row = job(conn, job_id)
    assert row["status"] == "pending"
    assert "once_n_key" in row["last_error"] or "pending trigger events" in row["last_error"]


def test_lost_reply_to_a_successful_commit_counts_as_done(conn: Connection, dsn: str) -> None:
    job_id, tenant = enqueue(conn, KIND), make_tenant(conn)

    def handler(job: Job, ctx: Context) -> None:
        ctx.connection().execute(NAME, ("written", tenant))
        # Another session finishes the job under the same lease, as if our own commit had gone through unseen.
        call(conn, "finish_job", job_id=job.id, lease_no=job.lease_no)
        conn.execute("select pg_terminate_backend(%s, 30000)", (ctx.connection().info.backend_pid,))

    tally = drain(dsn, {KIND: handler})
    assert (tally.done, tally.failed, tally.lost) == (1, 0, 0)
    assert status(conn, job_id) == "done"


def test_interrupted_commit_is_a_failure(conn: Connection, dsn: str) -> None:
    job_id, tenant = enqueue(conn, KIND), make_tenant(conn)

    def handler(job: Job, ctx: Context) -> None:
        ctx.connection().execute(NAME, ("written", tenant))
        conn.execute("select pg_terminate_backend(%s, 30000)", (ctx.connection().info.backend_pid,))

    tally = drain(dsn, {KIND: handler})
    assert (tally.done, tally.failed, tally.lost) == (0, 1, 0)
    assert (status(conn, job_id), name_of(conn, tenant)) == ("pending", "")


@pytest.mark.parametrize("used", [False, True])
def test_worker_that_lost_its_lease_changes_nothing(conn: Connection, dsn: str, used: bool) -> None:
    tenant, job_id = make_tenant(conn), enqueue(conn, KIND)
    other: list[Any] = []

    def handler(job: Job, ctx: Context) -> None:
        if used:
            ctx.connection().execute(NAME, ("zombie", tenant))
        with conn.transaction():  # so that no heartbeat comes in between
            age(conn, job.id)
            assert call(conn, "recover_stale_jobs")
            other.append(claim_one(conn, KIND, worker_id="other"))

    tally = drain(dsn, {KIND: handler}, mode=Mode.ONCE)
    row = job(conn, job_id)
    assert (tally.done, tally.lost) == (0, 1)
    assert (row["status"], row["claimed_by"], row["lease_no"]) == ("running", "other", other[0]["lease_no"])
    assert (name_of(conn, tenant), actions(conn, job_id)) == ("", ["job_enqueued"])


def test_worker_continues_when_its_job_is_discarded(conn: Connection, dsn: str) -> None:
    gone, next_id = enqueue(conn, KIND), enqueue(conn, KIND)

    def handler(job: Job, ctx: Context) -> None:
        if job.id == gone:
            call(conn, "stop_job", job_id=gone)
            call(conn, "discard_job", job_id=gone)

    tally = drain(dsn, {KIND: handler})
    assert (tally.done, tally.lost) == (1, 1)
    assert (status(conn, gone), status(conn, next_id)) == ("gone", "done")


def test_no_transaction_is_open_while_a_handler_runs(fresh_dsn: str, connect: Any) -> None:
    admin = connect(dsn=fresh_dsn)
    make_kind(admin, KIND)
    admin.execute(f"alter database {admin.info.dbname} set idle_in_transaction_session_timeout = '100ms'")
    job_id = enqueue(admin, KIND)
    states: list[str] = []

    def handler(job: Job, ctx: Context) -> None:
        threading.Event().wait(0.5)
        states.extend(state for (state,) in admin.execute(f"select state {SESSIONS}"))

    assert drain(fresh_dsn, {KIND: handler}).done == 1
    assert states
    assert [state for state in states if state.startswith("idle in transaction")] == []
    assert (job(admin, job_id)["attempts"], status(admin, job_id)) == (1, "done")


def test_worker_transaction_of_a_handler_may_be_idle_for_the_ttl(fresh_dsn: str, connect: Any) -> None:
    admin = connect(dsn=fresh_dsn)
    make_kind(admin, KIND, stale_ttl="77 seconds")
    admin.execute(f"alter database {admin.info.dbname} set idle_in_transaction_session_timeout = '100ms'")
    enqueue(admin, KIND)
    seen: list[Any] = []

    def handler(job: Job, ctx: Context) -> None:
        seen.append(ctx.connection().execute("show idle_in_transaction_session_timeout").fetchone())

    assert drain(fresh_dsn, {KIND: handler}).done == 1
    assert seen == [("77s",)]


def test_worker_handler_logs_with_the_fields_of_its_job(conn: Connection, dsn: str) -> None:
    enqueue(conn, KIND)
    extras: list[Any] = []
    drain(dsn, {KIND: lambda job, ctx: extras.append(ctx.logger.extra)})
    assert extras[0].keys() >= {"job_id", "job_kind", "tenant_id", "worker_id", "attempt"}


def test_worker_finishes_quick_jobs_together(conn: Connection, dsn: str) -> None:
    """How many at a time is the runner's business, and that of the machine; but not each in a commit of its own."""
    enqueue_many(conn, KIND, 1000)
    seen: list[int] = []
    tally = drain(dsn, {KIND: lambda job, ctx: seen.append(job.id)})
    assert (tally.done, len(seen), len(set(seen))) == (1000, 1000, 1000)
    assert statuses(conn) == {"done": 1000}
    assert value(conn, "select count(distinct xmin::text) from mdm.aa_job") < 250
    assert violations(conn) == {}


REFUSAL = """
    create function public.refuse() returns trigger language plpgsql as 'begin raise ''never''; end';
    create trigger refuse before update on mdm.aa_job for each row
      when (old.status = 'running' and old.payload ? 'refused') execute function public.refuse();
"""


@pytest.mark.quick(every=2)
@pytest.mark.parametrize("writes", [True, False])
def test_job_whose_outcome_is_refused_is_left_to_recovery(
    fresh_dsn: str, connect: Any, lines: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, writes: bool
) -> None:
    """It names that job, takes it for no outage, and ends what stands beside it."""
    monkeypatch.setattr("jobrunner.execution.completion_retry.TRANSACTION_SECONDS", 0.1)
    db = connect(dsn=fresh_dsn)
    make_kind(db, KIND)
    db.execute(REFUSAL)
    enqueue_many(db, KIND, 50)
    refused_id = enqueue(db, KIND, {"refused": True})
    enqueue_many(db, KIND, 50)

    def handler(job: Job, ctx: Context) -> None:
        if writes:
            ctx.connection().execute("select 1")

    with serving(fresh_dsn, {KIND: handler}, grace_seconds=0.1):
        eventually(lambda: said(lines, "end_refused") or said(lines, "database_lost"))
        assert said(lines, "database_lost") == []
        eventually(lambda: statuses(db) == {"done": 100, "running": 1})
    assert [refused["job_id"] for refused in said(lines, "end_refused")] == [refused_id]
