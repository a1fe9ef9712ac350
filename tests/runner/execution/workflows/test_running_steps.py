"""A step that is running when its handler fails is finished and saved, so that no retry repeats it."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from factories.jobs import call as sql_call
from factories.jobs import enqueue, job, make_kind, value
from jobrunner import PermanentError, RetryLater, Snooze
from jobrunner.execution.workflows.workflow import Workflow
from jobrunner.testing import call
from runnerkit import drain, eventually, said, serving

KIND = "order"


@pytest.fixture
def job_id(conn):
    make_kind(conn, KIND, base_delay="1 hour")
    return enqueue(conn, KIND)


class Charge:
    """The function of a step, which ends only after its handler has."""

    def __init__(self):
        self.began, self.handler_ended = threading.Event(), threading.Event()

    def plain(self):
        self.began.set()
        assert self.handler_ended.wait(60)
        return "charged"

    async def on_loop(self):
        self.began.set()
        await until(self.handler_ended)
        return "charged"

    async def fail(self, error):
        await until(self.began)
        raise error


async def until(event):
    while not event.is_set():
        await asyncio.sleep(0.002)  # polls for the test


@pytest.fixture
def charge(monkeypatch):
    """The step goes on once the attempt has looked at the handler's outcome."""
    charge, end_handler = Charge(), Workflow._end_handler

    def ended(attempt, outcome):
        try:
            return end_handler(attempt, outcome)
        finally:
            charge.handler_ended.set()

    monkeypatch.setattr(Workflow, "_end_handler", ended)
    return charge


def saved(conn):
    return value(conn, "select array(select name from mdm.aa_job_step where mdm._is_handler_step(name) order by 1)")


@pytest.mark.parametrize(
    ("error", "status", "text"),
    [
        (ValueError("no mail"), "pending", "no mail"),
        (PermanentError("no mail"), "dlq", "no mail"),
        (RetryLater(3600, "no mail"), "pending", "no mail"),
        (Snooze(3600, "no mail"), "pending", "no mail"),
        (asyncio.CancelledError(), "pending", "CancelledError"),
    ],
    ids=lambda each: type(each).__name__,
)
def test_step_is_saved_whatever_its_neighbour_raises(run, conn, charge, error, status, text):
    async def handler(job, ctx):
        await asyncio.gather(ctx.step("charge", charge.on_loop), ctx.step("mail", lambda: charge.fail(error)))

    found = run(handler)
    assert (found.status, saved(conn)) == (status, ["charge"])
    assert text in found.last_error


@pytest.mark.parametrize("way", ["thread", "to_thread", "wrapped"])
def test_step_is_saved_however_it_runs(run, conn, charge, way):
    def in_thread(job, ctx):
        pool.submit(ctx.step, "charge", charge.plain)
        assert charge.began.wait(60)
        raise ValueError

    async def to_thread(job, ctx):
        await asyncio.gather(asyncio.to_thread(ctx.step, "charge", charge.plain), charge.fail(ValueError()))

    def wrapped(job, ctx):
        return to_thread(job, ctx)

    with ThreadPoolExecutor() as pool:
        found = run({"thread": in_thread, "to_thread": to_thread, "wrapped": wrapped}[way])
    assert (found.status, saved(conn)) == ("pending", ["charge"])


def test_step_may_finish_its_inner_steps_but_nothing_else_begins(run, conn, charge):
    async def handler(job, ctx):
        async def outer():
            await charge.on_loop()
            await ctx.step("inner", lambda: 1)

        async def branch():
            await ctx.step("outer", outer)
            await ctx.step("next", lambda: 1)

        async def waiting():
            await until(charge.began)
            await ctx.sleep("pause", "1h")

        await asyncio.gather(branch(), waiting(), charge.fail(PermanentError()))

    assert (run(handler).status, saved(conn)) == ("dlq", ["inner", "outer"])


@pytest.mark.parametrize("is_nested", [False, True])
def test_step_is_saved_if_its_neighbour_stops_the_job_for_a_repair(run, conn, charge, is_nested):
    async def handler(job, ctx):
        async def mismatch():
            await until(charge.began)
            with suppress(PermanentError):
                await ctx.step("count", lambda: "seven", returns=int)

        charging = asyncio.create_task(ctx.step("charge", charge.on_loop))
        charging.add_done_callback(asyncio.Task.exception)
        await (ctx.step("swallows the stop", mismatch) if is_nested else mismatch())

    assert (run(handler).status, saved(conn)) == ("dlq", ["charge", "count"])


def test_task_group_cancels_its_steps(run, conn, charge):
    async def handler(job, ctx):
        async with asyncio.TaskGroup() as group:
            group.create_task(ctx.step("charge", charge.on_loop))
            group.create_task(charge.fail(ValueError()))

    assert (run(handler).status, saved(conn)) == ("pending", [])


def test_step_on_a_loop_that_the_handler_has_stopped_is_not_waited_for(conn, dsn, job_id, charge):
    loop = asyncio.new_event_loop()

    async def both(ctx):
        await asyncio.gather(ctx.step("charge", charge.on_loop), charge.fail(PermanentError()))

    drain(dsn, {KIND: lambda job, ctx: loop.run_until_complete(both(ctx))})
    assert job(conn, job_id)["status"] == "dlq"
    loop.run_until_complete(asyncio.wait(asyncio.all_tasks(loop)))
    loop.close()


def test_direct_call_lets_the_step_finish(charge):
    ended = []

    async def handler(job, ctx):
        async def pay():
            ended.append(await charge.on_loop())

        await asyncio.gather(ctx.step("charge", pay), charge.fail(ValueError()))

    with pytest.raises(ValueError):
        asyncio.run(call(handler, {}))
    assert ended == ["charged"]


@pytest.mark.parametrize("cause", ["cancellation", pytest.param("timeout", marks=pytest.mark.slow), "shutdown"])
@pytest.mark.parametrize("is_wrapped", [False, True])
def test_step_that_never_ends_is_cancelled_with_its_job(conn, dsn, job_id, charge, lines, cause, is_wrapped):
    cancelled = threading.Event()

    async def forever():
        charge.began.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    async def handler(job, ctx):
        await asyncio.gather(ctx.step("charge", forever), charge.fail(ValueError()))

    if cause == "timeout":
        make_kind(conn, KIND, handler_timeout="2 seconds")
    with serving(dsn, {KIND: (lambda job, ctx: handler(job, ctx)) if is_wrapped else handler}, grace_seconds=0.1):
        assert charge.handler_ended.wait(60)
        if cause == "cancellation":
            sql_call(conn, "cancel_job", job_id=job_id)
        if cause != "shutdown":
            eventually(cancelled.is_set)
    eventually(cancelled.is_set)
    assert job(conn, job_id)["status"] == ("failed" if cause == "cancellation" else "pending")
    [line] = eventually(lambda: said(lines, "step_abandoned"))
    assert (line["step"], line["error"]) == ("charge", "ValueError")
