"""ctx.wait, ctx.sleep and signals: in a runner, in the test helpers and in direct calls."""

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import make_dataclass
from time import monotonic
from types import SimpleNamespace

import psycopg
import pytest

from factories.jobs import call as sql_call
from factories.jobs import job, make_kind, make_tenant, statuses, value, violations
from jobrunner import Jobs, PermanentError, Signal, WaitFailed
from jobrunner.db.connect import Target
from jobrunner.execution import writes
from jobrunner.execution.inline import queries as testing_queries
from jobrunner.execution.workflows.workflow import Workflow
from jobrunner.testing import FakeContext, call, eager, run_due
from jobrunner.worker.claim import fetcher
from jobrunner.worker.claim.wakeups import claim_timer, schedule_timer
from jobrunner.worker.finish.writes import committer
from runnerkit import drain, eventually, serving
from servers.pgbouncer import pgbouncer, through

NOTE = "insert into note values (%s)"


@pytest.fixture
def app(conn):
    conn.execute("create table note (text text primary key); grant all on note to public")
    jobs = Jobs(max_attempts=1)
    ran = []

    @jobs.handler
    def double(number: int):
        ran.append(number)
        if number < 0:
            raise ValueError("negative")
        return 2 * number

    @jobs.handler
    async def names(count: int):
        return list(range(count))

    @jobs.handler
    def publish(ctx, count: int):
        ctx.write(NOTE, ["begun"])
        numbers = ctx.wait("list", names.new(count))
        doubled = ctx.wait("load", [double.new(number) for number in numbers])
        ctx.write(NOTE, ["loaded"])
        try:
            review = ctx.wait("review", Signal("review"), timeout="3d")
        except WaitFailed as error:
            return error.outcomes[0].status
        ctx.sleep("embargo", "20ms")
        ctx.write(NOTE, ["published"])
        return {"rows": sum(doubled), "by": review["by"]}

    @jobs.handler
    async def publish_async(ctx, count: int):
        ctx.write(NOTE, ["begun"])
        numbers = await ctx.wait("list", names.new(count))
        doubled = await ctx.wait("load", (double.new(number) for number in numbers))
        ctx.write(NOTE, ["loaded"])
        review = await ctx.wait("review", Signal("review"), timeout="3d")
        await ctx.sleep("embargo", 0.02)
        ctx.write(NOTE, ["published"])
        return {"rows": sum(doubled), "by": review["by"]}

    def define(function, **settings):
        kind = jobs.handler(function, **settings)
        make_kind(conn, kind.job_kind, **kind.kind_settings)
        return kind

    for name in jobs:
        make_kind(conn, name, max_attempts=1)
    yield SimpleNamespace(
        jobs=jobs, ran=ran, define=define, double=double, publish=publish, publish_async=publish_async
    )
    conn.execute("drop table note")


@pytest.fixture
def pooled(pg_server, dsn):
    """The database behind PgBouncer, with fewer connections than a runner has."""
    with pgbouncer(pg_server.server, servers=2) as port:
        yield through(dsn, port)


@pytest.fixture(params=["runner", pytest.param("pooler", marks=pytest.mark.slow), "run_due"])
def run_all(request, conn, dsn, app):
    if request.param == "runner":
        return lambda: drain(dsn, dict(app.jobs))
    if request.param == "pooler":
        pooled = request.getfixturevalue("pooled")
        return lambda: drain(pooled, dict(app.jobs), pooler=True)

    def run():
        with conn.transaction():
            run_due(conn, app.jobs, raise_errors=False)

    return run


def notes(conn):
    return value(conn, "select coalesce(array_agg(text order by text), '{}') from note")


