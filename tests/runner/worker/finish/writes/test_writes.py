"""`ctx.write` in a runner: many jobs share a commit, and each job's writes are stored once or not at all."""

import asyncio
import re
import sys
import threading
from collections import Counter
from contextlib import closing, suppress

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from chaos.proxy import Gate, Proxy
from factories.jobs import actions, call, enqueue, enqueue_many, job, make_kind, statuses, value, violations
from jobrunner import Jobs, Snooze
from jobrunner.worker.finish.writes import committer, lone_commits, switch_interval
from runnerkit import Mode, drain, eventually, said, serving
from sessions import background

KIND = "writes"
INSERT = "insert into public.written (job_id) values (%s)"
SEEN = "insert into public.written (job_id, note) select %s, {}"


@pytest.fixture(autouse=True)
def table(conn):
    make_kind(conn, KIND, base_delay="1 hour", max_delay="6 hours", max_attempts=3)
    conn.execute("create table public.written (job_id bigint, note text, xid xid8 default pg_current_xact_id())")
    conn.execute("grant all on public.written to public")
    yield
    conn.execute("drop table public.written cascade")


@pytest.fixture
def one_group(monkeypatch):
    """Put the first `count` jobs into one transaction, in the order of their IDs, however slow the machine is."""

    def gather(count, *, long_timeout=True):
        submit = committer.Committer.submit
        held = []
        lock = threading.Lock()
        complete = threading.Event()

        def submit_together(self, uncommitted):
            with lock:
                held.append(uncommitted)
                if len(held) == count:
                    for each in sorted(held, key=lambda each: each.lease.row.id):
                        submit(self, each)
                    complete.set()
                elif len(held) > count:
                    submit(self, uncommitted)

        monkeypatch.setattr(committer.Committer, "submit", submit_together)
        monkeypatch.setattr(committer, "sleep", lambda seconds: complete.wait())
        if long_timeout:
            monkeypatch.setattr(committer, "QUICK_TIMEOUT_SECONDS", 600)
            monkeypatch.setattr(committer, "SLOW_SECONDS", 600)

    return gather


def jobs_of(conn, count):
    return [enqueue(conn, KIND) for _ in range(count)]


def written(conn):
    return [job_id for (job_id,) in conn.execute("select job_id from public.written order by job_id")]


def insert(job, ctx):
    ctx.write(INSERT, [job.id])


async def insert_async(job, ctx):
    await asyncio.sleep(0)
    ctx.write(INSERT, [job.id])


def counting(runs, handler):
    def run(job, ctx):
        runs[job.id] += 1
        return handler(job, ctx)

    return run


def waits_for_lock(conn):
    return value(conn, "select count(*) from pg_locks where not granted")


@pytest.mark.parametrize("handler", [insert, insert_async])
def test_jobs_share_one_commit_with_their_completions(conn, dsn, one_group, handler):
    ids = jobs_of(conn, 20)
    one_group(20)
    assert drain(dsn, {KIND: handler}, concurrency=20).done == 20
    assert written(conn) == ids
    transactions = "select xid::xid::text from public.written union select xmin::text from mdm.aa_job"
    assert len(conn.execute(transactions).fetchall()) == 1
    assert {actions(conn, job_id).count("job_done") for job_id in ids} == {1}
    assert violations(conn) == {}


