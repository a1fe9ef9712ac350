"""The cases of a workflow's history that test_workflow_rule.py does not generate, and the options of waits."""

import asyncio
import contextlib
import gc
import warnings
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from uuid import uuid4

import pydantic
import pytest

from factories.jobs import call as sql_call
from factories.jobs import job, make_kind, statuses, value
from jobrunner import Jobs, PermanentError, Signal, WaitFailed
from jobrunner.execution.workflows.history import History
from jobrunner.testing import FakeContext, call, run_due
from jobrunner.worker.finish.writes.lone_commits import LoneCommits
from jobrunner.worker.run.context import JobContext
from runnerkit import Mode, drain


class Declined(Exception):
    pass


@dataclass
class Receipt:
    amount: Decimal


class App:
    """`calls` has the steps and children that have run."""

    def __init__(self, conn):
        self.conn, self.jobs, self.calls = conn, Jobs(), []
        self.child = self.define(self.echo, max_attempts=1)

    def echo(self, value=None, other=None):
        self.calls.append(value)
        if value == "bad":
            raise PermanentError("bad")
        return value

    def define(self, function, max_attempts=3):
        make_kind(self.conn, function.__name__, max_attempts=max_attempts, base_delay="0.001 seconds")
        return self.jobs.handler(function)

    def fail_once(self, error):
        self.calls.append("step")
        if self.calls.count("step") == 1:
            raise error
        return "charged"

    def run(self, function, max_attempts=3):
        self.job_id = self.define(function, max_attempts).enqueue(self.conn)
        return self.go_on()

    def go_on(self):
        with self.conn.transaction():
            run_due(self.conn, self.jobs, raise_errors=False, delayed=True)
        return self.jobs.status(self.conn, self.job_id)

    def replay(self):
        sql_call(self.conn, "replay_job", job_id=self.job_id)
        return self.go_on()


@pytest.fixture
def app(conn):
    return App(conn)


def test_error_that_ends_the_attempt_is_retried_with_its_step(app):
    def parent(ctx):
        ctx.sleep("before", 0)
        try:
            return ctx.step("charge", lambda: app.fail_once(Declined()))
        except Declined:
            ctx.step("notify", lambda: None)
            raise

    assert app.run(parent).result == "charged"


@pytest.mark.parametrize("way", ["gather", "task"])
def test_another_tasks_wait_does_not_save_an_error_that_nobody_has_handled(app, way):
    async def parent(ctx):
        charging = asyncio.create_task(ctx.step("charge", lambda: app.fail_once(Declined())))

        async def beside():
            await ctx.sleep("beside", 0)

        if way == "gather":
            return (await asyncio.gather(charging, beside()))[0]
        await beside()
        return await charging

    assert app.run(parent).result == "charged"


def test_error_stays_saved_if_the_handler_raises_it_again_around_or_after_the_wait(app):
    def parent(ctx):
        try:
            return ctx.step("charge", lambda: app.fail_once(Declined()))
        except Declined as error:
            try:
                ctx.wait("undo", app.child.new("undone"))
            finally:
                raise RuntimeError("declined") from error

    assert (app.run(parent).status, app.calls) == ("dlq", ["step", "undone"])


def test_error_of_a_step_inside_a_step_belongs_to_that_call_of_the_outer_one(app):
    def parent(ctx):
        for turn in range(3):
            with contextlib.suppress(Declined):
                return turn, ctx.step("outer", lambda: ctx.step("inner", lambda: app.fail_once(Declined())))
            ctx.sleep(f"pause {turn}", 0)

    assert app.run(parent).result == [1, "charged"]


def test_step_that_has_timed_out_times_out_again(app):
    async def slow_once():
        app.calls.append("step")
        await asyncio.sleep(60 if len(app.calls) == 1 else 0)

    async def parent(ctx):
        try:
            await asyncio.wait_for(ctx.step("charge", slow_once), 0.1)
        except TimeoutError:
            return await ctx.wait("undo", app.child.new("undone"))

    assert (app.run(parent).result, app.calls) == ("undone", ["step", "undone"])


def test_error_that_cannot_be_saved_refuses_the_wait(app):
    def parent(ctx):
        with contextlib.suppress(ValueError):
            ctx.step("parse", lambda: pydantic.TypeAdapter(int).validate_python("x"))
        with contextlib.suppress(Exception):
            ctx.wait("undo", app.child.new())

    assert "step 'parse' had raised ValidationError, which a later run could not" in app.run(parent).last_error
    assert app.calls == []


