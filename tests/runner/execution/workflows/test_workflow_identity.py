"""A repair undoes nothing, an application can follow a workflow that continues, and mistakes are refused at once."""

import asyncio
from datetime import datetime, timedelta

import psycopg
import pytest

from factories.jobs import call, make_kind, value
from jobrunner import DeadJob, Jobs, PermanentError, Signal, WaitFailed
from jobrunner.testing import run_due
from runnerkit import drain
from sessions import background


def run_in_test(conn, jobs):
    with conn.transaction():
        run_due(conn, jobs, raise_errors=False, delayed=True)


@pytest.mark.parametrize("executor", ["runner", "run_due"])
@pytest.mark.parametrize("cause", ["edit", "signal"])
def test_order_is_shipped_and_not_refunded_after_a_repair(dsn, conn, cause, executor):
    jobs, done, edits = Jobs(), [], []

    @jobs.handler
    def shipment(ctx):
        for statement in edits:
            ctx.write(statement)
        try:
            return ctx.wait("packed", Signal("packed"), returns=int)
        except Exception:
            return "swallowed"

    @shipment.on_death
    def undo(dead: DeadJob):
        done.append((dead.cause, dead.needs_repair))

    @jobs.handler
    def order(ctx):
        try:
            return ctx.wait("ship", shipment.new())
        except WaitFailed:
            return "refunded"

    def run():
        if executor == "runner":
            drain(dsn, jobs)
        else:
            run_in_test(conn, jobs)

    make_kind(conn, "order")
    make_kind(conn, "shipment", on_death=make_kind(conn, "undo"))
    order_id = order.enqueue(conn)
    run()
    edits += ["select 1"] if cause == "edit" else []
    jobs.signal(conn, "packed", "seven" if cause == "signal" else 7)
    run()
    assert jobs.status(conn, order_id).status == "pending"

    edits.clear()
    jobs.signal(conn, "packed", 7, replace=True)
    call(conn, "replay_job", job_id=value(conn, "select id from mdm.aa_job where status = 'dlq'"))
    run()
    assert jobs.status(conn, order_id).result == 7
    assert done == []


def test_error_that_is_only_named_contradiction_is_a_failure(conn):
    jobs, seen = Jobs(), []

    class Contradiction(PermanentError):
        pass

    @jobs.handler
    def solve():
        raise Contradiction("x and not x")

    @solve.on_death
    def undo(dead: DeadJob):
        seen.append(dead.needs_repair)

    make_kind(conn, "solve", on_death=make_kind(conn, "undo"))
    solve.enqueue(conn)
    run_in_test(conn, jobs)
    assert seen == [False]


def test_direct_call_does_not_compensate_for_a_child_that_needs_a_repair():
    jobs = Jobs()

    @jobs.handler
    def label():
        return "seven"

    @jobs.handler
    def shipment(ctx):
        return ctx.wait("label", label.new(), returns=int)

    @jobs.handler
    def order(ctx):
        try:
            return ctx.wait("ship", shipment.new())
        except WaitFailed:
            return "refunded"

    with pytest.raises(PermanentError, match="wait 'label': the result is not a valid int: correct `returns`"):
        order.run()


@pytest.fixture
def subscription(conn):
    """Jobs, and the IDs of a job that has continued and of its successor, which needs the signal "end"."""
    jobs = Jobs()

    @jobs.handler
    def renew(ctx, month: int):
        if month == 2:
            return ctx.wait("end", Signal("end", own=True))
        return ctx.continue_with(renew.new(month + 1))

    make_kind(conn, "renew")
    first_id = renew.enqueue(conn, 0)
    run_in_test(conn, jobs)
    return jobs, first_id, value(conn, "select max(id) from mdm.aa_job")


def test_status_names_the_successor_and_can_wait_for_the_final_result(conn, connect, subscription):
    jobs, first_id, last_id = subscription
    producer = connect(role="mdm_producer")
    for found in (jobs.status(producer, first_id), jobs.status(producer, first_id, wait="1m")):
        assert (found.status, found.continued_as) == ("done", last_id)
    found = jobs.status(producer, first_id, follow=True)
    assert (found.job_id, found.status, found.continued_as) == (last_id, "pending", None)
    final = background(jobs.status, producer, first_id, wait="1m", follow=True)
    jobs.signal(conn, "end", "final", to=first_id)
    run_in_test(conn, jobs)
    assert final.result().result == "final"


def test_async_status_names_the_successor(dsn, subscription):
    jobs, first_id, last_id = subscription

    async def read():
        async with await psycopg.AsyncConnection.connect(dsn) as connection:
            return await jobs.status(connection, first_id)

    assert asyncio.run(read()).continued_as == last_id


def test_login_that_was_granted_only_get_job_still_gets_a_status(conn, subscription):
    jobs, first_id, _ = subscription
    with conn.transaction(force_rollback=True):
        conn.execute("create role only_get_job; grant usage on schema mdm to only_get_job")
        conn.execute("grant execute on function mdm.get_job to only_get_job; set local role only_get_job")
        assert jobs.status(conn, first_id).status == "done"


@pytest.mark.parametrize(
    ("mistake", "told"),
    [
        (lambda ctx: ctx.wait("a", [], until="any"), "ValueError: until must be"),
        (lambda ctx: ctx.wait("a", [], until="first"), "needs a list"),
        (lambda ctx: ctx.wait("a", "job"), "TypeError: wait() takes a job"),
        (lambda ctx: ctx.wait("a", [timedelta(1)], until="first", timeout="1h"), "leave out `timeout`"),
        (lambda ctx: ctx.wait("a", [timedelta(1), timedelta(2)], until="first"), "takes one time, got 2"),
        (lambda ctx: ctx.sleep("a", datetime(2030, 1, 1)), "has no time zone"),
        (lambda ctx: ctx.continue_with("parent"), "takes a job from `new`"),
        (lambda ctx: [ctx.continue_with({"job_kind": "parent"}) for _ in "ab"], "called twice"),
        (lambda ctx: (ctx.connection(), ctx.sleep("a", 1)), "can also call mdm.enqueue_jobs"),
        (lambda ctx: ctx.step("a", lambda: ctx.sleep("b", 1)), "sleep() inside a step"),
        (lambda ctx: ctx.step("a", ctx.connection), "connection() inside a step"),
    ],
)
def test_mistake_that_every_attempt_would_repeat_is_not_retried(conn, mistake, told):
    jobs = Jobs()

    @jobs.handler
    def parent(ctx):
        mistake(ctx)

    make_kind(conn, "parent", max_attempts=3)
    job_id = parent.enqueue(conn)
    run_in_test(conn, jobs)
    found = jobs.status(conn, job_id)
    assert (found.status, found.attempts) == ("dlq", 1)
    assert told in found.last_error


@pytest.mark.slow
def test_successor_may_be_larger_than_the_allowance_of_writes(dsn, conn):
    jobs = Jobs()

    @jobs.handler
    def carry(ctx, text: str = ""):
        if text:
            return len(text)
        ctx.continue_with(carry.new("x" * 9_000_000))
        return ctx.write("select 1")

    make_kind(conn, "carry")
    job_id = carry.enqueue(conn)
    drain(dsn, jobs)
    assert jobs.status(conn, job_id, follow=True).result == 9_000_000