@pytest.mark.parametrize(
    ("count", "seconds", "has_long_job", "embedded", "is_short"),
    [
        (8, 0, True, False, True),
        (7, 0, True, False, False),
        (8, 0.001, True, False, False),
        (8, 0, False, False, False),
        (8, 0, True, True, False),
    ],
)
def test_switch_interval_is_short_only_while_the_command_commits_quick_jobs_beside_a_long_one(
    conn, dsn, one_group, monkeypatch, count, seconds, has_long_job, embedded, is_short
):
    make_kind(conn, "long")
    one_group(count)
    usual = sys.getswitchinterval()
    intervals = []
    committed = threading.Event()
    submit, commit, gather = committer.Committer.submit, committer.commit, committer.sleep

    def submit_after_seconds(self, uncommitted):
        assert 0 < uncommitted.returned_at - uncommitted.lease.started_at < 60
        uncommitted.returned_at = uncommitted.lease.started_at + seconds  # however slow the machine is
        submit(self, uncommitted)

    def note_interval(*arguments, **options):
        intervals.append(sys.getswitchinterval())
        committed.set()
        return commit(*arguments, **options)

    monkeypatch.setattr(committer.Committer, "submit", submit_after_seconds)
    monkeypatch.setattr(committer, "commit", note_interval)
    handlers = {KIND: insert, "long": lambda job, ctx: committed.wait(30) and None}
    with serving(dsn, handlers, concurrency=count + 1, embedded=embedded) as served:
        workers = served.pool._workers

        def wait_for_quick_jobs(_):
            gather(0)
            eventually(lambda: len(workers.busy) == has_long_job)

        monkeypatch.setattr(committer, "sleep", wait_for_quick_jobs)
        if has_long_job:
            enqueue(conn, "long")
            eventually(lambda: workers.longest_run_seconds > switch_interval.LONG_SECONDS)
        jobs_of(conn, count)
        eventually(lambda: statuses(conn) == {"done": count + has_long_job})
    assert intervals == [pytest.approx(0.0005 if is_short else usual)]
    assert sys.getswitchinterval() == usual


def test_switch_interval_of_the_application_is_kept():
    usual = sys.getswitchinterval()
    try:
        for microseconds in range(400, 1100):  # some of them do not survive Python's rounding
            sys.setswitchinterval((microseconds + 0.5) / 1e6)
            own = sys.getswitchinterval()
            with suppress(psycopg.Error), switch_interval.short_interval():
                assert sys.getswitchinterval() == pytest.approx(min(own, 0.0005))
                raise psycopg.OperationalError
            assert sys.getswitchinterval() == own
        with switch_interval.short_interval():
            sys.setswitchinterval(0.25)
        assert sys.getswitchinterval() == pytest.approx(0.25)
    finally:
        sys.setswitchinterval(usual)


def test_result_and_progress_are_stored_with_the_writes(conn, dsn):
    def handler(job, ctx):
        insert(job, ctx)
        ctx.progress(1, 1)
        return {"id": job.id}

    ids = jobs_of(conn, 3)
    drain(dsn, {KIND: handler}, concurrency=3)
    found = [Jobs().status(conn, job_id) for job_id in ids]
    assert [(each.result, each.progress["done"]) for each in found] == [({"id": job_id}, 1) for job_id in ids]


@pytest.mark.parametrize(
    ("sql", "error"),
    [
        ("select 1 / 0", "DivisionByZero in write(): division by zero"),
        ("insert into nowhere values (1)", 'UndefinedTable in write(): relation "nowhere" does not exist'),
        ("insert into public.written (note) values ('twice'), ('twice')", "UniqueViolation in write()"),  # deferred
        ("select set_config('transaction_read_only', 'on', true), nextval('counter')", "ReadOnlySqlTransaction"),
        ("select pg_terminate_backend(pg_backend_pid()), pg_sleep(60)", "AdminShutdown in write()"),
    ],
)
def test_failing_statement_costs_only_its_own_job_an_attempt(conn, dsn, one_group, monkeypatch, sql, error):
    monkeypatch.setattr(lone_commits, "PAUSE_SECONDS", 0)
    conn.execute("alter table public.written add unique (note) deferrable initially deferred")
    conn.execute("create sequence public.counter owned by public.written.job_id")
    ids = jobs_of(conn, 9)
    bad = ids[2], ids[6]
    runs = Counter()

    def handler(job, ctx):
        insert(job, ctx)
        if job.id in bad:
            ctx.write(sql)

    one_group(9)
    totals = drain(dsn, {KIND: counting(runs, handler)}, concurrency=9)
    assert (totals.done, totals.failed) == (7, 2)
    assert runs == Counter(ids)
    assert written(conn) == [job_id for job_id in ids if job_id not in bad]
    assert {job(conn, job_id)["attempts"] for job_id in ids} == {1}
    assert all(error in job(conn, job_id)["last_error"] for job_id in bad)


