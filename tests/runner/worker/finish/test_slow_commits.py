"""A runner beside a database whose commits are slow, or wait for a standby."""

from math import inf
from time import sleep

import psycopg
import pytest

from chaos.failover import PRIMARY, pair
from devkit import devserver
from factories.jobs import claim, enqueue, enqueue_many, job, make_kind, status, statuses, value
from handlers.held import Held
from jobrunner.db.connect import Target
from jobrunner.db.queries.worker import claim_job
from jobrunner.db.session import Session
from jobrunner.worker.claim import confirmation
from jobrunner.worker.claim.wakeups import claim_timer, pacing, schedule_timer
from jobrunner.worker.config import Mode, RunnerConfig
from jobrunner.worker.runner import Runner
from runnerkit import drain, eventually, said, serving
from servers.cluster import missing, running_server
from servers.pgbouncer import pgbouncer
from sessions import background, result
from watched import wants_notify

KIND = "wanted"
SLOW_COMMITS = {"fsync": "on", "synchronous_commit": "on", "commit_delay": "20000", "commit_siblings": "0"}
LIMITS = {"capped": {"max_running": 100}, "rated": {"max_rate": "1000/s"}, "keyed": {}}


def noop(job, ctx):
    """Nothing."""


@pytest.fixture(scope="module")
def servers():
    if not (devserver.find_bin() / "pg_basebackup").exists():
        missing("pg_basebackup", "these PostgreSQL binaries have no pg_basebackup")
    with pair() as (primary, standby):
        with psycopg.connect(primary.dsn(), autocommit=True) as conn:
            for kind, settings in LIMITS.items():
                make_kind(conn, kind, **settings)
            make_kind(conn, KIND)
        yield primary, standby


def enqueue_limited(conn, kind):
    return enqueue(conn, kind, lock_key=None if LIMITS[kind] else str(value(conn, "select gen_random_uuid()")))


@pytest.mark.slow
@pytest.mark.parametrize("pooler", [False, True])
def test_claim_frees_its_limits_but_starts_no_job_until_the_standby_has_it(servers, connect, pooler):
    primary, standby = servers
    conn = connect(dsn=primary.dsn(), options="-c synchronous_commit=local")
    conn.execute("delete from mdm.aa_job")
    with pgbouncer(primary) as port:
        target = Target(f"postgresql://{primary.superuser}@127.0.0.1:{port}/{conn.info.dbname}", pooler=True)
        runner = Runner(
            RunnerConfig(target=target if pooler else Target(primary.dsn()), handlers=dict.fromkeys(LIMITS, noop))
        )
        runner.prepare()
        job_ids = [enqueue_limited(conn, kind) for kind in LIMITS]
        devserver.stop(standby)
        try:
            claiming = background(runner.fetcher._claim, 10)
            eventually(lambda: value(conn, "select count(*) from pg_stat_activity where wait_event = 'SyncRep'"))
            assert statuses(conn) == {"running": 3}
            for kind in LIMITS:
                job_id = enqueue_limited(conn, kind)
                assert [row["id"] for row in claim(conn, kind)] == [job_id]
            assert not claiming.done()
        finally:
            devserver.start(standby.base, options=PRIMARY, port=standby.port)
        assert sorted(row.id for row in result(claiming)) == job_ids
        for service in runner._services:
            service.close()


def cancel_before_flush(monkeypatch, canceller, job_id):
    run, job_ids = Session.run, [job_id]

    def run_and_cancel(session, call):
        found = run(session, call)
        if getattr(found, "is_unflushed", False) and found and job_ids:
            canceller.execute("select mdm.cancel_job(%s)", [job_ids.pop()])
        return found

    monkeypatch.setattr(Session, "run", run_and_cancel)


@pytest.mark.slow
def test_job_that_is_cancelled_before_its_claim_is_flushed_does_not_start(servers, connect, monkeypatch):
    conn, ran = connect(dsn=servers[0].dsn()), []
    conn.execute("delete from mdm.aa_job")
    cancelled_id, other_id = enqueue(conn, "capped"), enqueue(conn, "capped")
    cancel_before_flush(monkeypatch, conn, cancelled_id)
    drain(servers[0].dsn(), {"capped": lambda job, ctx: ran.append(job.id)}, concurrency=2)
    assert ran == [other_id]


