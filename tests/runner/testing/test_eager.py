"""Eager mode, delayed jobs in run_due, and inline calls."""

import asyncio
import os
import subprocess
import sys
from collections import namedtuple
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar

import psycopg
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from factories.jobs import make_kind, rows, value, violations
from jobrunner import Jobs, PermanentError, RetryLater, Snooze
from jobrunner.client.default import awaited
from jobrunner.deploy.registration import register
from jobrunner.testing import delays, eager, eager_mode, enqueued, run_due
from orms import ORMS, django_connection, url_of

jobs = Jobs(max_attempts=3, retry_on=())
seen = []


@jobs.handler
def note(text: str):
    seen.append(text)


@jobs.handler
async def note_async(text: str):
    seen.append(text)


@jobs.handler
def start(ctx):
    note.options(at="1h", lock_key="one").enqueue(ctx.connection(), "child")
    seen.append("parent")


@jobs.handler
def busy(job, until: int):
    seen.append(job.attempts)
    if job.attempts < until:
        raise RetryLater(3600, "busy")


@jobs.handler
def broken():
    seen.append("broken")
    raise KeyError("colour")


@pytest.fixture(autouse=True)
def registered(dsn):
    seen.clear()
    register(dsn, jobs)


@pytest.mark.parametrize("opened", ORMS)
def test_job_runs_in_the_transaction_that_enqueues_it(opened, dsn, conn):
    with opened(dsn) as (session, _):
        with eager():
            job_id = note.enqueue(session, "plain")
            note_async.options(at=600).enqueue(session, "async and delayed")
        assert seen == ["plain", "async and delayed"]
        assert jobs.status(session, job_id).status == "done"
        assert rows(conn, "select from mdm.aa_job") == []
        note.enqueue(session, "after the block")
        assert len(seen) == 2


def test_keys_batches_and_nested_jobs_follow_the_real_rules(conn):
    with eager():
        start.options(lock_key="one").enqueue(conn)
        for text in ("first", "duplicate"):
            note.options(key="k").enqueue(conn, text)
        members = [note.options(at="2h").new("later"), note.options(at="1h").new("sooner")]
        Jobs().enqueue_batch(conn, members, then=note.new("callback"))
        jobs.enqueue_many(conn, [note.new("many")])
    assert seen == ["parent", "child", "first", "sooner", "later", "callback", "many"]
    assert violations(conn) == {}


def test_retries_run_at_once_and_only_the_final_error_is_raised(conn):
    with eager():
        busy.enqueue(conn, until=3)
        assert seen == [1, 2, 3]
        with pytest.raises(RetryLater):
            busy.enqueue(conn, until=4)
        with pytest.raises(KeyError, match="colour"):
            broken.enqueue(conn)
    assert rows(conn, "select last_error from mdm.aa_job where status = 'dlq' order by id") == [
        {"last_error": "RetryLater: busy; no attempts left (max_attempts=3)"},
        {"last_error": "PermanentError: KeyError: 'colour'"},
    ]


def test_options_keep_errors_and_delays_and_replace_handlers(conn):
    with eager({"note": lambda job, ctx: seen.append("replaced")}, raise_errors=False, delayed=False):
        broken.enqueue(conn)
        note.enqueue(conn, "now")
        note.options(at="1h").enqueue(conn, "later")
    assert seen == ["broken", "replaced"]
    assert enqueued(conn, note) == [{"text": "later"}]


def test_eager_mode_reaches_other_threads_and_coroutines(conn, dsn):
    async def view():
        note_async.enqueue(conn, "synchronous connection")
        async with AsyncSession(
            create_async_engine(url_of(dsn, "asyncpg"), poolclass=sqlalchemy.pool.NullPool)
        ) as session:
            await note_async.options(at="1h").enqueue(session, "asynchronous session")
            await session.commit()

    with eager(), ThreadPoolExecutor(1) as server:
        server.submit(asyncio.run, view()).result()
    assert seen == ["synchronous connection", "asynchronous session"]


