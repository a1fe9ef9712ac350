"""A later run of a workflow gets its own results for a list, joins unfinished jobs, and sees the same race."""

import asyncio
import contextlib
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from itertools import count

import httpx
import psycopg
import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call as sql_call
from factories.jobs import make_kind, make_tenant, statuses, value, violations
from jobrunner import Jobs, PermanentError, Signal, WaitFailed
from jobrunner.execution.workflows import step_order
from jobrunner.testing import call, eager, run_due
from runnerkit import Mode, drain, said


@dataclass
class Receipt:
    amount: Decimal


class App:
    """`calls` has the children that have run."""

    def __init__(self, conn):
        self.conn, self.jobs, self.calls, self.runs = conn, Jobs(), [], count()
        self.child = self.define(self.echo, max_attempts=1)

    def echo(self, job, value=None, other=None):
        self.calls.append(value)
        if value == "bad" and self.calls.count(value) == 1:
            raise PermanentError("bad")
        return value

    def define(self, function, max_attempts=3):
        make_kind(self.conn, function.__name__, max_attempts=max_attempts, base_delay="0.001 seconds")
        return self.jobs.handler(function)

    def start(self, function):
        self.job_id = self.define(function).enqueue(self.conn)

    def run(self, function, **options):
        self.start(function)
        return self.go_on(**options)

    def go_on(self, delayed=True, **options):
        with self.conn.transaction():
            run_due(self.conn, self.jobs, raise_errors=False, delayed=delayed, **options)
        return self.status()

    def status(self):
        return self.jobs.status(self.conn, self.job_id)

    def replay(self):
        sql_call(self.conn, "replay_job", job_id=self.job_id)
        return self.go_on()

    def turned(self, values):
        """Return the values in another order in each run."""
        turn = next(self.runs) % len(values)
        return [*values[turn:], *values[:turn]]


@pytest.fixture
def app(conn):
    return App(conn)


# -- lists


def test_results_follow_their_tenants(conn, app):
    tenants = [str(make_tenant(conn, name)) for name in "abc"]

    @app.define
    def usage(job):
        return str(job.tenant_id)

    def parent(ctx):
        order = app.turned(tenants)
        return dict(zip(order, ctx.wait("usage", [usage.options(tenant_id=each).new() for each in order]), strict=True))

    assert app.run(parent).result == {each: each for each in tenants}


def test_replaced_item_that_keeps_the_old_result_gets_a_warning(app, lines):
    carriers = {"dhl": 10, "ups": 30}

    def parent(ctx):
        prices = ctx.wait("quotes", [app.child.new(*each) for each in app.turned([*carriers.items()])])
        ctx.wait("go", Signal("go"))
        return sorted(prices)

    app.run(parent)
    assert said(lines, "wait_item_changed") == []
    carriers["post"] = carriers.pop("ups")
    app.jobs.signal(app.conn, "go")
    assert app.go_on().result == ["dhl", "ups"]
    assert [(each["wait"], each["arguments"]) for each in said(lines, "wait_item_changed")] == [("quotes", "value")]


def test_index_and_failures_follow_their_items(app):
    def parent(ctx):
        items = app.turned([app.child.new("won"), Signal("unsent"), timedelta(days=1)])
        index, result = ctx.wait("first", items, until="first")
        names = sorted(["bad", "good"], reverse=isinstance(items[0], timedelta))
        with pytest.raises(WaitFailed) as failed:
            ctx.wait("all", [app.child.new(name) for name in names])
        return items[index]["payload"], result, {n: o.status for n, o in zip(names, failed.value.outcomes, strict=True)}

    assert app.run(parent).result == [{"value": "won"}, "won", {"bad": "dlq", "good": "done"}]


def test_replay_in_another_order_enqueues_the_child_that_is_missing(conn, app):
    def parent(ctx):
        names = app.turned(["bad", "b", "c", "d"])
        return dict(zip(names, ctx.wait("all", [app.child.new(name) for name in names]), strict=True))

    assert app.run(parent).status == "dlq"
    conn.execute("""select mdm.discard_jobs('{"job_kind": "echo"}', 10, false)""")
    assert app.replay().result == {name: name for name in ("bad", "b", "c", "d")}
    assert sorted(app.calls) == ["b", "bad", "bad", "c", "d"]