@pytest.mark.parametrize("count", [0, 3])
@pytest.mark.parametrize("name", ["publish", "publish_async"])
def test_runner_runs_a_workflow_without_polling(conn, dsn, app, name, count, monkeypatch):
    for module, constant in [(schedule_timer, "POLL_SECONDS"), (schedule_timer, "MAX_SECONDS")]:
        monkeypatch.setattr(module, constant, 3600)
    with serving(dsn, dict(app.jobs), concurrency=1):
        job_id = getattr(app, name).enqueue(conn, count)
        eventually(lambda: notes(conn) == ["begun", "loaded"])
        assert (job(conn, job_id)["status"], job(conn, job_id)["attempts"]) == ("pending", 0)
        assert app.jobs.signal(conn, "review", {"by": "steward"}) is True
        assert app.jobs.signal(conn, "review", value={"by": "other"}) is False
        eventually(lambda: statuses(conn) == {"done": 2 + count})
    assert app.jobs.status(conn, job_id).result == {"rows": count * (count - 1), "by": "steward"}
    assert (sorted(app.ran), notes(conn)) == (list(range(count)), ["begun", "loaded", "published"])
    assert violations(conn) == {}


@pytest.mark.parametrize("ends", ["during a poll", "before its claim is over"])
def test_runner_polls_while_children_run_in_case_their_ends_do_not_notify(conn, dsn, app, monkeypatch, ends):
    """Either way, the fetcher next looks at its jobs when it has none."""
    monkeypatch.setattr(schedule_timer, "MAX_SECONDS", 3600)
    monkeypatch.setattr(schedule_timer, "POLL_SECONDS", 0.05)
    monkeypatch.setattr(claim_timer, "LONGEST_POLL_SECONDS", 0.05)
    started, may_end = threading.Event(), threading.Event()
    run, start, fetchers = fetcher.fire_schedules, fetcher.Fetcher._start, []

    def let_jobs_end():
        may_end.set()
        eventually(lambda: fetchers[0]._leases.count == 0)

    def run_slowly(session, timer, **options):
        jobs = run(session, timer, **options)
        if started.is_set() and not may_end.is_set():
            let_jobs_end()
        return jobs

    def start_slowly(self, leases):
        fetchers[:] = [self]
        start(self, leases)
        if leases and ends == "before its claim is over":
            let_jobs_end()

    monkeypatch.setattr(fetcher, "fire_schedules", run_slowly)
    monkeypatch.setattr(fetcher.Fetcher, "_start", start_slowly)

    @app.define
    def child():
        started.set()
        may_end.wait(60)

    @app.define
    def parent(ctx):
        return ctx.wait("one", child.new())

    with serving(psycopg.conninfo.make_conninfo(dsn, options="-c mdm.notify=off"), dict(app.jobs)):
        eventually(lambda: fetchers[0]._wakeups.schedules.due_at > monotonic() + 60)  # the polls of its start are over
        parent.enqueue(conn)
        eventually(lambda: statuses(conn) == {"done": 2})


@pytest.mark.slow
def test_two_runners_share_workflows_behind_a_pooler_under_an_old_snapshot(conn, connect, pooled, app):
    """Neither runner is notified, and their statements meet on the same two server connections."""

    @app.define
    def order(ctx, number: int):
        ctx.write(NOTE, [f"begun {number}"])
        parts = ctx.wait("parts", [app.double.new(number), app.double.new(1)])
        review = ctx.wait("review", Signal(f"review-{number}"))
        ctx.sleep("embargo", "20ms")
        ctx.write(NOTE, [f"ended {number}"])
        return sum(parts) + review

    backup = connect()
    backup.execute("begin isolation level repeatable read; select count(*) from mdm.aa_job")
    numbers = range(30)
    config = {"target": Target(pooled, pooler=True), "listen": None, "concurrency": 3}
    with serving(pooled, dict(app.jobs), **config), serving(pooled, dict(app.jobs), **config):
        job_ids = [order.options(lock_key=f"k{number % 4}").enqueue(conn, number) for number in numbers]
        eventually(lambda: statuses(conn) == {"done": 60, "pending": 30})
        with psycopg.connect(pooled, autocommit=True, prepare_threshold=None) as steward:
            for number in numbers:
                app.jobs.signal(steward, f"review-{number}", 100)
        eventually(lambda: statuses(conn) == {"done": 90})
    backup.close()
    assert [app.jobs.status(conn, job_id).result for job_id in job_ids] == [2 * number + 102 for number in numbers]
    assert sorted(app.ran) == sorted([*numbers, *[1] * 30])
    assert len(notes(conn)) == 60
    assert violations(conn) == {}