@pytest.mark.parametrize("edit", ["class renamed", "unsaved part used"])
@pytest.mark.quick(every=3)
def test_error_that_cannot_be_raised_again_stops_the_run_until_the_code_is_repaired(conn, app, edit):
    is_edited = [True]

    def parent(ctx):
        try:
            return ctx.step("charge", lambda: app.fail_once(Declined("no", object())))
        except Exception as error:
            ctx.wait("gate", Signal("gate", own=True))
            with contextlib.suppress(Exception):
                print(is_edited and error.args[1].status)
            return ctx.step("cancel", lambda: app.calls.append("cancel") or "cancelled")

    def rename(old, new):
        if edit == "class renamed":
            conn.execute("update mdm.aa_job_wait set note = replace(note::text, %s, %s)::jsonb", [old, new])

    app.run(parent)
    rename("Declined", "Refused")
    app.jobs.signal(conn, "gate", to=app.job_id)
    stopped = app.go_on()
    assert (stopped.status, app.calls) == ("dlq", ["step"])
    assert "step 'charge' failed in an earlier run, and its error cannot be raised again" in stopped.last_error
    rename("Refused", "Declined")
    is_edited.clear()
    assert (app.replay().result, app.calls) == ("cancelled", ["step", "cancel"])


@pytest.mark.parametrize(
    ("jobs_of_run", "is_accepted"),
    [
        (lambda new, run: new("a", uuid4()), True),
        (lambda new, run: [new(name, str(uuid4())) for name in "ab"], True),
        (lambda new, run: [new(name, *[True] * run) for name in "ab"], True),
        (lambda new, run: [new(dict(sorted({"a": 1, "b": 2}.items(), reverse=bool(run))))], True),
        (lambda new, run: [new(name, place) for place, name in enumerate(["ab", "cb"][run])], False),
        (lambda new, run: [new(["a", "b"][run])], False),
        (lambda new, run: [Signal(key) for key in ["ab", "ac"][run]], False),
        (lambda new, run: [[Signal("a"), new()], [new(), Signal("a")]][run], True),
    ],
    ids=["single", "new token", "new argument", "key order", "one replaced", "list of one", "signals", "sorts"],
)
@pytest.mark.filterwarnings("ignore::jobrunner.PayloadWarning")
@pytest.mark.quick(every=3)
def test_list_must_keep_what_tells_its_jobs_apart(conn, app, jobs_of_run, is_accepted):
    runs = iter([0, 1])
    for key in "ab":
        app.jobs.signal(conn, key)

    def parent(ctx):
        ctx.wait("all", jobs_of_run(app.child.new, next(runs)))

    status = app.run(parent)
    assert status.status == "done" if is_accepted else status.last_error.startswith("Contradiction: wait 'all' has ")


def test_large_steps_are_kept_though_the_history_brings_only_some(app, monkeypatch):
    loaded = []
    load = History.load
    monkeypatch.setattr(History, "load", lambda self, text: (loaded.append(len(text)), load(self, text)))

    def page(number):
        app.calls.append(number)
        return str(number % 10) * 1_000_000

    def parent(ctx):
        pages = [ctx.step(f"page {number}", lambda number=number: page(number)) for number in range(20)]
        ctx.wait("child", app.child.new("child"))
        return [[each[0], len(each)] for each in pages]

    assert app.run(parent).result == [[str(number % 10), 1_000_000] for number in range(20)]
    assert app.calls == [*range(20), "child"]
    assert 15_000_000 < max(loaded) < 17 * 2**20


def test_statement_that_is_used_twice_may_be_reworded_in_one_place(app):
    def parent(ctx):
        for turn in range(3):
            ctx.write("select 1 + 0" if turn == 0 and len(app.calls) > 1 else "select 1" if turn < 2 else "select 2")
            ctx.wait(f"turn {turn}", app.child.new(turn))

    assert app.run(parent).status == "done"


