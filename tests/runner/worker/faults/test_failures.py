"""Faults of the database that one job, or one moment, must not spread: refused ends, read-only spells, lost answers."""

import ctypes
import shutil
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from time import monotonic, sleep

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from chaos.proxy import Gate, Proxy
from devkit.devserver import Server
from factories.jobs import (
    Connection,
    age,
    claim_one,
    enqueue,
    enqueue_many,
    job,
    make_kind,
    rows,
    status,
    statuses,
    value,
    violations,
)
from handlers.held import Held
from jobrunner.db.connect import Target
from jobrunner.model.job import Context, Job
from jobrunner.worker.background import heartbeat, maintenance
from jobrunner.worker.run import watchdog
from runnerkit import drain, eventually, jobrunner, options, said, serving
from watched import SESSIONS, blocked

KIND = "tried"


@pytest.fixture
def db(fresh_dsn: str, connect: Callable[..., Connection]) -> Connection:
    conn = connect(dsn=fresh_dsn)
    make_kind(conn, KIND, stale_ttl="15 minutes")
    return conn


@pytest.fixture
def proxy(fresh_dsn: str) -> Iterator[Proxy]:
    where = conninfo_to_dict(fresh_dsn)
    found = Proxy(f"{where['host']}/.s.PGSQL.{where.get('port', 5432)}")
    yield found
    found.close()


def through(proxy: Proxy, dsn: str) -> str:
    where = conninfo_to_dict(dsn)
    return proxy.dsn(str(where["user"]), str(where["dbname"]))


REFUSE = """
    create function mdm.refuse() returns trigger language plpgsql as $$
      begin
        if new.object_id = (select min(j.id)::text from mdm.aa_job j) then
          raise exception 'the audit takes no more rows of this job';
        end if;
        return new;
      end
    $$;
    create trigger refuse before insert on mdm.aa_audit_log for each row
      when (new.action = 'job_done') execute function mdm.refuse();
"""


SLOW_CLAIMS = """
    create function mdm.slow() returns trigger language plpgsql
      as 'begin perform pg_advisory_xact_lock(1); return null; end';
    create constraint trigger slow after update on mdm.aa_job deferrable initially deferred for each row
      when (new.status = 'running') execute function mdm.slow();
"""
SLOW_ENDS = """
    create function mdm.slow() returns trigger language plpgsql as 'begin perform pg_sleep(0.01); return new; end';
    create trigger slow before insert on mdm.aa_audit_log for each row
      when (new.action = 'job_done') execute function mdm.slow();
"""


def test_permanently_refused_completion_does_not_block_others(
    db: Connection, fresh_dsn: str, lines: pytest.LogCaptureFixture
) -> None:
    refused = enqueue(db, KIND)
    db.execute(REFUSE)
    enqueue_many(db, KIND, 200)
    with serving(fresh_dsn, {KIND: lambda job, ctx: None}, concurrency=4) as served:
        eventually(lambda: statuses(db) == {"done": 200, "running": 1})
        [line] = eventually(lambda: said(lines, "end_refused"))
        assert (line["job_id"], line["sqlstate"]) == (refused, "P0001")
        enqueue_many(db, KIND, 10)
        eventually(lambda: statuses(db)["done"] == served.tally.done == 210)
        assert status(db, refused) == "running"
    assert status(db, refused) == "pending", "at shutdown it fails with the real error"
    assert "the audit takes no more rows" in job(db, refused)["last_error"]


def test_workers_survive_a_read_only_period(db: Connection, fresh_dsn: str) -> None:
    """Sessions that were opened on a standby stay read-only after its promotion."""

    def handler(job: Job, ctx: Context) -> None:
        ctx.connection().execute("select 1")

    name = value(db, "select quote_ident(current_database())")
    others = "select count(pg_terminate_backend(pid)) from pg_stat_activity where application_name like 'jobrunner %'"
    with serving(fresh_dsn, {KIND: handler}, concurrency=3) as served:
        enqueue_many(db, KIND, 30)
        eventually(lambda: statuses(db) == {"done": 30})
        db.execute(f"alter database {name} set default_transaction_read_only = on")
        db.execute(others)
        eventually(lambda: not served.pool.ready)
        db.execute(f"alter database {name} reset default_transaction_read_only")
        enqueue_many(db, KIND, 30)
        eventually(lambda: statuses(db) == {"done": 60})
        eventually(lambda: served.pool.ready)
    assert served.tally.failed == 0