@pytest.mark.parametrize("other_commits", ["before", "after"])
def test_drain_runs_a_parent_whose_wait_another_runner_has_ended(conn, connect, dsn, app, monkeypatch, other_commits):
    """The other runner comes between the empty claim and this runner's own look at the waits."""
    competitor = connect(autocommit=False)
    run = fetcher.fire_schedules

    def run_beside_other(session, timer, **options):
        value(competitor, "select mdm.close_batches()")
        if other_commits == "before":
            competitor.commit()
        jobs = run(session, timer, **options)
        competitor.commit()
        return jobs

    @app.define
    def parent(ctx):
        return ctx.wait("one", app.double.new(1))

    monkeypatch.setattr(schedule_timer, "POLL_SECONDS", 3600)
    monkeypatch.setattr(fetcher, "fire_schedules", run_beside_other)
    parent.enqueue(conn)
    drain(dsn, dict(app.jobs))
    assert statuses(conn) == {"done": 2}


@pytest.mark.parametrize("way", ["run_due", "eager", "run", "call"])
@pytest.mark.parametrize("name", ["publish", "publish_async"])
def test_helpers_run_the_whole_workflow(conn, app, name, way):
    kind = getattr(app, name)
    signal = {"by": "steward"}
    with conn.transaction():
        if way == "run_due":
            job_id = kind.enqueue(conn, 3)
            run_due(conn, app.jobs, delayed=True)
            assert app.jobs.status(conn, job_id).status == "pending"
            app.jobs.signal(conn, "review", signal)
            run_due(conn, app.jobs, delayed=True)
            result = app.jobs.status(conn, job_id).result
        elif way == "eager":
            with eager():
                job_id = kind.enqueue(conn, 3)
                app.jobs.signal(conn, "review", signal)
            result = app.jobs.status(conn, job_id).result
        elif way == "run":
            app.jobs.signal(conn, "review", signal)
            result = kind.run(conn, 3)
        else:
            result = call(kind, {"count": 3}, FakeContext(conn, signals={"review": signal}))
        result = asyncio.run(result) if asyncio.iscoroutine(result) else result
    assert (result, app.ran, notes(conn)) == ({"rows": 6, "by": "steward"}, [0, 1, 2], ["begun", "loaded", "published"])


@pytest.mark.parametrize(
    ("name", "argument"), [("CLAIM", "[]"), ("CLAIM_MORE", "{}"), ("SKIP_DELAYS", "{}"), ("END_WAIT", "{}")]
)
def test_statements_of_the_helpers_stay_below_the_cost_of_jit(conn, name, argument):
    [plan] = value(conn, "explain (format json) " + getattr(testing_queries, name).format("%s"), argument)
    assert plan["Plan"]["Total Cost"] < 100_000


def test_direct_call_times_out_an_unsent_signal_and_reports_children_as_a_runner_would(app):
    assert call(app.publish, {"count": 1}) == "timeout"

    @app.define
    def parent(ctx, numbers: list[int]):
        ctx.wait("load", [app.double.options(key=str(number)).new(number) for number in numbers])
        ctx.wait("never", Signal("never"))

    with pytest.raises(WaitFailed, match=r"\(1 of 3 ended badly\): a job is dead: ValueError") as raised:
        parent.run([1, 1, -1])
    assert (app.ran, type(raised.value.__cause__)) == ([0, 1, -1], ValueError)
    with pytest.raises(RuntimeError, match="the signal 'never' has not been sent"):
        call(parent, {"numbers": []})


def test_uncaught_failure_kills_the_parent_and_a_replay_repeats_only_that_child(conn, app, run_all):
    broken = [True]

    @app.define
    def flaky():
        if broken:
            raise PermanentError("not yet")
        return "repaired"

    def parent(ctx):
        ctx.write(NOTE, ["once"])
        return ctx.wait("both", [app.double.new(1), flaky.new()])

    job_id = app.define(parent, max_attempts=5).enqueue(conn)
    run_all()
    assert (job(conn, job_id)["status"], job(conn, job_id)["attempts"]) == ("dlq", 1)
    assert job(conn, job_id)["last_error"] == (
        f"WaitFailed: wait 'both' (1 of 2 ended badly): job {job_id + 2} is dead: PermanentError: not yet"
    )
    broken.clear()
    sql_call(conn, "replay_job", job_id=job_id)
    run_all()
    assert (app.jobs.status(conn, job_id).result, app.ran, notes(conn)) == ([2, "repaired"], [1], ["once"])