@pytest.mark.parametrize("driver", ["sync", "async"])
@pytest.mark.parametrize("is_async", [False, True])
def test_job_has_its_own_context_variables(conn, dsn, driver, is_async):
    customer = ContextVar("customer", default="nobody")

    def plain(job, ctx):
        seen.append(customer.get())
        customer.set("job")

    async def awaiting(job, ctx):
        plain(job, ctx)

    async def view():
        customer.set("caller")
        async with await psycopg.AsyncConnection.connect(dsn) as connection:
            for _ in range(2):
                await awaited(note.enqueue(conn if driver == "sync" else connection, ""))
        return customer.get()

    with eager({"note": awaiting if is_async else plain}):
        assert asyncio.run(view()) == "caller"
    assert seen == ["nobody", "nobody"]


def test_each_thread_gets_the_end_of_its_own_job(dsn):
    def handler(job, ctx):
        if job.payload["text"].endswith("7"):
            raise PermanentError(job.payload["text"])

    def client(name):
        ends = []
        with psycopg.connect(dsn, autocommit=True) as connection:
            for number in range(10):
                try:
                    ends.append(jobs.status(connection, note.enqueue(connection, f"{name}{number}")).status)
                except PermanentError as error:
                    ends.append(str(error))
        return ends

    with eager({"note": handler}), ThreadPoolExecutor(5) as threads:
        found = list(threads.map(client, "abcde"))
    assert found == [["done"] * 7 + [f"{name}7"] + ["done"] * 2 for name in "abcde"]


@pytest.mark.parametrize("driver", ["sync", "async"])
def test_job_runs_when_another_transaction_frees_its_lock_key(conn, connect, dsn, driver, monkeypatch):
    monkeypatch.setattr(eager_mode, "HOLDER_SECONDS", 90)
    holder = connect(autocommit=False)
    locked = note.options(lock_key="one")
    is_due = eager_mode._Retries.is_due

    def commit_after_two_drains(retries, *arguments):
        seen.append("drained")
        if seen.count("drained") == 3:
            holder.commit()
        return is_due(retries, *arguments)

    async def view():
        async with await psycopg.AsyncConnection.connect(dsn) as connection:
            await locked.enqueue(connection, "second")

    with eager():
        locked.enqueue(holder, "first")
        monkeypatch.setattr(eager_mode._Retries, "is_due", commit_after_two_drains)
        asyncio.run(view()) if driver == "async" else locked.enqueue(conn, "second")
    assert seen == ["first", "drained", "drained", "drained", "second", "drained"]


def test_job_that_another_transaction_keeps_pending_gets_a_warning(conn, connect, monkeypatch):
    monkeypatch.setattr(eager_mode, "HOLDER_SECONDS", 0.01)
    make_kind(conn, "note", max_running=1)
    holder = connect(autocommit=False)
    with eager():
        note.enqueue(holder, "first")
        with pytest.warns(RuntimeWarning, match=rf"\(note\) pending.* backend {holder.info.backend_pid} ") as warned:
            job_id = note.enqueue(conn, "second")
    assert (warned[0].filename, jobs.status(conn, job_id).status) == (__file__, "pending")


def test_delays_of_different_jobs_do_not_add_up(conn, monkeypatch):
    monkeypatch.setattr(delays, "MAX_SKIPPED_DELAYS", 5)
    make_kind(conn, "busy", strict_order=True)
    with eager():
        ids = jobs.enqueue_many(conn, [busy.options(lock_key="one").new(until=3) for _ in range(6)])
    assert [jobs.status(conn, job_id).status for job_id in ids] == ["done"] * 6


def test_bulk_handler_that_always_fails_shows_its_own_error(conn, monkeypatch):
    monkeypatch.setattr(delays, "MAX_SKIPPED_DELAYS", 5)
    make_kind(conn, "typo", max_attempts=3)
    typo = Jobs().bulk(namedtuple("Row", "n"), name="typo")(lambda rows: {}["colour"])
    with eager(), pytest.raises(KeyError, match="colour"):
        jobs.enqueue_many(conn, [typo.new(n) for n in range(12)])


def test_job_that_always_enqueues_its_successor_does_not_hang_the_test(conn, monkeypatch):
    monkeypatch.setattr(delays, "MAX_SKIPPED_DELAYS", 5)
    again = {"note": lambda job, ctx: note.options(at="1h").enqueue(conn, "")}
    with eager(again), pytest.raises(RuntimeError, match="note is still postponing itself"):
        note.enqueue(conn, "")