def test_claim_whose_answer_was_lost_is_released_after_the_reconnect(
    db: Connection, fresh_dsn: str, proxy: Proxy, lines: pytest.LogCaptureFixture
) -> None:
    held, filler = Held(), Held()
    first = enqueue(db, KIND)
    enqueue(db, make_kind(db, "filler"))
    with serving(through(proxy, fresh_dsn), {KIND: held, "filler": filler}, concurrency=2) as served:
        held.entered()
        filler.entered()  # both workers are busy, so the next claim comes when this job ends
        proxy.arm(gate := Gate("mdm.claim_job(", answer=True))
        lost = enqueue(db, KIND)
        filler.out.set()
        eventually(lambda: gate.reached.is_set() and status(db, lost) == "running")
        proxy.cut()
        held.entered()
        assert job(db, lost)["attempts"] == 1, "it was not charged for the claim that nobody heard of"
        assert job(db, lost)["releases"] == 1
        assert value(db, "select mdm._is_first_lease(%s)", job(db, lost)["lease_no"]), "it could still have expired"
        assert status(db, first) == "running", "what the runner knows of stays with it"
        held.out.set()
        eventually(lambda: statuses(db) == {"done": 3})
    assert served.tally.lost == 0
    assert [line["count"] for line in said(lines, "jobs_released")] == [1]


def test_claim_that_the_server_commits_after_the_loss_is_released_too(
    db: Connection, fresh_dsn: str, proxy: Proxy
) -> None:
    db.execute(SLOW_CLAIMS)
    db.execute("select pg_advisory_lock(1)")
    job_id = enqueue(db, KIND)  # before the runner starts, or the gate might catch an empty claim
    proxy.arm(Gate("mdm.claim_job(", answer=True))
    with serving(through(proxy, fresh_dsn), {KIND: lambda job, ctx: None}, listen=None):
        eventually(lambda: blocked(db, "mdm.claim_job("))
        proxy.cut()
        eventually(lambda: value(db, f"select count(*) {SESSIONS} and strpos(query, 'mdm.release_lost_claims(') > 0"))
        db.execute("select pg_advisory_unlock(1)")
        eventually(lambda: status(db, job_id) == "done")
    assert job(db, job_id)["releases"] == 1


def test_lost_claim_that_cannot_be_released_stops_no_other(db: Connection, fresh_dsn: str, proxy: Proxy) -> None:
    db.execute("alter function mdm._release_locked(bigint[], interval[], text, boolean) rename to _refused")
    with serving(through(proxy, fresh_dsn), {KIND: lambda job, ctx: None}, listen=None):
        proxy.arm(gate := Gate("mdm.claim_job(", answer=True))
        assert gate.reached.wait(30)
        proxy.cut()
        job_id = enqueue(db, KIND)
        eventually(lambda: status(db, job_id) == "done")