@pytest.mark.parametrize("caught", [Exception, BaseException])
def test_wait_cannot_be_swallowed(conn, app, run_all, caught):
    @app.define
    def parent(ctx):
        result = "swallowed"
        try:
            with contextlib.suppress(caught):
                result = ctx.wait("one", app.double.new(4))
        finally:
            with contextlib.suppress(caught):
                ctx.write(NOTE, [str(result)])
        return result

    job_id = parent.enqueue(conn)
    run_all()
    assert (app.jobs.status(conn, job_id).result, notes(conn)) == (8, ["8"])


def test_concurrent_waits_of_an_async_handler_take_turns(conn, app, run_all):
    @app.define
    async def parent(ctx):
        ctx.write(NOTE, ["once"])
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(ctx.wait(f"n{n}", app.double.new(n))) for n in range(3)]
        return [task.result() for task in tasks]

    job_id = parent.enqueue(conn)
    run_all()
    assert (app.jobs.status(conn, job_id).result, sorted(app.ran)) == ([0, 2, 4], [0, 1, 2])


def test_waits_of_several_threads_suspend_the_job_once(conn, dsn, app, monkeypatch):
    both = threading.Barrier(2)
    complete_history = Workflow._complete_history
    runs = []

    def load_together(context):
        both.wait(60)
        complete_history(context)

    @app.define
    def parent(ctx):
        runs.append(1)
        with ThreadPoolExecutor(2) as threads:
            return list(threads.map(lambda n: ctx.wait(f"n{n}", app.double.new(n)), [1, 2]))

    monkeypatch.setattr(Workflow, "_complete_history", load_together)
    job_id = parent.enqueue(conn)
    with serving(dsn, dict(app.jobs)):
        eventually(lambda: statuses(conn) == {"done": 3})
    assert (app.jobs.status(conn, job_id).result, len(runs)) == ([2, 4], 3)


def test_wait_that_was_empty_must_stay_empty_and_steps_run_once(conn, app, run_all):
    lists = [[], [app.double.new(9)], []]
    steps = []

    def write_in_chunk(ctx):
        steps.append(1)
        with ctx.chunk() as chunk:
            chunk.connection.execute(NOTE, ["chunk"])

    @app.define
    def parent(ctx):
        ctx.step("chunk", lambda: write_in_chunk(ctx))
        ctx.write(NOTE, ["before"])
        ctx.progress(1, 2)
        return [ctx.wait("changing", lists.pop(0)), ctx.wait("one", app.double.new(1))]

    job_id = parent.enqueue(conn)
    run_all()
    assert "wait 'changing' was for 0 items, and is now for 1" in job(conn, job_id)["last_error"]
    sql_call(conn, "replay_job", job_id=job_id)
    run_all()
    assert (app.jobs.status(conn, job_id).result, notes(conn), steps) == ([[], 2], ["before", "chunk"], [1])


@pytest.mark.parametrize(
    ("change", "told"), [("skips", "has skipped wait 'poll'"), ("writes more", "2 statements were recorded before")]
)
def test_run_that_takes_another_path_cannot_repeat_a_write(conn, app, run_all, change, told):
    runs = []

    @app.define
    def parent(ctx):
        runs.append(1)
        for number in range(len(runs) if change == "writes more" else 1):
            ctx.write(NOTE, [f"run {len(runs)}, write {number}"])
        if len(runs) == 1 or change == "writes more":
            ctx.wait("poll", app.double.new(1))

    job_id = parent.enqueue(conn)
    run_all()
    assert (notes(conn), job(conn, job_id)["status"]) == (["run 1, write 0"], "dlq")
    assert told in job(conn, job_id)["last_error"]


def test_caught_refusal_still_fails_the_job(conn, app, run_all):
    @app.define
    def parent(ctx):
        for number in range(1 + len(app.ran)):
            ctx.write(NOTE, [f"{len(app.ran)} children, write {number}"])
        with contextlib.suppress(Exception):
            ctx.wait("one", app.double.new(1))

    job_id = parent.enqueue(conn)
    run_all()
    assert (notes(conn), job(conn, job_id)["status"]) == (["0 children, write 0"], "dlq")
    assert "2 statements were recorded before" in job(conn, job_id)["last_error"]