@pytest.mark.slow
def test_open_cancellation_of_one_job_does_not_hold_up_its_claim(servers, connect, monkeypatch):
    conn, canceller = connect(dsn=servers[0].dsn()), connect(dsn=servers[0].dsn(), autocommit=False)
    conn.execute("delete from mdm.aa_job")
    cancelled_id, other_id = enqueue(conn, "capped"), enqueue(conn, "capped")
    cancel_before_flush(monkeypatch, canceller, cancelled_id)
    with serving(servers[0].dsn(), {"capped": noop}, concurrency=2):
        eventually(lambda: status(conn, other_id) == "done")
        canceller.commit()


@pytest.fixture
def primary(servers, connect):
    """A connection to the primary, whose queue is empty."""
    conn = connect(dsn=servers[0].dsn())
    conn.execute("delete from mdm.aa_job")
    return conn


@pytest.fixture
def canceller(servers, connect):
    return connect(dsn=servers[0].dsn(), autocommit=False)


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_open_cancellation_of_a_whole_claim_delays_no_other_job(servers, primary, canceller, monkeypatch, ending):
    ran = []
    locked_id, follower_id = (enqueue(primary, "keyed", lock_key=ending) for _ in range(2))
    cancel_before_flush(monkeypatch, canceller, locked_id)
    with serving(servers[0].dsn(), {"keyed": lambda job, ctx: ran.append(job.id), KIND: noop}):
        eventually(lambda: status(primary, locked_id) == "running")
        other_id = enqueue(primary, KIND)
        eventually(lambda: status(primary, other_id) == "done")
        assert ran == []
        getattr(canceller, ending)()
        eventually(lambda: status(primary, follower_id) == "done")
    assert ran == ([follower_id] if ending == "commit" else [locked_id, follower_id])
    assert job(primary, locked_id)["attempts"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("mode", [Mode.SERVE, Mode.DRAIN])
def test_runner_exits_beside_a_locked_job_and_reports_it(servers, primary, canceller, monkeypatch, caplog, mode):
    monkeypatch.setattr(confirmation, "DRAIN_SECONDS", 0.1)
    locked_id = enqueue(primary, "capped")
    cancel_before_flush(monkeypatch, canceller, locked_id)
    with serving(servers[0].dsn(), {"capped": noop}, mode=mode, grace_seconds=60) as runner:
        eventually(lambda: status(primary, locked_id) == "running")
        if mode is Mode.DRAIN:
            runner.end()
    assert runner.error is None
    [left] = eventually(lambda: said(caplog, "jobs_left_to_recovery"))
    assert left["job_ids"] == str(locked_id)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mode", "lock_key", "done"), [(Mode.DRAIN, None, 4), (Mode.DRAIN, "k", 4), (Mode.ONCE, None, 1)]
)
def test_claim_that_has_lost_its_jobs_does_not_end_the_run(servers, primary, monkeypatch, mode, lock_key, done):
    job_ids = [enqueue(primary, "capped", lock_key=lock_key) for _ in range(5)]
    cancel_before_flush(monkeypatch, primary, job_ids[0])
    drain(servers[0].dsn(), {"capped": noop}, mode=mode)
    assert statuses(primary).get("done") == done