@pytest.fixture
def unawaited():
    """Python warns of a coroutine that has not started when it is collected, which may be during another test."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "coroutine .* was never awaited")
        yield
        gc.collect()


@pytest.mark.parametrize("forgotten", ["wait", "step"])
@pytest.mark.parametrize("following", ["step", "wait"])
@pytest.mark.quick(every=3)
def test_forgotten_await_stops_the_handler_before_it_acts(app, unawaited, forgotten, following):
    async def parent(ctx):
        if ctx.wait("approval", Signal("approval")) if forgotten == "wait" else ctx.step("approval", bool):
            pass
        with contextlib.suppress(Exception):
            await (ctx.step("publish", app.echo) if following == "step" else ctx.wait("publish", app.child.new()))

    error = app.run(parent, max_attempts=1).last_error
    assert (f"a {forgotten} was never awaited" in error, "'approval'" in error, app.calls) == (True, True, [])


def test_calls_that_are_awaited_later_or_by_other_tasks_are_not_forgotten(app, unawaited):
    async def parent(ctx):
        one_at_a_time = asyncio.Semaphore()

        async def limited(step):
            async with one_at_a_time:
                return await step

        steps = [ctx.step(f"a{n}", lambda: asyncio.sleep(0.01)) for n in range(3)]
        await asyncio.gather(*map(limited, reversed(steps)))
        for call_ in [ctx.step("b", int), ctx.sleep("c", 0), ctx.step("d", int)]:
            await call_
        waiting = asyncio.create_task(asyncio.wait_for(ctx.wait("e", app.child.new(5)), 60))
        await ctx.step("f", int)
        return await waiting

    assert app.run(parent, max_attempts=1).result == 5


@pytest.mark.parametrize("size", [1, 20_000], ids=["with the claim", "too large for it"])
@pytest.mark.quick(every=3)
def test_restart_reads_its_history_in_at_most_one_query(conn, dsn, app, monkeypatch, size):
    queries = []
    query = JobContext._query

    def counted(context, call, *session):
        queries.append("history" if "get_history" in call.sql else "step")
        return query(context, call, *session)

    def parent(ctx):
        for turn in range(4):
            ctx.step(f"step {turn}", lambda: "x" * size)
            ctx.sleep(f"sleep {turn}", 0)

    monkeypatch.setattr(JobContext, "_query", counted)
    app.define(parent).enqueue(conn)
    drain(dsn, dict(app.jobs), mode=Mode.DRAIN_ALL)
    assert (queries.count("step"), queries.count("history")) == (2 * 4, 0 if size == 1 else 4)


@pytest.mark.parametrize("way", ["queue", "call"])
def test_options_of_a_wait(app, way):
    def parent(ctx):
        ctx.sleep("past", datetime(2000, 1, 1, tzinfo=UTC))
        [receipt] = ctx.wait("typed", [app.child.new({"amount": "1.10"})], returns=Receipt)
        assert receipt == Receipt(Decimal("1.10"))
        unsent = Signal("unsent", own=True)
        firsts = [
            ctx.wait("job", [unsent, timedelta(days=1), app.child.new("won")], until="first"),
            ctx.wait("time", [unsent, timedelta(days=1)], until="first", returns=Receipt),
        ]
        with pytest.raises(WaitFailed, match="1 of 2 ended badly") as failed:
            ctx.wait("failure", [app.child.new("bad"), unsent], until="failure", timeout="1d")
        return [*map(list, firsts), [each.status for each in failed.value.outcomes]]

    result = app.run(parent).result if way == "queue" else call(app.define(parent), {}, FakeContext())
    assert result == [[2, "won"], [1, None], ["dlq", "pending"]]


@pytest.mark.parametrize(
    ("mistake", "told"),
    [
        (lambda ctx: ctx.wait("a", [], until="first"), "needs a list with at least one"),
        (lambda ctx: ctx.wait("a", [], until="any"), "until must be"),
        (lambda ctx: ctx.wait("a", [timedelta(1)]), 'a time only with until="first"'),
        (lambda ctx: ctx.sleep("a", datetime(2030, 1, 1)), "has no time zone"),
        (lambda ctx: ctx.continue_with("parent"), "takes a job from `new`"),
        (lambda ctx: ctx.continue_with({"job_kind": "parent"}), "use run_due"),
    ],
)
def test_wrong_options_are_explained(mistake, told):
    with pytest.raises((TypeError, ValueError, RuntimeError), match=told):
        call(lambda job, ctx: mistake(ctx), {})


def test_invalid_signal_key_is_not_retried(conn, app):
    def parent(ctx):
        ctx.wait("review", Signal("x" * 256))

    assert (app.run(parent).status, job(conn, app.job_id)["attempts"]) == ("dlq", 1)
    with pytest.raises(TypeError, match="is sent with to=job_id"):
        app.jobs.signal(conn, Signal("review", own=True))


def test_runner_continues_a_workflow_under_its_key_once_whatever_fails(conn, dsn, app, monkeypatch):
    alone, submit = [], LoneCommits.submit  # in a shared commit, it would lock its job out of order
    monkeypatch.setattr(LoneCommits, "submit", lambda commits, job: alone.append(job) or submit(commits, job))

    def endless(job, ctx, turn: int):
        ctx.wait("work", app.child.new(turn))
        if turn == 2:
            return "ended"
        ctx.continue_with(kind.new(turn + 1))
        if job.attempts == 1:
            raise ValueError("after continue_with")
        with pytest.raises(PermanentError, match="after continue_with"):
            ctx.sleep("late", 0)

    def parent(ctx):
        return ctx.wait("endless", kind.options(key="ada").new(0))

    kind = app.define(endless)
    job_id = app.define(parent).enqueue(conn)
    drain(dsn, dict(app.jobs), mode=Mode.DRAIN_ALL)
    assert (app.jobs.status(conn, job_id).result, app.calls, statuses(conn)) == ("ended", [0, 1, 2], {"done": 7})
    assert value(conn, "select count(*) from mdm.aa_job where idempotency_key = 'ada'") == 3
    assert sum(job.writes.locks_job for job in alone) == 2


def test_job_fails_if_its_successor_is_refused_and_continues_after_a_replay(conn, dsn, app):
    def subscription(ctx):
        ctx.continue_with(app.child.new(1))

    job_id = app.define(subscription).enqueue(conn)
    make_kind(conn, "echo", enabled=False)
    drain(dsn, dict(app.jobs), mode=Mode.DRAIN_ALL)
    assert statuses(conn) == {"dlq": 1}
    assert "disabled" in job(conn, job_id)["last_error"]

    make_kind(conn, "echo", enabled=True)
    sql_call(conn, "replay_job", job_id=job_id)
    drain(dsn, dict(app.jobs), mode=Mode.DRAIN_ALL)
    assert statuses(conn) == {"done": 2}
    assert app.calls == [1]