@pytest.mark.parametrize("error", [ValueError("no"), Snooze(3600, "later")])
def test_handler_that_raises_writes_nothing(conn, dsn, error):
    def handler(job, ctx):
        insert(job, ctx)
        raise error

    jobs_of(conn, 1)
    drain(dsn, {KIND: handler})
    assert (written(conn), statuses(conn)) == ([], {"pending": 1})


def test_writes_outlive_a_transaction_that_the_handler_ended_in_sql(conn, dsn):
    def handler(job, ctx):
        insert(job, ctx)
        ctx.connection().execute("commit")

    ids = jobs_of(conn, 1)
    drain(dsn, {KIND: handler})
    assert (written(conn), statuses(conn)) == (ids, {"done": 1})


def test_lost_lease_discards_only_that_jobs_writes(conn, dsn, one_group):
    """The first job's row conflicts with the last job's, but is never committed."""
    conn.execute("create unique index on public.written (note)")
    ids = jobs_of(conn, 5)

    def handler(job, ctx):
        if job.id == ids[0]:  # no notification tells the runner
            with psycopg.connect(dsn, autocommit=True) as other:
                call(other, "release_job", job_id=job.id, lease_no=job.lease_no, retry_after="1 hour")
        ctx.write(SEEN.format("%s"), [job.id, "same" if job.id in (ids[0], ids[1]) else None])

    one_group(5)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("jobrunner.worker.background.heartbeat.Heartbeat._extend", lambda self, every: None)
        drain(dsn, {KIND: handler}, concurrency=5)
    assert written(conn) == ids[1:]
    assert statuses(conn) == {"pending": 1, "done": 4}


def test_timeout_discards_the_writes(conn, dsn):
    make_kind(conn, KIND, handler_timeout="1 second")

    def handler(job, ctx):
        insert(job, ctx)
        eventually(lambda: ctx.cancelled)

    [job_id] = jobs_of(conn, 1)
    drain(dsn, {KIND: handler})
    assert (written(conn), job(conn, job_id)["last_error"][:14]) == ([], "HandlerTimeout")