@pytest.mark.slow
def test_first_job_with_a_rate_is_released_after_the_standby_has_stalled(servers, connect):
    primary, standby = servers
    conn = connect(dsn=primary.dsn(), options="-c synchronous_commit=local")
    conn.execute("delete from mdm.aa_job")
    stalled = "select count(*) from mdm.aa_job where claimed_at < now() - interval '1 second'"
    with serving(primary.dsn(), {"rated": noop}) as runner:
        eventually(lambda: runner.pool.fetcher._wakeups.hears)
        devserver.stop(standby)
        try:
            job_id = enqueue(conn, "rated")
            eventually(lambda: value(conn, stalled))
        finally:
            devserver.start(standby.base, options=PRIMARY, port=standby.port)
        eventually(lambda: status(conn, job_id) == "done")
    assert job(conn, job_id)["releases"] > 0


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"mode": Mode.ONCE}, {"max_jobs": 1}])
def test_process_for_one_job_starts_it_despite_a_distant_standby(servers, primary, monkeypatch, options):
    flush_claim = confirmation.flush_claim

    def flush_slowly(*lease):
        sleep(0.05)  # longer than the job has to start
        return flush_claim(*lease)

    def is_done_after_a_run():
        drain(servers[0].dsn(), {"paced": noop}, **options)
        return status(primary, job_id) == "done"

    monkeypatch.setattr(confirmation, "flush_claim", flush_slowly)
    job_id = enqueue(primary, make_kind(primary, "paced", max_rate="100/s", burst=1))
    assert any(is_done_after_a_run() for _ in range(20))  # an overloaded machine can miss the start too


@pytest.mark.slow
def test_drain_ends_after_losing_the_answer_that_a_locked_job_was_superseded(servers, primary, canceller, monkeypatch):
    locked_id = enqueue(primary, "capped", idempotency_key="k")
    cancel_before_flush(monkeypatch, canceller, locked_id)
    run = Session.run

    def lose_release(session, call):
        found = run(session, call)
        if session.name == "fetcher" and found == {locked_id}:
            raise psycopg.OperationalError("the connection was lost")
        return found

    monkeypatch.setattr(Session, "run", lose_release)
    monkeypatch.setattr(confirmation, "DRAIN_SECONDS", 3600)
    with serving(servers[0].dsn(), {"capped": noop}, mode=Mode.DRAIN) as runner:
        eventually(lambda: runner.pool.fetcher._confirmation.due_at < inf)
        enqueue(primary, "capped", idempotency_key="k", on_conflict="update")
        canceller.rollback()
        runner.end()
    assert statuses(primary) == {"done": 2}


def is_unflushed(dsn, kind):
    session = Session(Target(dsn), "test")
    claimed = session.run(claim_job(worker_id="w", kinds=[kind], tenant_ids=None, limit=1, durable=False))
    session.close()
    assert len(claimed) == 1
    return claimed.is_unflushed


@pytest.mark.slow
def test_claim_of_plain_jobs_waits_for_the_standby_itself(servers, connect):
    enqueue(connect(dsn=servers[0].dsn()), KIND)
    assert not is_unflushed(servers[0].dsn(), KIND)


def test_claim_needs_no_second_round_trip_without_a_standby(conn, dsn):
    enqueue(conn, make_kind(conn, KIND, max_running=5))
    assert not is_unflushed(dsn, KIND)


@pytest.mark.slow
def test_runner_does_without_frequent_notifications_and_asks_for_them_again(connect, monkeypatch):
    monkeypatch.setattr(pacing, "QUIET_SECONDS", 2.0)
    with running_server(migrated=True, **SLOW_COMMITS) as server:
        conn = connect(dsn=server.dsn(), options="-c synchronous_commit=off")
        make_kind(conn, KIND)
        make_kind(conn, "long")
        held = Held()

        def keep_enqueueing():
            enqueue(conn, KIND)
            return runner.pool.fetcher._heartbeat.announcer.declines_notify and wants_notify(conn) is False

        with serving(server.dsn(), {KIND: noop, "long": held}, concurrency=50) as runner:
            eventually(keep_enqueueing, every=0.01)
            long_id = enqueue(conn, "long")
            held.entered()
            conn.execute("select mdm.cancel_job(%s)", [long_id])
            eventually(lambda: held.contexts[0].cancelled, seconds=20)  # before the next heartbeat
            held.out.set()
            eventually(lambda: statuses(conn).keys() == {"done", "failed"})
            eventually(lambda: wants_notify(conn))