@pytest.mark.slow
def test_listen_that_gets_no_answer_is_cut_and_stops_no_claims(
    db: Connection, fresh_dsn: str, proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jobrunner.worker.runner.CALL_SECONDS", 2.0)
    proxy.arm(gate := Gate("listen mdm_jobs"))
    with serving(fresh_dsn, {KIND: lambda job, ctx: None}, listen=Target(through(proxy, fresh_dsn))):
        assert gate.reached.wait(30)
        job_id = enqueue(db, KIND)
        eventually(lambda: status(db, job_id) == "done")


@pytest.mark.slow
def test_time_in_which_the_process_stood_still_cuts_no_connection(db, fresh_dsn, monkeypatch, lines):
    monkeypatch.setattr("jobrunner.worker.runner.CALL_SECONDS", 3.0)
    with serving(fresh_dsn, {KIND: lambda job, ctx: None}) as served:
        db.execute(SLOW_CLAIMS)
        db.execute("select pg_advisory_lock(1)")
        job_id = enqueue(db, KIND)
        eventually(lambda: blocked(db, "mdm.claim_job("))
        ctypes.PyDLL(None).sleep(3)  # holds the GIL
        thawed_at = monotonic()
        eventually(lambda: served.pool._ticked_at > thawed_at + 0.1)
        db.execute("select pg_advisory_unlock(1)")
        eventually(lambda: status(db, job_id) == "done")
        assert said(lines, "call_hangs") == []


@pytest.mark.slow
@pytest.mark.usefixtures("long_shutdown_timeouts")
def test_stop_waits_for_what_a_lost_claim_has_taken(db: Connection, fresh_dsn: str, proxy: Proxy) -> None:
    job_id = enqueue(db, KIND)  # before the runner starts, or the gate might catch an empty claim
    proxy.arm(Gate("mdm.claim_job(", answer=True))
    with serving(through(proxy, fresh_dsn), {KIND: Held()}, listen=None) as served:
        eventually(lambda: status(db, job_id) == "running")
        served.stop()
    assert status(db, job_id) == "pending"


def test_runner_is_ready_while_only_its_cleanup_fails(
    db: Connection, fresh_dsn: str, monkeypatch: pytest.MonkeyPatch, lines: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(maintenance, "RECOVER_SECONDS", 0.5)
    monkeypatch.setattr(maintenance, "CLEANUP_SECONDS", 0.0)
    db.execute("alter function mdm.cleanup_step rename to cleanup_step_of_old")
    with serving(fresh_dsn, {KIND: lambda job, ctx: None}) as served:
        eventually(lambda: said(lines, "schema_incomplete"))
        assert served.pool.ready


@pytest.mark.slow
def test_bulk_completion_that_times_out_is_retried_one_by_one(db: Connection, fresh_dsn: str) -> None:
    db.execute(SLOW_ENDS)
    enqueue_many(db, KIND, 200)
    db.execute(f"alter database {db.info.dbname} set statement_timeout = '300ms'")
    with serving(fresh_dsn, {KIND: lambda job, ctx: None}, concurrency=4) as served:
        eventually(lambda: statuses(db) == {"done": 200})
    assert (served.tally.done, served.tally.lost) == (200, 0)


@pytest.fixture
def no_periodic_heartbeat(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave the notification as the only way to hear of a cancellation."""
    monkeypatch.setattr(heartbeat, "LONGEST_SECONDS", 3600)


@pytest.mark.usefixtures("no_periodic_heartbeat")
def test_stopping_a_hung_job_frees_its_worker_at_once(
    db: Connection, fresh_dsn: str, lines: pytest.LogCaptureFixture
) -> None:
    held = Held()
    with serving(fresh_dsn, {KIND: held}) as served:
        hung = enqueue(db, KIND)
        held.entered()
        db.execute("select mdm.stop_job(%s)", (hung,))
        eventually(lambda: held.contexts[0].cancelled, every=0.005)
        following = enqueue(db, KIND)
        held.entered()
        assert status(db, following) == "running", "another worker has taken the place of the one that hangs"
        eventually(lambda: said(lines, "worker_replaced"))
        held.out.set()
        eventually(lambda: status(db, following) == "done")
    assert status(db, hung) == "failed"
    assert served.tally.lost == 1


@pytest.mark.usefixtures("no_periodic_heartbeat")
def test_stop_is_noticed_after_the_heartbeat_loses_its_connection(db: Connection, fresh_dsn: str) -> None:
    held = Held()
    with serving(fresh_dsn, {KIND: held}):
        stopped = enqueue(db, KIND)
        held.entered()
        sessions = "from pg_stat_activity where application_name = 'jobrunner heartbeat'"
        assert value(db, f"select pg_terminate_backend(pid, 10000) {sessions}")
        db.execute("select mdm.stop_job(%s)", (stopped,))
        eventually(lambda: held.contexts[0].cancelled)
        held.out.set()


def test_runner_whose_workers_are_all_stuck_is_not_ready(
    db: Connection, fresh_dsn: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watchdog, "STUCK_SECONDS", 3600)
    held = Held()
    with serving(fresh_dsn, {KIND: held}, concurrency=2) as served:
        jobs = [enqueue(db, KIND) for _ in range(2)]
        held.entered(2)
        assert served.pool.ready, "long handlers are no fault"
        for job_id in jobs:
            db.execute("select mdm.stop_job(%s)", (job_id,))
        eventually(lambda: not served.pool.ready)
        monkeypatch.setattr(watchdog, "STUCK_SECONDS", 0)
        eventually(lambda: served.pool.ready)  # once others have taken their places
        held.out.set()


@pytest.mark.slow
def test_any_free_worker_takes_the_next_job(db: Connection, fresh_dsn: str) -> None:
    """Handlers that wait for 2 ms, at a rate that one worker cannot do: all take part."""
    ran: dict[str, int] = {}

    def handler(job: Job, ctx: Context) -> None:
        name = threading.current_thread().name
        ran[name] = ran.get(name, 0) + 1
        sleep(0.002)

    with serving(fresh_dsn, {KIND: handler}, concurrency=8):
        enqueue_many(db, KIND, 4000)
        eventually(lambda: statuses(db) == {"done": 4000})
    assert len(ran) == 8
    assert min(ran.values()) > 4000 / 8 / 4


def test_recovery_runs_every_third_of_the_shortest_ttl(
    db: Connection, fresh_dsn: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_kind(db, "short", stale_ttl="15 seconds")
    job_id = enqueue(db, "short")
    claim_one(db, "short", worker_id="killed")
    pauses = []
    wait = threading.Event.wait

    def shortened(event: threading.Event, timeout: float | None = None) -> bool:
        if threading.current_thread().name != "maintenance":
            return wait(event, timeout)
        pauses.append(timeout)
        return wait(event, 0.05)

    monkeypatch.setattr(threading.Event, "wait", shortened)
    with serving(fresh_dsn, dict.fromkeys([KIND, "short"], lambda job, ctx: None)):
        age(db, job_id)
        eventually(lambda: job(db, job_id)["recoveries"] == 1)
    assert pauses[0] == pytest.approx(5, rel=0.1)


@pytest.mark.slow
def test_claim_does_not_fetch_large_payloads(db: Connection, fresh_dsn: str) -> None:
    """A hundred payloads of 8 MB are no 800 MB in the runner: each is read when its job starts."""
    text = "select mdm.enqueue_job(%s, jsonb_build_object('text', string_agg(md5(random()::text), '')))"
    for _ in range(20):
        db.execute(f"{text} from generate_series(1, 100000)", (KIND,))
    sizes: list[int] = []
    with serving(fresh_dsn, {KIND: lambda job, ctx: sizes.append(len(job.payload["text"]))}):
        eventually(lambda: statuses(db) == {"done": 20})
    assert sizes == [3_200_000] * 20


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "times"), [("to_jsonb(repeat(chr(1), 2000000))", 100), ("to_jsonb('1e131071'::numeric)", 9000)]
)
def test_payload_that_cannot_be_read_ends_in_the_dlq_and_harms_no_other(
    db: Connection, fresh_dsn: str, value: str, times: int
) -> None:
    """As text it is longer than the gigabyte that PostgreSQL can hold; stored it is small, compressed even tiny."""
    bad = enqueue(db, KIND)
    db.execute(
        f"""update mdm.aa_job set payload = (
             select jsonb_build_object('text', jsonb_agg({value})) from generate_series(1, {times}))
           where id = {bad}""".encode()
    )
    enqueue_many(db, KIND, 20)
    drain(fresh_dsn, {KIND: lambda job, ctx: None})
    [found] = rows(db, "select status::text, attempts, last_error from mdm.aa_job where id = %s", bad)
    assert (found["status"], found["attempts"]) == ("dlq", 1)
    assert "payload cannot be read" in found["last_error"]
    assert statuses(db) == {"dlq": 1, "done": 20}
    assert violations(db) == {}


def test_limits_of_the_role_charge_no_job_whose_end_waits_for_a_lock(
    db: Connection, fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    """The handler has done its work, and the row of its job is held by somebody for longer than the role may wait."""

    def handler(job: Job, ctx: Context) -> None:
        ctx.connection().execute("select 1")
        holder.execute("select from mdm.aa_job where id = %s for no key update", (job.id,))
        threading.Timer(1.0, holder.rollback).start()

    for name in ("lock_timeout", "statement_timeout"):
        db.execute(f"alter database {db.info.dbname} set {name} = '300ms'".encode())
    holder = connect(dsn=fresh_dsn, autocommit=False, options="-c lock_timeout=0 -c statement_timeout=0")
    job_id = enqueue(db, KIND)
    with serving(fresh_dsn, {KIND: handler}) as served:
        eventually(lambda: status(db, job_id) == "done")
    assert (served.tally.done, served.tally.failed, job(db, job_id)["attempts"]) == (1, 0, 1)


@pytest.mark.slow
def test_runner_that_starts_beside_a_lock_waits_for_it_and_names_it(
    db: Connection, fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    make_kind(db, "noop")
    db.execute(f"alter database {db.info.dbname} set lock_timeout = '100ms'".encode())
    holder = connect(dsn=fresh_dsn, autocommit=False)
    holder.execute("lock mdm.aa_job")
    with jobrunner(fresh_dsn, *options(["noop"])) as runner:
        [line] = eventually(lambda: runner.events("call_timed_out"))
        assert "canceling statement due to lock timeout" in line
        holder.rollback()
        job_id = enqueue(db, "noop")
        eventually(lambda: status(db, job_id) == "done")


@pytest.mark.slow
def test_lock_timeout_is_not_reported_as_a_connection_failure(
    db: Connection, fresh_dsn: str, connect: Callable[..., Connection]
) -> None:
    db.execute(f"alter database {db.info.dbname} set lock_timeout = '100ms'".encode())
    holder = connect(dsn=fresh_dsn, autocommit=False)
    holder.execute("lock mdm.aa_job")
    with jobrunner(fresh_dsn, "enqueue", KIND) as command:
        assert command.end() == 1
        assert command.log == (
            "jobrunner: canceling statement due to lock timeout [55P03]: another session holds a lock: try again\n"
        )


@pytest.mark.slow  # the quick tests may run with SQL coverage, which preloads the library
@pytest.mark.slow
def test_replaced_server_library_costs_no_attempt(migrated_server: Server, lines: pytest.LogCaptureFixture) -> None:
    """After an upgrade of its package a server that was not restarted cannot run functions in new sessions."""

    def handler(job: Job, ctx: Context) -> None:
        if job.payload:
            ctx.connection().execute("select 1")

    library = migrated_server.base / "plpgsql.so"
    with psycopg.connect(migrated_server.dsn(), autocommit=True) as conn:
        installed = Path(value(conn, "select setting from pg_config() where name = 'PKGLIBDIR'")) / "plpgsql.so"
        shutil.copy(installed, library)
        conn.execute("update pg_proc set probin = %s where probin = '$libdir/plpgsql'", (str(library),))
        make_kind(conn, KIND)
        with serving(migrated_server.dsn(), {KIND: handler}) as served:
            first = enqueue(conn, KIND)
            eventually(lambda: status(conn, first) == "done")
            library.unlink()
            library.write_text("another version")
            library.chmod(0o755)
            job_id = enqueue(conn, KIND, {"writes": True})
            [line, *_] = eventually(lambda: said(lines, "database_lost"))
            assert "could not load library" in line["error"]
            library.unlink()
            shutil.copy(installed, library)
            eventually(lambda: status(conn, job_id) == "done")
        assert (served.tally.failed, job(conn, job_id)["attempts"]) == (0, 1)