@pytest.mark.parametrize(
    ("setting", "values", "expression", "expected"),
    [
        ("TimeZone", ["UTC", "Asia/Tokyo"], "date_part('epoch', timestamptz '1970-01-01')", ["0", "-32400"]),
        ("search_path", ["public", "mdm"], "coalesce(%(text)s, (select n from typed))", ["7", "007"]),
    ],
)
def test_statement_is_parsed_with_its_own_jobs_settings(conn, dsn, one_group, setting, values, expression, expected):
    ids = jobs_of(conn, 6)

    def handler(job, ctx):
        ctx.write("select set_config(%s, %s, true)", [setting, values[ids.index(job.id) // 3]])
        ctx.write(f"insert into public.written select %(id)s, {expression}", {"id": job.id, "text": "007"})

    conn.execute("create table public.typed (n int); create table mdm.typed (n text)")
    one_group(6)
    drain(dsn, {KIND: handler}, concurrency=6)
    conn.execute("drop table public.typed, mdm.typed")
    found = conn.execute("select array_agg(note order by job_id), count(distinct xid) from public.written").fetchone()
    assert found == ([expected[0]] * 3 + [expected[1]] * 3, 1)


def test_statement_leaves_no_state_for_the_next_job(conn, dsn, one_group):
    state = "concat_ws(',', current_user, session_user, nullif(current_setting('app.tenant', true), ''), {})"
    state = state.format("current_setting('search_path'), to_regclass('scratch')")

    def handler(job, ctx):
        ctx.write(SEEN.format(state), [job.id])
        ctx.write("select 1 into temporary scratch")
        ctx.write("select set_config('app.tenant', 'acme', %s), pg_advisory_lock(7)", [job.id % 2 == 0])
        ctx.write("select set_config('search_path', 'elsewhere', false)")
        ctx.write("select set_config(%s, 'pg_monitor', false)", ["role" if job.id % 2 else "session_authorization"])
        ctx.write(SEEN.format("current_setting('app.tenant')"), [-job.id])

    jobs_of(conn, 4)
    one_group(4)
    with serving(dsn, {KIND: handler}, concurrency=4):
        eventually(lambda: statuses(conn) == {"done": 4})
        assert value(conn, "select pg_try_advisory_xact_lock(7)")
    notes = conn.execute("select distinct job_id > 0, note from public.written order by 1").fetchall()
    assert notes == [(False, "acme"), (True, value(conn, f"select {state}"))]
    assert value(conn, "select count(distinct xid) from public.written") == 1


@pytest.mark.parametrize("blocked", [1, 12], ids=["one", "more than there are threads"])
def test_blocked_statements_hold_up_no_other_job(conn, dsn, one_group, blocked):
    ids = jobs_of(conn, 40)
    runs = Counter()

    def handler(job, ctx):
        insert(job, ctx)
        if job.id in ids[3 : 3 + blocked]:
            ctx.write("select pg_advisory_xact_lock_shared(7)")

    one_group(16, long_timeout=False)
    conn.execute("select pg_advisory_lock(7)")
    with serving(dsn, {KIND: counting(runs, handler)}, concurrency=16):
        try:
            eventually(lambda: statuses(conn) == {"done": 40 - blocked, "running": blocked})
        finally:
            conn.execute("select pg_advisory_unlock(7)")
        eventually(lambda: statuses(conn) == {"done": 40})
    assert (written(conn), runs) == (ids, Counter(ids))


def test_slow_statements_leave_a_thread_for_quick_ones(conn, dsn, monkeypatch):
    monkeypatch.setattr(committer.Committer, "_commit", committer.Committer._separate)  # as after slow transactions
    conn.execute(  # its parameter makes it disappear with the table
        """create function public.wait(public.written) returns void language plpgsql as $$
        begin while not pg_try_advisory_xact_lock_shared(7) loop perform pg_sleep(0.05); end loop; end $$"""
    )
    sleeping = "select count(*) from pg_stat_activity where wait_event = 'PgSleep' and datname = current_database()"
    slow = jobs_of(conn, lone_commits.THREADS + 2)
    runs = Counter()

    def handler(job, ctx):
        insert(job, ctx)
        if job.id in slow:
            ctx.write("select public.wait(null)")

    conn.execute("select pg_advisory_lock(7)")
    with serving(dsn, {KIND: counting(runs, handler)}, concurrency=20):
        try:
            eventually(lambda: value(conn, sleeping) >= lone_commits.THREADS - 1)
            quick = jobs_of(conn, 10)
            eventually(lambda: len(written(conn)) >= 3)  # on a busy machine, some of them count as slow
        finally:
            conn.execute("select pg_advisory_unlock(7)")
        eventually(lambda: statuses(conn) == {"done": len(slow + quick)})
    assert (written(conn), runs) == (slow + quick, Counter(slow + quick))


@pytest.mark.parametrize("alone", [False, True])
def test_read_only_server_costs_no_attempt(conn, dsn, lines, monkeypatch, alone):
    """As during a failover, new connections cannot write, and will never be able to."""
    if alone:
        monkeypatch.setattr(committer.Committer, "_commit", committer.Committer._separate)
    monkeypatch.setattr(lone_commits, "PAUSE_SECONDS", 0)
    alter = f"alter database {conn.info.dbname} "

    def handler(job, ctx):
        conn.execute(alter + "set default_transaction_read_only = on")
        insert(job, ctx)

    ids = jobs_of(conn, 1)
    with serving(dsn, {KIND: handler}) as runner:
        try:
            eventually(lambda: said(lines, "database_lost") or runner.tally.ran)
        finally:
            conn.execute(alter + "reset default_transaction_read_only")
        eventually(lambda: runner.tally.ran)
    assert (written(conn), statuses(conn)) == (ids, {"done": 1})


def test_statement_keeps_its_place_in_the_queue_of_a_lock(conn, dsn, connect, monkeypatch):
    """Its wait outlasts several of the turns that it would get on a thread with a lock timeout."""
    monkeypatch.setattr(committer.Committer, "_commit", committer.Committer._separate)
    monkeypatch.setattr(lone_commits, "FIRST_LOCK_SECONDS", 0.01)
    waited = "select count(*) from pg_locks where not granted and waitstart < now() - interval '0.3 s'"
    later = connect()

    def handler(job, ctx):
        ctx.write("select pg_advisory_xact_lock(7)")
        insert(job, ctx)

    ids = jobs_of(conn, 1)
    conn.execute("select pg_advisory_lock(7)")
    with serving(dsn, {KIND: handler}):
        eventually(lambda: waits_for_lock(conn))
        behind = background(later.execute, "select pg_advisory_lock(7)")
        eventually(lambda: value(conn, waited) == 2)
        conn.execute("select pg_advisory_unlock(7)")
        behind.result(30)
        assert written(conn) == ids


@pytest.mark.parametrize("way", ["connection", "last chunk"])
def test_deadlock_beside_the_jobs_own_transaction_costs_no_attempt(conn, dsn, connect, way):
    other = connect(autocommit=False, options="-c deadlock_timeout=1h")
    other.execute("select pg_advisory_xact_lock(2)")
    locking = []

    def lock_first(connection):
        connection.execute("set local deadlock_timeout = '10ms'; select pg_advisory_xact_lock(1)")
        locking.append(background(other.execute, "select pg_advisory_xact_lock(1)"))
        eventually(lambda: waits_for_lock(conn))

    def handler(job, ctx):
        ctx.write("select pg_advisory_xact_lock(2)")
        if way == "connection":
            return lock_first(ctx.connection())
        with ctx.chunk() as chunk:
            lock_first(chunk.connection)
            return chunk.finish()

    [job_id] = jobs_of(conn, 1)
    drain(dsn, {KIND: handler}, mode=Mode.ONCE)
    locking[0].result(30)
    found = job(conn, job_id)
    assert (found["status"], found["attempts"]) == ("pending", 0)
    assert "DeadlockDetected in write()" in found["last_error"]


def test_equal_notifications_of_different_jobs_all_arrive(conn, dsn, connect, one_group):
    listener = connect()
    listener.execute("listen changed")
    jobs_of(conn, 5)
    one_group(5)
    drain(dsn, {KIND: lambda job, ctx: ctx.write("select pg_notify('changed', %s)", ["prices"])}, concurrency=5)
    assert [each.payload for each in listener.notifies(timeout=30, stop_after=5)] == ["prices"] * 5


@pytest.mark.slow
def test_slow_commit_is_no_reason_to_stop_sharing(fresh_dsn, connect):
    """Each completion takes longer than statements may, as with a distant server or standby."""
    db = connect(dsn=fresh_dsn)
    make_kind(db, KIND)
    enqueue_many(db, KIND, 300)
    db.execute(
        """create table public.written (job_id bigint, xid xid8 default pg_current_xact_id());
        create function public.lag() returns trigger language plpgsql
          as 'begin perform pg_sleep(0.25); return null; end';
        create trigger lag after update on mdm.aa_job for each statement
          when (current_setting('application_name') like '%committer%') execute function public.lag()"""
    )
    assert drain(fresh_dsn, {KIND: insert}, concurrency=4).done == 300
    assert value(db, "select count(distinct xid) from public.written") < 60


@pytest.mark.slow
def test_server_log_has_each_statement_and_no_value_that_psycopg_would_hide(migrated_server, one_group):
    with psycopg.connect(migrated_server.dsn(), autocommit=True) as db:
        make_kind(db, KIND)
        enqueue_many(db, KIND, 3)
        db.execute(
            """create table public.secrets (token text);
            create function public.warn() returns trigger language plpgsql
              as 'begin raise warning ''hm''; return new; end';
            create trigger warn before insert on public.secrets for each row execute function public.warn()"""
        )
    one_group(3)
    logged = make_conninfo(migrated_server.dsn(), options="-c log_statement=mod -c log_parameter_max_length=0")
    drain(
        logged, {KIND: lambda job, ctx: ctx.write("insert into public.secrets values (%s)", ["tok-B"])}, concurrency=3
    )
    log = (migrated_server.base / "log").read_text()
    assert (log.count("WARNING:  hm"), len(re.findall("LOG:  execute .*: insert into public.secrets", log))) == (3, 3)
    assert "tok-B" not in log


def test_locked_job_row_holds_up_no_other_job(conn, dsn, one_group):
    ids = jobs_of(conn, 6)
    with psycopg.connect(dsn) as other:

        def handler(job, ctx):
            insert(job, ctx)
            if job.id == ids[1]:
                other.execute("select from mdm.aa_job where id = %s for update", [job.id])

        one_group(6, long_timeout=False)
        with serving(dsn, {KIND: handler}, concurrency=6):
            eventually(lambda: statuses(conn) == {"done": 5, "running": 1})
            other.rollback()
            eventually(lambda: statuses(conn) == {"done": 6})
    assert written(conn) == ids


def test_deadlock_repeats_statements_but_no_handler(conn, dsn):
    conn.execute("insert into public.written (job_id) values (-1), (-2)")
    update = "update public.written set note = concat(note, 'x') where job_id = %s"
    runs = Counter()

    def handler(job, ctx):
        ctx.write(update, [-1 - job.id % 2])
        ctx.write("select pg_sleep(0.3)")
        ctx.write(update, [-2 + job.id % 2])

    ids = jobs_of(conn, 2)
    assert drain(dsn, {KIND: counting(runs, handler)}, concurrency=2).done == 2
    assert runs == Counter(ids)
    assert conn.execute("select note from public.written").fetchall() == [("xx",), ("xx",)]


@pytest.mark.parametrize("with_connection", [False, True])
@pytest.mark.parametrize("end", ["timeout", "cancellation", "shutdown"])
def test_endless_statement_is_stopped(conn, dsn, long_shutdown_timeouts, end, with_connection):
    def handler(job, ctx):
        if with_connection:
            ctx.connection()
        insert(job, ctx)
        ctx.write("select pg_sleep(600)")

    sleeping = "select count(*) from pg_stat_activity where wait_event = 'PgSleep' and datname = current_database()"
    if end == "timeout":
        make_kind(conn, KIND, handler_timeout="1 second")
    [job_id] = jobs_of(conn, 1)
    with serving(dsn, {KIND: handler}, grace_seconds=0) as runner:
        if end == "timeout":
            eventually(lambda: (job(conn, job_id)["last_error"] or "").startswith("HandlerTimeout"))
        else:
            eventually(lambda: value(conn, sleeping))
        if end == "cancellation":
            call(conn, "stop_job", job_id=job_id, reason="test")
            eventually(lambda: runner.tally.lost and not value(conn, sleeping))
    eventually(lambda: not value(conn, sleeping))
    found = job(conn, job_id)
    expected = {"timeout": ("pending", 1), "cancellation": ("failed", 1), "shutdown": ("pending", 0)}
    assert (written(conn), found["status"], found["attempts"]) == ([], *expected[end])


def test_runner_stops_claiming_while_commits_are_blocked(conn, dsn):
    def handler(job, ctx):
        ctx.write("select pg_advisory_xact_lock_shared(7)")

    jobs_of(conn, 100)
    conn.execute("select pg_advisory_lock(7)")
    with serving(dsn, {KIND: handler}, concurrency=4) as runner:
        try:
            eventually(lambda: statuses(conn)["running"] >= 4 + lone_commits.THREADS)
            eventually(lambda: runner.pool._committer.backlog >= 4 and waits_for_lock(conn))
            assert statuses(conn)["pending"] > 50
        finally:
            conn.execute("select pg_advisory_unlock(7)")
        eventually(lambda: statuses(conn) == {"done": 100})


def test_refused_completion_is_repeated_without_the_handler(conn, dsn, lines):
    conn.execute(
        """create function public.refuse() returns trigger language plpgsql as $$ begin raise 'not now'; end $$;
        create trigger refuse before insert on mdm.aa_audit_log for each row
          when (new.action = 'job_done') execute function public.refuse()"""
    )
    ids = jobs_of(conn, 2)
    runs = Counter()
    with serving(dsn, {KIND: counting(runs, insert)}, concurrency=2):
        try:
            eventually(lambda: len(said(lines, "end_refused")) == 2)
        finally:
            conn.execute("drop function public.refuse() cascade")
        eventually(lambda: statuses(conn) == {"done": 2})
    assert (written(conn), runs) == (ids, Counter(ids))


@pytest.mark.parametrize("committed", [False, True])
@pytest.mark.parametrize("alone", [False, True])
def test_connection_lost_at_the_commit_stores_each_write_once(conn, dsn, one_group, monkeypatch, committed, alone):
    conn.execute("create unique index on public.written (job_id)")
    if alone:
        monkeypatch.setattr(committer.Committer, "_commit", committer.Committer._separate)
    ids = jobs_of(conn, 3)
    runs = Counter()
    gate = Gate("commit", "mdm.finish_job", answer=committed)
    one_group(3)
    with closing(Proxy(f"{conn.info.host}/.s.PGSQL.{conn.info.port}")) as proxy:
        proxy.arm(gate)
        through = make_conninfo(proxy.dsn(), dbname=conn.info.dbname)
        with serving(through, {KIND: counting(runs, insert)}, concurrency=3) as runner:
            eventually(gate.reached.is_set)
            proxy.cut()
            eventually(lambda: runner.tally.ran == 3)
    assert (runner.tally.done, written(conn), runs) == (3, ids, Counter(ids))


@pytest.mark.slow
@pytest.mark.parametrize(("cancels", "pooler", "slow_jobs"), [("close", False, 9), ("ignore", True, 1)])
def test_slow_write_times_out_behind_a_proxy_that_drops_cancel_requests(conn, lines, cancels, pooler, slow_jobs):
    make_kind(conn, KIND, handler_timeout="3 seconds")
    slow = jobs_of(conn, slow_jobs)
    quick = jobs_of(conn, 100)

    def handler(job, ctx):
        insert(job, ctx)
        if job.id in slow:
            ctx.write("select pg_sleep(600)")

    with closing(Proxy(f"{conn.info.host}/.s.PGSQL.{conn.info.port}", cancels=cancels)) as proxy:
        drain(proxy.dsn(dbname=conn.info.dbname), {KIND: handler}, concurrency=4, pooler=pooler)
        sleeping = "select count(*) from pg_stat_activity where wait_event = 'PgSleep' and datname = current_database()"
        eventually(lambda: value(conn, sleeping) == 0)
    assert written(conn) == quick
    assert all(job(conn, each)["last_error"].startswith("HandlerTimeout: its writes took longer") for each in slow)
    assert value(conn, "select max(attempts) from mdm.aa_job") == 1
    assert said(lines, "call_hangs") == []