def test_caught_error_gives_its_status_and_traceback_to_children(app):
    def charge():
        httpx.Response(402, request=httpx.Request("POST", "https://pay.example")).raise_for_status()

    def parent(ctx):
        try:
            ctx.step("charge", charge)
        except httpx.HTTPStatusError as error:
            told = ctx.wait("tell", [app.child.new("ops", traceback.format_exc()), app.child.new("buyer", "sorry")])
            return told, error.response.status_code

    assert app.run(parent).result == [["ops", "buyer"], 402]


# -- joining


@pytest.mark.parametrize("way", ["run_due", "runner", "call"])
def test_children_that_are_taken_as_they_finish_run_once(conn, dsn, app, way):
    def parent(ctx):
        pending, results = [app.child.new("a"), *[app.child.new("b")] * 2, app.child.new("c")], []
        while pending:
            index, result = ctx.wait(f"next {len(pending)}", pending, until="first")
            assert pending.pop(index)["payload"] == {"value": result}
            results.append(result)
        return sorted(results)

    if way == "runner":
        app.start(parent)
        drain(dsn, dict(app.jobs), mode=Mode.DRAIN_ALL)
        result = app.status().result
    else:
        result = app.run(parent).result if way == "run_due" else call(app.define(parent), {})
    assert result == sorted(app.calls) == ["a", "b", "b", "c"]
    assert violations(conn) == {}


@pytest.mark.parametrize("since", ["finished", "purged"])
def test_wait_after_a_timeout_joins_the_job_whatever_has_become_of_it(conn, app, since):
    def parent(ctx):
        export = app.child.new("export")
        with pytest.raises(WaitFailed):
            ctx.wait("soon", export, timeout="1h")
        ctx.wait("gate", Signal("gate", own=True))
        return ctx.wait("later", export)

    assert app.run(parent, end_wait="soon").status == "pending"
    if since == "purged":
        conn.execute("select mdm._delete_jobs(array(select id from mdm.aa_job where status = 'done'), 'test', null)")
    app.jobs.signal(conn, "gate", to=app.job_id)
    assert app.go_on().result == "export"
    assert app.calls == ["export"]


def test_fresh_changed_or_finished_job_is_new_work(app):
    def parent(ctx):
        jobs = {name: app.child.new(name) for name in ("finished", "fresh", "changed")}
        ctx.wait("first", [*jobs.values()], until="first")
        jobs["changed"]["payload"]["other"] = 1
        ctx.wait("again", [jobs["finished"], app.child.new("fresh"), jobs["changed"]])

    assert app.run(parent).status == "done"
    assert sorted(app.calls) == sorted(2 * ["finished", "fresh", "changed"])


@pytest.mark.parametrize("is_discarded", [False, True])
def test_replay_repeats_a_joined_job_that_has_failed(conn, app, is_discarded):
    def parent(ctx):
        bad = app.child.new("bad")
        ctx.wait("first", [app.child.new("good"), bad], until="first")
        return ctx.wait("rest", bad)

    assert "WaitFailed" in app.run(parent).last_error
    if is_discarded:
        conn.execute("""select mdm.discard_jobs('{"job_kind": "echo"}', 10, false)""")
    assert app.replay().result == "bad"
    assert app.calls == ["good", "bad", "bad"]


def test_joined_job_is_followed_into_its_successor_and_cancelled_with_its_parent(conn, app):
    @app.define
    def first_half(ctx):
        ctx.continue_with(second_half.new())

    @app.define
    def second_half(ctx):
        ctx.wait("never", Signal("never"))

    def parent(ctx):
        job = first_half.new()
        ctx.wait("remind", [job, timedelta(days=1)], until="first")
        ctx.wait("rest", job)

    app.run(parent)
    assert statuses(conn) == {"done": 1, "pending": 2}
    app.jobs.cancel(conn, app.job_id)
    assert statuses(conn) == {"done": 1, "failed": 2}


# -- steps that race


def quotes(ctx):
    """Return two steps, of which the second to be called ends first."""
    quick_has_ended = asyncio.Event()

    async def slow():
        await quick_has_ended.wait()
        return "slow"

    async def quick():
        try:
            return await ctx.step("quick", lambda: "quick")
        finally:
            quick_has_ended.set()

    return ctx.step("slow", slow), quick()