def test_write_in_progress_in_another_thread_does_not_slip_into_a_wait(conn, app, run_all, monkeypatch):
    capturing, ended = threading.Event(), threading.Event()
    capture = writes.capture

    def slow_capture(*statement):
        capturing.set()
        ended.wait(60)
        return capture(*statement)

    @app.define
    def parent(ctx):
        capturing.clear()
        ended.clear()
        with ThreadPoolExecutor(1) as thread:
            thread.submit(ctx.write, NOTE, [f"after {len(app.ran)} children"])
            assert capturing.wait(60)
            try:
                ctx.wait("one", app.double.new(1))
            finally:
                ended.set()

    monkeypatch.setattr(writes, "capture", slow_capture)
    parent.enqueue(conn)
    run_all()
    assert (statuses(conn), notes(conn)) == ({"done": 2}, ["after 1 children"])


def test_polling_loop_may_skip_its_waits_and_write_afterwards(conn, app, run_all):
    @app.define
    def parent(ctx):
        if not app.ran:
            ctx.wait("poll", app.double.new(1))
        ctx.write(NOTE, ["ready"])

    parent.enqueue(conn)
    run_all()
    assert (notes(conn), statuses(conn)) == (["ready"], {"done": 2})


def test_other_tasks_lose_no_step_or_write_to_a_wait(conn, app, run_all):
    sent = []

    async def send():
        await asyncio.sleep(0.02)
        sent.append(1)

    @app.define
    async def parent(ctx):
        async def late_wait():
            await asyncio.sleep(0.01 if sent else 0)
            await ctx.wait("one", app.double.new(1))

        async def write_after_step():
            await ctx.step("send", send)
            await asyncio.sleep(0 if app.ran else 30)
            ctx.write(NOTE, ["sent"])

        async with asyncio.TaskGroup() as group:
            group.create_task(write_after_step())
            group.create_task(late_wait())

    parent.enqueue(conn)
    run_all()
    assert (sent, notes(conn), statuses(conn)) == ([1], ["sent"], {"done": 2})


@pytest.mark.parametrize("is_async", [False, True])
def test_step_in_another_thread_is_saved_before_the_job_waits(conn, app, run_all, is_async):
    started = threading.Event()
    runs = []

    def send(ctx):
        runs.append(1)
        with ctx.chunk() as chunk:
            started.set()
            chunk.connection.execute("select pg_sleep(0.05)")
            chunk.connection.execute(NOTE, ["sent"])

    def plain(ctx):
        with ThreadPoolExecutor(1) as thread:
            sent = thread.submit(ctx.step, "send", lambda: send(ctx))
            assert started.wait(60)
            if app.ran:
                sent.result()
            return ctx.wait("one", app.double.new(1))

    async def concurrent(ctx):
        sent = asyncio.create_task(asyncio.to_thread(ctx.step, "send", lambda: send(ctx)))
        await (sent if app.ran else asyncio.to_thread(started.wait, 60))
        return await ctx.wait("one", app.double.new(1))

    job_id = app.define(concurrent if is_async else plain).enqueue(conn)
    run_all()
    assert (app.jobs.status(conn, job_id).result, runs, notes(conn)) == (2, [1], ["sent"])


def test_tasks_inherit_the_writes_before_them_and_add_their_own(conn, app, run_all):
    @app.define
    async def parent(ctx):
        async def branch():
            ctx.write(NOTE, ["branch"])
            return await ctx.wait("one", app.double.new(1))

        ctx.write(NOTE, ["root"])
        [result] = await asyncio.gather(branch())
        ctx.write(NOTE, [f"got {result}"])
        await ctx.wait("two", app.double.new(2))

    parent.enqueue(conn)
    run_all()
    assert (notes(conn), statuses(conn)) == (["branch", "got 2", "root"], {"done": 3})


