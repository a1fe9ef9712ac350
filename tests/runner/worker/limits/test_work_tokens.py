"""`ctx.take_token` and `ctx.local_tokens` in a runner."""

import asyncio
from functools import partial

import pytest

from factories.jobs import KIND, call, enqueue, enqueue_many, job, make_due, make_kind, make_tenant, rows, statuses
from factories.limits import pass_time
from handlers.paying import HANDLERS
from jobrunner.worker.config import Mode
from jobrunner.worker.limits import tokens
from jobrunner.worker.limits.local_rates import Cap
from runnerkit import drain, run


def calling(calls, count, before=lambda: None):
    """Return a handler that makes some calls, each in a step."""

    def make(ctx, number):
        before()
        ctx.take_token()
        calls.append(number)

    def handler(job, ctx):
        for number in range(count):
            ctx.step(f"call {number}", partial(make, ctx, number))

    return {KIND: handler}


@pytest.mark.parametrize("pooler", [False, True])
def test_steps_go_on_at_the_rate_without_using_an_attempt(conn, dsn, pooler):
    job_id = enqueue(conn, make_kind(conn, KIND, max_rate="1/h", burst=3, max_attempts=1))
    calls = []
    for expected in (3, 5):
        drain(dsn, calling(calls, 5), mode=Mode.ONCE, pooler=pooler)
        assert calls == list(range(expected))
        pass_time(conn, 2 * 3600 + 1)
    assert (job(conn, job_id)["status"], job(conn, job_id)["attempts"]) == ("done", 1)


def test_resumed_job_needs_a_token_of_the_cap(conn, dsn):
    job_id = enqueue(conn, make_kind(conn, KIND))
    calls = []
    for expected in (2, 4):  # each runner begins with a full bucket
        drain(dsn, calling(calls, 5), caps={KIND: Cap(0.001, 2)})
        assert calls == list(range(expected))
        make_due(conn, job_id)


def test_running_job_notices_a_new_rate(conn, dsn, monkeypatch):
    monkeypatch.setattr(tokens, "RECHECK_SECONDS", 0)
    enqueue(conn, make_kind(conn, KIND))
    calls = []

    def limit():
        if len(calls) == 2:
            call(conn, "set_job_kind", job_kind=KIND, settings={"max_rate": "1/h"})

    drain(dsn, calling(calls, 9, limit), mode=Mode.ONCE)
    assert calls == [0, 1, 2]


def test_async_handler_takes_tokens_in_a_thread(conn, dsn):
    enqueue(conn, make_kind(conn, KIND, max_rate="1/h", burst=2))
    calls = []

    async def handler(job, ctx):
        async def make(number):
            await asyncio.to_thread(ctx.take_token)
            calls.append(number)

        for number in range(5):
            await ctx.step(f"call {number}", partial(make, number))

    drain(dsn, {KIND: handler}, mode=Mode.ONCE)
    assert calls == [0, 1]
    assert statuses(conn) == {"pending": 1}


async def on_the_loop(job, ctx):
    ctx.take_token()


def after_connection(job, ctx):
    ctx.connection()
    ctx.take_token()


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize(("handler", "remedy"), [(on_the_loop, "write `await"), (after_connection, "use chunk()")])
def test_call_that_is_not_awaited_or_would_hold_up_other_jobs_is_refused(conn, dsn, handler, remedy):
    job_id = enqueue(conn, make_kind(conn, KIND))
    drain(dsn, {KIND: handler})
    assert job(conn, job_id)["status"] == "dlq"
    assert remedy in job(conn, job_id)["last_error"]


@pytest.mark.parametrize("processes", [(), pytest.param(("--processes=1",), marks=pytest.mark.slow)], ids=" ".join)
def test_jobs_that_start_for_free_pay_the_cap_in_batches(conn, dsn, processes):
    enqueue_many(conn, make_kind(conn, "pay"), 5)
    options = ("--kinds=pay", "--cap=pay=0.001/3", "--concurrency=1", "--drain", *processes)
    code, _, log = run(dsn, "--handlers=handlers.paying", *options)
    assert code == 0, log
    results = rows(conn, "select value from mdm.aa_job_step where name = 'result' order by job_id")
    assert [row["value"] for row in results] == [3, 2, 1, 0, 0]


def test_batches_without_a_cap_are_granted_whole(conn, dsn):
    enqueue(conn, make_kind(conn, "pay"))
    drain(dsn, HANDLERS)
    assert rows(conn, "select value from mdm.aa_job_step where name = 'result'") == [{"value": 5}]


@pytest.mark.parametrize("rate", [{"rps": 0}, {"rps": 0, "burst": 20}], ids=repr)
def test_tenants_rate_of_zero_starts_no_job(conn, dsn, rate):
    make_kind(conn, KIND)
    held = make_tenant(conn, metadata={"rate_limit": {KIND: rate}})
    free = make_tenant(conn)
    for tenant in (held, held, free):
        enqueue(conn, KIND, tenant_id=tenant)
    started = []
    drain(dsn, {KIND: lambda job, ctx: started.append(job.tenant_id)})
    assert started == [free]