def test_quiet_runner_goes_on_at_once_when_its_own_job_has_ended(conn, dsn, monkeypatch):
    """Its polls are so rare here that no test sees one, and nothing notifies it."""
    make_kind(conn, KIND)
    for module, constant in [
        (pacing, "SHORTEST_POLL_SECONDS"),
        (claim_timer, "FIRST_POLL_SECONDS"),
        (claim_timer, "LONGEST_POLL_SECONDS"),
        (schedule_timer, "POLL_SECONDS"),
        (schedule_timer, "MAX_SECONDS"),
    ]:
        monkeypatch.setattr(module, constant, 3600)
    held = Held()
    with serving(dsn, {KIND: held}, concurrency=2) as runner:
        eventually(lambda: runner.pool.fetcher._wakeups.hears)
        with conn.transaction():
            for _ in range(5):
                enqueue(conn, KIND, lock_key="k")
        held.entered()
        runner.pool.fetcher._wakeups._quiet.until = inf
        runner.pool.fetcher._wakeups.claims.expect_jobs()
        runner.pool.fetcher.wake()
        eventually(lambda: wants_notify(conn) is False)
        held.out.set()
        eventually(lambda: statuses(conn) == {"done": 5})


def test_runner_that_cannot_listen_asks_for_no_notifications(conn, dsn):
    make_kind(conn, KIND)
    with serving(dsn, {KIND: noop}, listen=None):
        eventually(lambda: wants_notify(conn) is not None)
        job_id = enqueue(conn, KIND)
        eventually(lambda: status(conn, job_id) == "done")
        assert wants_notify(conn) is False


def test_runner_whose_listener_cannot_connect_asks_for_no_notifications(conn, dsn):
    make_kind(conn, KIND)
    with serving(dsn, {KIND: noop}, listen=Target(f"{dsn}&dbname=missing")):
        eventually(lambda: wants_notify(conn) is False)


def test_runner_that_cannot_store_outcomes_takes_no_more_jobs(fresh_dsn, connect):
    conn = connect(dsn=fresh_dsn)
    login = f"login_{conn.info.dbname}"
    conn.execute(f"create role {login} login in role mdm_worker")
    make_kind(conn, KIND)
    ran = []
    try:
        with serving(f"{fresh_dsn}&user={login}", {KIND: lambda job, ctx: ran.append(job.id)}) as runner:
            eventually(lambda: runner.pool.fetcher._wakeups.hears)
            conn.execute(f"alter role {login} connection limit 2")  # the fetcher's and the heartbeat's
            conn.execute("select pg_terminate_backend(%s, 10000)", [runner.pool._completer.session.backend_pid])
            enqueue(conn, KIND)
            eventually(lambda: runner.pool.fetcher._awaits_completer)
            enqueue_many(conn, KIND, 50)
            failures = runner.pool._completer.backoff._failures
            eventually(lambda: runner.pool._completer.backoff._failures >= failures + 2)
            assert len(ran) == 1
            assert not runner.pool.ready
            conn.execute(f"alter role {login} connection limit -1")
            eventually(lambda: statuses(conn) == {"done": 51})
    finally:
        conn.execute(f"drop role {login}")


@pytest.mark.parametrize("sqlstate", ["P0001", "40001", "40P01"])
def test_job_whose_completion_is_refused_does_not_stop_the_others(fresh_dsn, connect, sqlstate):
    conn = connect(dsn=fresh_dsn)
    make_kind(conn, KIND)
    refused_id = enqueue(conn, KIND)
    conn.execute(
        f"""create sequence refusals;
            create function refuse() returns trigger language plpgsql security definer
            as $$ begin perform nextval('public.refusals'); raise 'no' using errcode = '{sqlstate}'; end $$;
            create trigger refuse before update on mdm.aa_job
            for each row when (new.id = {refused_id} and new.status = 'done') execute function refuse()"""
    )
    with serving(fresh_dsn, {KIND: noop}):
        eventually(lambda: value(conn, "select last_value from refusals") >= 2)
        enqueue_many(conn, KIND, 5)
        eventually(lambda: statuses(conn) == {"running": 1, "done": 5})
        conn.execute("drop trigger refuse on mdm.aa_job")
        eventually(lambda: statuses(conn) == {"done": 6})