@pytest.mark.parametrize("way", ["run", "call"])
def test_direct_call_of_another_kind_keeps_the_callers_writes_its_own(conn, app, way):
    @app.define
    def helper(ctx):
        ctx.write(NOTE, ["helper"])

    @app.define
    def parent(ctx):
        ctx.write(NOTE, ["parent"])
        helper.run(conn)
        return ctx.wait("one", app.double.new(1))

    with conn.transaction():
        assert (parent.run(conn) if way == "run" else call(parent, {}, FakeContext(conn))) == 2
    assert notes(conn) == ["helper", "parent"]


def test_direct_call_does_not_take_its_own_limits_for_a_childs_failure(app):
    @app.define
    def child(ctx):
        ctx.wait("review", Signal("review"))

    @app.define
    def parent(ctx):
        with contextlib.suppress(WaitFailed):
            ctx.wait("one", child.new())

    with pytest.raises(RuntimeError, match="a direct call cannot wait"):
        call(parent, {})


@pytest.mark.parametrize("way", ["run", "call"])
def test_direct_child_has_its_tenant_and_loses_its_writes_if_it_fails(conn, app, way):
    tenant = make_tenant(conn)

    @app.define
    def child(job, ctx):
        ctx.connection().execute(NOTE, ["partial"])
        raise ValueError(job.tenant_id)

    @app.define
    def parent(ctx):
        try:
            ctx.wait("one", (child.options(tenant_id=tenant) if way == "run" else child).new())
        except WaitFailed as error:
            ctx.write(NOTE, [error.outcomes[0].error])

    with conn.transaction():
        parent.run(conn) if way == "run" else call(parent, {}, FakeContext(conn), tenant_id=tenant)
    assert notes(conn) == [f"ValueError: {tenant}"]


def test_failed_write_enqueues_no_child(conn, app, run_all):
    conn.execute(NOTE, ["begun"])
    job_id = app.publish.enqueue(conn, 1)
    run_all()
    assert (statuses(conn), "UniqueViolation in write()" in job(conn, job_id)["last_error"]) == ({"dlq": 1}, True)


@pytest.mark.parametrize("result", ["x" * 2**20, object()], ids=["large", "not JSON"])
def test_dropped_result_is_an_error_for_the_parent(conn, app, run_all, result):
    @app.define
    def child():
        return result

    @app.define
    def parent(ctx):
        ctx.wait("one", child.new())

    job_id = parent.enqueue(conn)
    run_all()
    assert f"job {job_id + 1} has no result: the result " in job(conn, job_id)["last_error"]
    assert app.jobs.status(conn, job_id + 1).result is None


def in_connection(ctx, child):
    ctx.connection().execute(NOTE, ["lost"])
    ctx.wait("one", child)


def after_chunk(ctx, child):
    with ctx.chunk():
        pass
    ctx.wait("one", child)


async def unawaited(ctx, child):
    ctx.wait("one", child).close()


async def beside_writing_task(ctx, child):
    """In the next run, the step returns at once, and the write may come before or after the wait."""

    async def charge():
        ctx.write(NOTE, [await ctx.step("charge", lambda: "charged")])

    await asyncio.gather(charge(), ctx.wait("one", child))


async def beside_waiting_task(ctx, child):
    """The second wait must not hide the refusal of the first."""

    async def branch(name):
        ctx.write(NOTE, [name])
        await ctx.wait(name, child)

    await asyncio.gather(branch("a"), branch("b"))


def after_writing_thread(ctx, child):
    with ThreadPoolExecutor(1) as thread:
        thread.submit(ctx.write, NOTE, ["lost"])
    ctx.wait("one", child)


def test_direct_call_refuses_another_tasks_write_before_a_wait(app):
    @app.define
    async def parent(ctx):
        await beside_writing_task(ctx, app.double.new(1))

    with pytest.raises(PermanentError, match="write them in the task that waits"):
        asyncio.run(call(parent, {}))