async def first_completed(steps):
    return await next(asyncio.as_completed([*map(asyncio.ensure_future, steps)]))


async def first_done(steps):
    done, _ = await asyncio.wait([*map(asyncio.ensure_future, steps)], return_when=asyncio.FIRST_COMPLETED)
    return " and ".join(each.result() for each in done)


async def first_gathered(steps):
    ends = []

    async def note(step):
        ends.append(await asyncio.wait_for(step, 60))

    await asyncio.gather(*map(note, steps))
    return ends[0]


@pytest.mark.parametrize("race", [first_completed, first_done, first_gathered])
@pytest.mark.parametrize("way", ["run_due", "runner"])
def test_winner_of_a_race_stays_the_winner(dsn, app, race, way):
    winners = []

    async def parent(ctx):
        winners.append(await race(quotes(ctx)))
        await ctx.wait("book", app.child.new(winners[-1]))
        await ctx.wait("pay", app.child.new(winners[-1]))

    app.start(parent)
    drain(dsn, dict(app.jobs), mode=Mode.DRAIN_ALL) if way == "runner" else app.go_on()
    assert winners == ["quick"] * 3


def test_winner_stays_in_a_retry_before_any_wait(app):
    winners = []

    async def parent(job, ctx):
        winners.append(await first_gathered(quotes(ctx)))
        if job.attempts == 1:
            raise ValueError("after the race")

    assert app.run(parent).status == "done"
    assert winners == ["quick"] * 2


def test_error_and_a_step_that_is_called_late_keep_their_places(app):
    async def parent(ctx):
        ends, may_end = [], asyncio.Event()

        async def main():
            await ctx.step("main", may_end.wait)
            ends.append("main")

        async def hedge():
            await asyncio.sleep(0.05)
            with contextlib.suppress(ZeroDivisionError):
                await ctx.step("broken", lambda: 1 / 0)
            ends.append("broken")
            may_end.set()

        await asyncio.gather(main(), hedge())
        await ctx.sleep("restart", 0)
        return ends

    assert app.run(parent).result == ["broken", "main"]


def test_steps_that_have_raced_may_be_edited_into_a_sequence(app, monkeypatch):
    monkeypatch.setattr(step_order, "POLLS", 2)

    async def parent(ctx):
        if next(app.runs):
            results = [await ctx.step(name, str) for name in ("slow", "quick")]
        else:
            results = await asyncio.gather(*quotes(ctx))
        await ctx.sleep("restart", 0)
        return results

    assert app.run(parent).result == ["slow", "quick"]


def test_step_in_a_thread_waits_for_the_one_that_has_beaten_it(app):
    events = []

    def parent(ctx):
        has_begun, may_end = threading.Event(), threading.Event()

        def slow():
            if events:
                has_begun.set()
            ctx.step("slow", lambda: has_begun.set() or may_end.wait(60))
            events.append("slow ended")

        def quick():
            has_begun.wait(60)
            events.append("quick called")
            ctx.step("quick", str)
            may_end.set()

        with ThreadPoolExecutor(2) as pool:
            for each in as_completed([pool.submit(slow), pool.submit(quick)]):
                each.result()
        ctx.sleep("restart", 0)

    assert app.run(parent).status == "done"
    assert events == ["quick called", "slow ended"] * 2


def test_steps_in_a_sequence_add_nothing_to_the_history(conn, app):
    async def parent(ctx):
        for turn in range(2):
            await ctx.step(f"a{turn}", str)
            await ctx.step(f"b{turn}", str)
            await ctx.sleep(f"restart {turn}", 0)

    assert app.run(parent).status == "done"
    assert value(conn, "select count(*) from mdm.aa_job_wait where note ? 'order'") == 0


# -- typed steps


@pytest.mark.parametrize("way", ["run_due", "call"])
def test_step_returns_its_type_in_every_run(app, way):
    receipts = []

    def parent(ctx):
        receipts.append(ctx.step("charge", lambda: Receipt(Decimal("1.10")), returns=Receipt))
        ctx.sleep("restart", 0)

    app.run(parent) if way == "run_due" else call(app.define(parent), {})
    assert receipts == [Receipt(Decimal("1.10"))] * (2 if way == "run_due" else 1)


