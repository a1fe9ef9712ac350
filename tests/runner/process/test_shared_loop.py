"""The synchronous test helpers give all async jobs one event loop, as a runner does."""

import asyncio
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

from jobrunner import Jobs
from jobrunner.deploy.registration import register
from jobrunner.process.shared_loop import run_shared, shared_loop
from jobrunner.testing import call, eager, run_due
from orms import django_connection, url_of


@pytest.fixture
def engine(dsn):
    """An engine with one connection, which belongs to the first loop that uses it."""
    engine = create_async_engine(url_of(dsn, "asyncpg"), pool_size=1, max_overflow=0)
    yield engine
    run_shared(engine.dispose(), in_this_thread=False)


def test_jobs_share_an_engine_however_they_are_run(conn, dsn, engine):
    backends = []

    async def query():
        async with engine.connect() as connection:
            backends.append(await connection.scalar(text("select pg_backend_pid()")))

    jobs, with_hook = Jobs(), Jobs()
    ask, ask_with_hook = jobs.handler("ask")(query), with_hook.handler("ask_with_hook")(query)

    @with_hook.lifespan
    async def warm_up():
        await query()
        yield

    @jobs.handler
    def workflow(ctx):
        ctx.wait("both", [ask.new(), ask.new()])

    async def from_another_loop():
        ask.enqueue(conn)

    register(dsn, {**jobs, **with_hook})
    jobs.enqueue_many(conn, [ask.new(), ask.new()])
    run_due(conn, jobs)
    call(workflow, {})
    with eager(), ThreadPoolExecutor(1) as thread:
        ask_with_hook.enqueue(conn)
        ask.enqueue(conn)
        thread.submit(ask.enqueue, conn).result()
        asyncio.run(from_another_loop())
        with django_connection(dsn) as (connection, _):
            jobs.enqueue_many(connection, [ask.new(), ask.new()])
    assert len(backends) == 15  # ten jobs, and five times the hook
    assert len(set(backends)) == 1


@pytest.mark.parametrize("has_hook", [False, True])
def test_job_runs_in_the_thread_of_its_hook_or_else_of_its_test(conn, dsn, has_hook):
    jobs = Jobs()
    expected, found = [threading.get_ident()], []

    async def hook():
        expected.append(threading.get_ident())
        yield

    @jobs.handler
    async def note():
        await asyncio.sleep(0)
        found.append(threading.get_ident())

    if has_hook:
        jobs.lifespan(hook)
    register(dsn, jobs)
    jobs.enqueue_many(conn, [note.new() for _ in range(10)])
    run_due(conn, jobs)
    assert found == 10 * expected[-1:]


def test_eager_jobs_of_overlapping_requests_stay_in_their_threads_and_do_not_block_each_other(dsn, connect):
    jobs, both, stayed = Jobs(), threading.Barrier(2, timeout=60), []

    @jobs.handler
    async def meet(thread: int):
        both.wait()  # blocks its loop, as a query on the request's connection would
        await asyncio.sleep(0)
        stayed.append(threading.get_ident() == thread)

    register(dsn, jobs)
    with eager(), ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda request: meet.enqueue(request, threading.get_ident()), [connect(), connect()]))
    assert stayed == [True, True]


def test_job_may_block_on_another_async_job():
    async def outer():
        return run_shared(asyncio.sleep(0, "inner"), in_this_thread=True)

    assert run_shared(outer(), in_this_thread=True) == "inner"


@pytest.mark.parametrize("in_this_thread", [False, True])
def test_interrupt_cancels_the_job_and_leaves_the_loop_usable(in_this_thread):
    ended = []

    async def hang():
        threading.Timer(0.05, os.kill, (os.getpid(), signal.SIGUSR1)).start()
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(True)

    before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            run_shared(hang(), in_this_thread=in_this_thread)
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert ended
    assert run_shared(asyncio.sleep(0, "again"), in_this_thread=False) == "again"


@pytest.mark.parametrize("has_hook", [False, True])
def test_django_runs_its_queries_in_the_tests_thread_and_its_async_tests_keep_their_loop(dsn, has_hook):
    jobs = Jobs()
    loops, threads = [], []

    @jobs.handler
    async def note():
        loops.append(asyncio.get_running_loop())
        threads.append(await sync_to_async(threading.get_ident)())

    def enqueue_and_run():
        note.enqueue(connection)
        run_due(connection, jobs)

    async def async_test():
        await sync_to_async(enqueue_and_run)()
        return asyncio.get_running_loop()

    async def hook():
        yield

    if has_hook:
        jobs.lifespan(hook)
    register(dsn, jobs)
    with django_connection(dsn) as (connection, _):
        enqueue_and_run()
        own_loop = async_to_sync(async_test)()
        enqueue_and_run()
    assert own_loop is not shared_loop().loop
    assert loops == [shared_loop().loop, shared_loop().loop if has_hook else own_loop, shared_loop().loop]
    assert threads == 3 * [threading.get_ident()]