@pytest.mark.parametrize(
    ("mistake", "told"),
    [
        (in_connection, "before a wait, use ctx.write()"),
        (after_chunk, "put the chunk in ctx.step()"),
        (beside_writing_task, "write them in the task that waits"),
        (beside_waiting_task, "write them in the task that waits"),
        (after_writing_thread, "write them in the task that waits"),
        (unawaited, "a wait was never awaited"),
        (lambda ctx, child: ctx.step("outer", lambda: ctx.wait("one", child)), "wait() inside a step"),
        (lambda ctx, child: [ctx.wait("one", []) for _ in range(2)], "wait 'one' is used twice"),
        (lambda ctx, child: ctx.wait("", child), "the wait name '' has 0 bytes"),
        (lambda ctx, child: ctx.wait("one", "double"), "takes a job from `new`"),
        (lambda ctx, child: ctx.wait("one", child, timeout="soon"), "timeout="),
        (lambda ctx, child: ctx.wait("one", Signal("")), "a text of 1 to 255 bytes"),
        (lambda ctx, child: ctx.sleep("1h", None), "needs a name and a duration"),
    ],
)
def test_mistakes_are_refused_with_a_remedy(conn, app, run_all, mistake, told):
    @app.define
    def parent(ctx):
        return mistake(ctx, app.double.new(1))

    job_id = parent.enqueue(conn)
    run_all()
    assert (statuses(conn), notes(conn)) == ({"dlq": 1}, [])
    assert told in job(conn, job_id)["last_error"]


def test_refused_wait_fails_only_its_own_job_in_a_shared_commit(conn, dsn, app):
    ours, theirs = make_tenant(conn), make_tenant(conn)

    def parent(ctx, number: int):
        ctx.write(NOTE, [str(number)])
        child = {3: {"job_kind": "nope"}, 5: app.double.options(tenant_id=theirs).new(5)}.get(number)
        if number % 2:
            ctx.wait("one", child or app.double.new(number))

    kind = app.define(parent, max_attempts=2).options(tenant_id=ours)
    ids = app.jobs.enqueue_many(conn, [kind.new(number) for number in range(8)])
    drain(dsn, dict(app.jobs), concurrency=8)
    assert (notes(conn), sorted(app.ran)) == (list("012467"), [1, 7])
    unknown, foreign = job(conn, ids[3]), job(conn, ids[5])
    assert (unknown["status"], foreign["status"]) == ("pending", "dlq")
    assert unknown["last_error"].startswith("wait 'one' was refused: unknown job kind 'nope'")
    assert "Children get the tenant of their parent" in foreign["last_error"]


def test_shared_commit_takes_a_limited_number_of_children(conn, dsn, app, monkeypatch):
    monkeypatch.setattr(committer, "MAX_SHARED_WAIT", 1000)
    everybody = threading.Barrier(8)

    @app.define
    def parent(ctx):
        everybody.wait(60)
        ctx.wait("parts", [{"job_kind": "double", "payload": {"padding": "x" * 600}}])

    app.jobs.enqueue_many(conn, [parent.new()] * 8)
    drain(dsn, {"parent": app.jobs["parent"]}, concurrency=8)
    by_commit = conn.execute("select count(*) from mdm.aa_job where job_kind = 'double' group by xmin::text").fetchall()
    assert (sum(children for (children,) in by_commit), max(by_commit) <= (2,)) == (8, True)


def test_bulk_handler_can_be_a_child_of_a_large_fan_out(conn, app, run_all):
    item = make_dataclass("Item", [("number", int), ("padding", str)])

    @app.jobs.bulk(item, size=100)
    def square(items):
        return [each.number**2 for each in items]

    @app.define
    def parent(ctx):
        return sum(ctx.wait("all", [square.new(number, "x" * 1000) for number in range(100)]))

    make_kind(conn, "square")
    job_id = parent.enqueue(conn)
    run_all()
    assert app.jobs.status(conn, job_id).result == sum(number**2 for number in range(100))


def test_results_that_a_bulk_child_drops_are_an_error_for_the_parent(conn, app, run_all):
    @app.jobs.bulk(make_dataclass("Item", [("number", int)]))
    def square(items):
        return {"count": len(items)}

    @app.define
    def parent(ctx):
        ctx.wait("one", square.new(1))

    make_kind(conn, "square")
    job_id = parent.enqueue(conn)
    run_all()
    assert "has no result: a bulk handler returns None, or a list" in job(conn, job_id)["last_error"]


def test_signal_needs_a_key_and_at_most_one_value(conn, app):
    for arguments in [(), ("key", 1, 2)]:
        with pytest.raises(TypeError, match="takes a key and a value"):
            app.jobs.signal(conn, *arguments)