def test_handler_that_aborts_the_shared_transaction_shows_its_own_error(connect):
    connection = connect(autocommit=False)
    with (
        eager({"note": lambda job, ctx: connection.execute("select 1 / 0")}),
        pytest.raises(Exception, match=r"(?s)division by zero.*use a savepoint"),
    ):
        note.enqueue(connection, "")


def test_retry_on_does_not_hide_the_error_that_aborted_the_shared_transaction(connect):
    connection = connect(autocommit=False)
    divide = Jobs(retry_on=()).handler("note")(lambda: connection.execute("select 1 / 0"))
    with eager(), pytest.raises(psycopg.errors.DivisionByZero):
        divide.enqueue(connection)


def test_run_due_skips_delays_only_on_request(conn):
    busy.options(at="1h").enqueue(conn, until=2)
    assert run_due(conn, jobs) == []
    assert [job.attempts for job in run_due(conn, jobs, delayed=True, raise_errors=False)] == [1, 2]


def test_run_due_does_not_wait_for_rates(conn):
    make_kind(conn, "note", max_rate="1/h", max_rate_per_tenant="1/h")
    for _ in range(3):
        note.enqueue(conn, "")
    assert len(run_due(conn, jobs)) == 3


def test_job_that_always_postpones_itself_does_not_hang_the_test(conn, monkeypatch):
    def snooze(job, ctx):
        raise Snooze(60, "not yet")

    monkeypatch.setattr(delays, "MAX_SKIPPED_DELAYS", 5)
    with eager({"note": snooze}), pytest.raises(RuntimeError, match="note is still postponing itself"):
        note.enqueue(conn, "")


@pytest.mark.slow
def test_fixture_switches_eager_mode_on(dsn, tmp_path):
    test = tmp_path / "test_note.py"
    test.write_text(
        "from jobrunner import Jobs\n"
        "def test_it(eager_jobs, job_connection):\n"
        "    seen = []\n"
        "    Jobs().handler('note')(lambda: seen.append(1)).enqueue(job_connection)\n"
        "    assert seen == [1]\n"
    )
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--rootdir", tmp_path, test]
    done = subprocess.run(command, env={**os.environ, "JOBRUNNER_DSN": dsn}, capture_output=True, text=True)
    assert "1 passed" in done.stdout, done.stdout


def test_run_supplies_job_and_ctx_without_a_database():
    @Jobs().handler
    def send(job, ctx, to: str, copies: int = 1):
        ctx.progress(1, 2)
        return ctx.step("send", lambda: [to, copies, job.job_kind, job.attempts, job.max_attempts])

    assert send.run("a") == send.run(to="a") == ["a", 1, "send", 1, 1]
    assert asyncio.run(note_async.run("async")) is None
    assert Jobs().handler("raw")(lambda job: job.payload).run(number=7) == {"number": 7}
    with pytest.raises(TypeError, match="to is missing"):
        send.run()
    with pytest.raises(KeyError):
        broken.run()
    with pytest.raises(TypeError, match="holds no transaction"):
        start.run()


def test_run_leaves_settings_deferred_checks_and_the_result_to_its_caller(conn):
    error = OSError("not sent")

    @Jobs().handler
    def add_child(ctx):
        assert ctx.connection() is conn
        ctx.write("insert into node select 1, 2 from set_config('work_mem', '2MB', true)")
        return [error]

    with conn.transaction(force_rollback=True):
        conn.execute("create temp table node (id int primary key, parent int references node initially deferred)")
        assert add_child.run(conn) == [error]
        assert value(conn, "select current_setting('work_mem') from node") == "2MB"


def test_run_lends_the_given_or_the_default_connection(conn, dsn):
    def backend(ctx):
        return ctx.connection().info.backend_pid

    assert Jobs().handler(backend).run(conn) == value(conn, "select pg_backend_pid()")
    with django_connection(dsn) as (connection, _):
        assert Jobs(connection=lambda: connection).handler(backend).run() == connection.connection.info.backend_pid