def test_step_whose_value_does_not_fit_stops_until_the_type_is_corrected(app):
    types = [Receipt, list[Receipt]]

    async def parent(ctx):
        with contextlib.suppress(Exception):
            [receipt] = await ctx.step("charge", lambda: [{"amount": str(app.echo(None, 5))}], returns=types.pop(0))
            return receipt.amount + 1

    assert "Contradiction: step 'charge': the value" in app.run(parent).last_error
    assert app.replay().result == "6"
    assert app.calls == [5]


# -- ending a wait in a test


def test_end_wait_ends_one_sleep_or_timeout(conn, app):
    def parent(ctx):
        ctx.sleep("embargo", "1d")
        with contextlib.suppress(WaitFailed):
            ctx.wait("review", Signal("review"), timeout="3d")
        return ctx.wait("return", [Signal("return"), timedelta(days=1)], until="first")

    app.start(parent)
    other_id = value(conn, "select mdm.enqueue_job('parent')")
    waiting = "select name from mdm.aa_job_wait where job_id = %s and state = 'open'"
    for name, following in [("embargo", "review"), ("review", "return")]:
        app.go_on(delayed=False, end_wait=name)
        assert value(conn, waiting, app.job_id) == following
    assert app.go_on(delayed=False, end_wait="return").result == [1, None]
    assert value(conn, waiting, other_id) == "embargo"


def test_end_wait_works_on_an_asynchronous_connection(dsn, app):
    async def parent(ctx):
        await ctx.sleep("embargo", "1d")

    async def test():
        async with await psycopg.AsyncConnection.connect(dsn) as connection:
            await run_due(connection, app.jobs, end_wait="embargo")

    app.start(parent)
    asyncio.run(test())
    assert app.status().status == "done"


@pytest.mark.parametrize("name", ["review", "reveiw"])
def test_end_wait_needs_a_wait_with_a_time(app, name):
    def parent(ctx):
        ctx.wait("review", Signal("review"))

    with pytest.raises(LookupError, match=f"no job has reached a sleep or timeout named '{name}'"):
        app.run(parent, end_wait=name)


def test_eager_mode_skips_a_sleep_and_stops_at_a_signal_with_a_time(conn, app):
    def parent(ctx):
        ctx.sleep("embargo", "1d")
        return ctx.wait("return", [Signal("return"), timedelta(days=1)], until="first")

    with conn.transaction(), eager():
        app.start(parent)
        assert app.status().status == "pending"
        app.jobs.signal(conn, "return", "undamaged")
    assert app.status().result == [0, "undamaged"]


@pytest.mark.parametrize("is_caught", [True, False])
def test_eager_mode_raises_the_error_of_a_descendant_unless_a_parent_handles_it(conn, app, is_caught):
    @app.define
    def middle(ctx):
        ctx.wait("child", app.child.new("bad"))

    def parent(ctx):
        with contextlib.suppress(*[WaitFailed] * is_caught):
            ctx.wait("middle", middle.new())

    expected = contextlib.nullcontext() if is_caught else pytest.raises(PermanentError, match=r"^bad$")
    with conn.transaction(), eager(), expected:
        app.start(parent)
    assert statuses(conn) == ({"dlq": 2, "done": 1} if is_caught else {"dlq": 3})


@pytest.mark.parametrize("way", ["run_due", "runner"])
def test_job_that_a_write_enqueues_before_waits_starts_once(conn, dsn, app, way):
    @app.define
    def mail(on: date, amount: Decimal):
        app.calls.append((on, amount))

    def parent(job, ctx):
        started = mail.options(tenant_id=job.tenant_id, at=0).new(date(2030, 1, 1), Decimal("4.90"))
        ctx.write("select mdm.enqueue_jobs(%s)", [Jsonb([started])])
        ctx.sleep("one", 0)
        ctx.sleep("two", 0)

    app.define(parent).options(tenant_id=make_tenant(conn)).enqueue(conn)
    if way == "runner":
        drain(dsn, app.jobs, mode=Mode.DRAIN_ALL)
    else:
        with conn.transaction():
            run_due(conn, app.jobs, delayed=True)
    assert (statuses(conn), app.calls) == ({"done": 2}, [(date(2030, 1, 1), Decimal("4.90"))])
