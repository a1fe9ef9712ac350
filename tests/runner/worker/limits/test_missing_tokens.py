"""A missing token neither repeats nor skips a call to the provider."""

import asyncio
import re
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from inspect import iscoroutinefunction
from pathlib import Path
from time import monotonic

import psycopg
import pytest

from factories.jobs import KIND, call, enqueue, job, make_kind, make_tenant, rows, statuses, value
from factories.limits import largest_burst, pass_time
from jobrunner import Context, Jobs, testing
from jobrunner.db.connect import Target
from jobrunner.db.shared import SharedSessions
from jobrunner.worker.config import Mode
from jobrunner.worker.limits.local_rates import Cap
from runnerkit import drain, eventually, run, serving

GUIDE = Path(__file__).parents[4] / "docs/write-jobs/rate-limits.md"
HOUR = 3600
CALLS = range(3)


def pay(ctx, send, number):
    ctx.take_token()
    send(number)


async def pay_async(ctx, send, number):
    await ctx.take_token()
    await asyncio.sleep(0.03)  # a task that is cancelled here has used its token in vain
    send(number)
    await asyncio.sleep(0.03)  # and here it would repeat its call


def no_steps(ctx, send):
    for number in CALLS:
        pay(ctx, send, number)


def inside_steps(ctx, send):
    for number in CALLS:
        ctx.step(str(number), partial(pay, ctx, send, number))


def before_steps(ctx, send):
    for number in CALLS:
        ctx.take_token()
        ctx.step(str(number), partial(send, number))


def step_after_each_call(ctx, send):
    for number in CALLS:
        pay(ctx, send, number)
        ctx.step(str(number), lambda: None)


def chunk_after_each_call(ctx, send):
    for number in CALLS:
        pay(ctx, send, number)
        with ctx.chunk() as chunk:
            chunk.connection.execute("select")


def call_before_steps(ctx, send):
    pay(ctx, send, 0)
    for number in CALLS[1:]:
        ctx.step(str(number), partial(pay, ctx, send, number))


def calls_after_replayed_step(ctx, send):
    ctx.step("0", partial(pay, ctx, send, 0))
    for number in CALLS[1:]:
        pay(ctx, send, number)


def all_in_one_step(ctx, send):
    ctx.step("all", partial(no_steps, ctx, send))


def nested_steps(ctx, send):
    ctx.step("all", partial(inside_steps, ctx, send))


def failed_step(ctx, send):
    def fail():
        pay(ctx, send, 0)
        raise ValueError("the provider refuses this number")

    with suppress(ValueError):
        ctx.step("0", fail)
    for number in CALLS[1:]:
        ctx.step(str(number), partial(pay, ctx, send, number))


def catches_around_steps(ctx, send):
    for number in CALLS:
        with suppress(BaseException):
            ctx.step(str(number), partial(pay, ctx, send, number))


def catches_inside_steps(ctx, send):
    def attempt(number):
        with suppress(BaseException):
            pay(ctx, send, number)

    for number in CALLS:
        ctx.step(str(number), partial(attempt, number))


def catches_and_finishes(ctx, send):
    with suppress(BaseException):
        inside_steps(ctx, send)
    with ctx.chunk() as chunk:
        chunk.finish()


def catches_and_waits(ctx, send):
    with suppress(BaseException):
        inside_steps(ctx, send)
    ctx.sleep("rest", 0)


def catches_and_fails(ctx, send):
    try:
        inside_steps(ctx, send)
    except BaseException as error:
        raise ValueError("could not send") from error


def own_loop(ctx, send):
    async def main():
        ctx.take_token()
        send(0)
        for number in CALLS[1:]:
            await asyncio.to_thread(pay, ctx, send, number)

    asyncio.run(main())


async def async_no_steps(ctx, send):
    for number in CALLS:
        await pay_async(ctx, send, number)


async def async_in_threads(ctx, send):
    for number in CALLS:
        await asyncio.to_thread(pay, ctx, send, number)


async def async_generator(ctx, send):
    async def pages():
        for number in CALLS:
            await ctx.take_token()
            yield number

    async for number in pages():
        send(number)


async def async_gathers_tokens(ctx, send):
    await asyncio.gather(*(ctx.take_token() for _ in CALLS))
    for number in CALLS:
        send(number)


async def async_cancels_tokens(ctx, send):
    for number in CALLS:
        with suppress(TimeoutError):
            await asyncio.wait_for(ctx.take_token(), 0)  # this cancels its task before that starts
        await pay_async(ctx, send, number)


async def async_cancels_spare_token(ctx, send):
    await async_no_steps(ctx, send)
    asyncio.create_task(ctx.take_token()).cancel()  # the handler returns before the task learns of it


async def async_closes_tokens(ctx, send):
    for number in CALLS:
        ctx.take_token().close()
        await pay_async(ctx, send, number)


async def async_inside_steps(ctx, send):
    for number in CALLS:
        await ctx.step(str(number), partial(pay_async, ctx, send, number))


async def async_task_group(ctx, send):
    async with asyncio.TaskGroup() as group:
        for number in CALLS:
            group.create_task(ctx.step(str(number), partial(pay_async, ctx, send, number)))


async def async_task_group_in_threads(ctx, send):
    async with asyncio.TaskGroup() as group:
        for number in CALLS:
            group.create_task(ctx.step(str(number), partial(asyncio.to_thread, pay, ctx, send, number)))


async def async_gathers_errors(ctx, send):
    steps = [ctx.step(str(number), partial(pay_async, ctx, send, number)) for number in CALLS]
    await asyncio.gather(*steps, return_exceptions=True)


SHAPES = [
    no_steps,
    inside_steps,
    before_steps,
    step_after_each_call,
    chunk_after_each_call,
    call_before_steps,
    calls_after_replayed_step,
    all_in_one_step,
    nested_steps,
    failed_step,
    catches_around_steps,
    catches_inside_steps,
    catches_and_finishes,
    catches_and_waits,
    catches_and_fails,
    own_loop,
    async_no_steps,
    async_in_threads,
    async_gathers_tokens,
    async_cancels_tokens,
    async_cancels_spare_token,
    async_closes_tokens,
    async_inside_steps,
    async_task_group,
    async_task_group_in_threads,
    async_gathers_errors,
]


def handlers_of(shape, calls):
    """Each call appends its job's ID and its number to `calls`."""

    def plain(job, ctx):
        return shape(ctx, lambda number: calls.append((job.id, number)))

    async def on_loop(job, ctx):
        await plain(job, ctx)

    return {KIND: on_loop if iscoroutinefunction(shape) else plain}


def limit(conn, where, per_second, burst=1, **settings):
    """Set a rate, and return a tenant that it covers, and the runner's options."""
    if where.startswith("max_rate"):
        settings |= {where: f"{round(per_second * HOUR)}/h", where.replace("max_rate", "burst"): burst}
    make_kind(conn, KIND, **settings)
    own = {"rate_limit": {KIND: {"rps": per_second, "burst": burst}}} if where == "tenant" else {}
    return make_tenant(conn, metadata=own), {"caps": {KIND: Cap(per_second, burst)}} if where == "cap" else {}


def await_waiting(runner, count=1):
    eventually(lambda: sum(lease.has_waited_for_token for lease in runner.pool._leases.held) == count)


@pytest.mark.parametrize("where", ["max_rate", pytest.param("cap", marks=pytest.mark.slow)])
@pytest.mark.parametrize("shape", SHAPES)
def test_each_call_is_made_once_under_a_burst_of_one(conn, dsn, shape, where):
    tenant, options = limit(conn, where, 10, max_attempts=1)
    ids = [enqueue(conn, tenant_id=tenant) for _ in range(2)]
    calls = []
    with serving(dsn, handlers_of(shape, calls), concurrency=4, **options):
        eventually(lambda: len(calls) > 6 or not statuses(conn).keys() & {"pending", "running"})
    assert sorted(calls) == [(job_id, number) for job_id in ids for number in CALLS]
    assert statuses(conn) == {"done": 2}


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--processes=1", "--cap=send_invoice=5/1")], ids=" ".join)
def test_examples_of_the_guide_make_each_call_once(conn, dsn, tmp_path, options):
    blocks = re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    source = "\n\n".join(block for block in blocks if "take_token" in block)
    assert source.count("@jobs.handler") == source.count("burst=1)") == 2
    (tmp_path / "billing.py").write_text(source.replace("print(action, subject)", "print(f'{action} {subject};')"))
    assert run(dsn, "migrate", "--handlers=billing", PYTHONPATH=str(tmp_path))[0] == 0
    for number in CALLS:
        enqueue(conn, "send_invoice", {"invoice_id": number})
        enqueue(conn, "send_reminders", {"customers": [f"{name}{number}" for name in "abc"]})
    code, out, log = run(dsn, "--handlers=billing", "--drain-all", *options, PYTHONPATH=str(tmp_path))
    assert code == 0, log
    actions = ("create ", "send ", "remind a", "remind b", "remind c")
    assert Counter(re.findall(r"(\w+ \w+);", out)) == {f"{each}{number}": 1 for each in actions for number in CALLS}
    assert statuses(conn) == {"done": 6}


@pytest.mark.slow
@pytest.mark.parametrize("where", ["max_rate", "max_rate_per_tenant", "tenant", "cap"])
def test_job_that_waits_goes_before_new_jobs_and_keeps_to_the_rate(conn, dsn, where):
    tenant, options = limit(conn, where, 2)
    first, _ = [enqueue(conn, tenant_id=tenant) for _ in range(2)]
    calls = []

    def handler(job, ctx):
        no_steps(ctx, lambda number: calls.append((job.id, monotonic())))

    with serving(dsn, {KIND: handler}, concurrency=4, **options):
        eventually(lambda: statuses(conn) == {"done": 2})
    assert [job_id == first for job_id, _ in calls] == [True] * 3 + [False] * 3
    assert largest_burst([at for _, at in calls], 2) < 2


@pytest.mark.parametrize("shape", [inside_steps, nested_steps, async_inside_steps, async_task_group])
def test_handler_with_tokens_in_steps_frees_its_worker_at_a_slow_rate(conn, dsn, shape):
    job_id = enqueue(conn, tenant_id=limit(conn, "max_rate", 1 / HOUR)[0])
    calls = []
    drain(dsn, handlers_of(shape, calls), mode=Mode.ONCE)
    assert len(calls) == 1
    assert (job(conn, job_id)["status"], job(conn, job_id)["attempts"]) == ("pending", 0)


@pytest.mark.parametrize("style", ["give_way", "in chunk", "caught in chunk"])
def test_handler_with_chunks_frees_its_worker_at_a_slow_rate(conn, dsn, style):
    conn.execute("create table sent (number int)")
    enqueue(conn, tenant_id=limit(conn, "max_rate", 1 / HOUR)[0])
    calls = []

    def handler(job, ctx):
        for number in CALLS[value(conn, "select count(*) from sent") :]:
            if style == "give_way":
                ctx.give_way()
                ctx.take_token()
            with ctx.chunk() as chunk, suppress(*[BaseException] * (style == "caught in chunk")):
                chunk.connection.execute("insert into public.sent values (%s)", [number])
                if style != "give_way":
                    ctx.take_token()
            calls.append(number)

    for expected in CALLS:
        drain(dsn, {KIND: handler}, mode=Mode.ONCE)
        assert calls == [*CALLS[: expected + 1]]
        pass_time(conn, HOUR + 1)
    assert statuses(conn) == {"done": 1}


@pytest.mark.parametrize("place", ["step", "chunk"])
def test_handler_that_records_each_items_failure_skips_none(conn, dsn, place):
    enqueue(conn, tenant_id=limit(conn, "max_rate", 1 / HOUR)[0])
    calls = []
    failed = []

    def handler(job, ctx):
        for number in CALLS[len(calls) + len(failed) :]:
            try:
                if place == "step":
                    ctx.step(str(number), partial(pay, ctx, calls.append, number))
                else:
                    with ctx.chunk():
                        ctx.take_token()
                    calls.append(number)
            except Exception:
                failed.append(number)

    for _ in CALLS:
        drain(dsn, {KIND: handler}, mode=Mode.ONCE)
        pass_time(conn, HOUR + 1)
    assert calls == [*CALLS]
    assert statuses(conn) == {"done": 1}


@pytest.mark.slow
@pytest.mark.parametrize("where", ["max_rate_per_tenant", "tenant"])
@pytest.mark.parametrize(("burst", "settings"), [(1, {}), (3, {}), (4, {"max_running_per_tenant": 3})])
def test_one_slow_tenants_waiting_jobs_leave_workers_for_the_others(conn, dsn, where, burst, settings):
    slow, _ = limit(conn, where, 1 / HOUR, burst, **settings)
    free = make_tenant(conn)
    call(conn, "set_tenant_limit", tenant_id=free, job_kind=KIND, settings={"rps": 100})
    with conn.transaction():
        for _ in range(12):
            enqueue(conn, tenant_id=slow)
    calls = []
    with serving(dsn, handlers_of(no_steps, calls), concurrency=4) as runner:
        await_waiting(runner, min(burst, 3))
        for _ in range(3):
            enqueue(conn, tenant_id=free)
        eventually(lambda: statuses(conn).get("done") == 3)
        assert statuses(conn)["running"] >= min(burst, 3)
    assert len(calls) == len(set(calls)) == burst + 9


@pytest.mark.slow
def test_burst_that_takes_all_workers_gives_them_up_as_its_jobs_end(conn, dsn):
    slow, _ = limit(conn, "max_rate_per_tenant", 1, burst=4)
    free = make_tenant(conn)
    call(conn, "set_tenant_limit", tenant_id=free, job_kind=KIND, settings={"rps": 100})
    with conn.transaction():
        for _ in range(40):
            enqueue(conn, tenant_id=slow)
    running = set()
    counts = []

    def handler(job, ctx):
        running.add(job.id)
        counts.append(len(running))
        no_steps(ctx, lambda number: None)
        running.remove(job.id)

    with serving(dsn, {KIND: handler}, concurrency=4, grace_seconds=0.1) as runner:
        await_waiting(runner, 4)
        other = enqueue(conn, tenant_id=free)
        eventually(lambda: job(conn, other)["status"] == "done", seconds=30)
    assert len(counts) <= 6
    assert max(counts) == 4


@pytest.mark.parametrize("shape", [no_steps, async_no_steps, async_in_threads])
@pytest.mark.parametrize("end", ["cancel", "timeout", "shutdown"])
def test_job_that_waits_can_be_stopped(conn, dsn, shape, end):
    settings = {"handler_timeout": "1 second", "max_attempts": 1} if end == "timeout" else {}
    job_id = enqueue(conn, tenant_id=limit(conn, "max_rate", 1 / HOUR, **settings)[0])
    calls = []
    with serving(dsn, handlers_of(shape, calls), grace_seconds=600) as runner:
        eventually(lambda: value(conn, "select min(spare) < 0 from mdm.aa_job_bucket"))
        if end == "cancel":
            call(conn, "cancel_job", job_id=job_id)
        if end != "shutdown":
            eventually(lambda: not runner.pool._workers.busy)
            assert not runner.pool._workers.stuck
    assert calls == [(job_id, 0)]
    assert statuses(conn) == {{"cancel": "failed", "timeout": "dlq", "shutdown": "pending"}[end]: 1}
    if end == "timeout":
        assert "including its waits in take_token()" in job(conn, job_id)["last_error"]


def test_async_jobs_that_wait_hold_no_thread_of_the_application_and_no_connection(conn, dsn):
    jobs = Jobs()
    calls = []

    @jobs.handler(max_rate="1/h", burst=30)
    async def paying(ctx: Context):
        await async_no_steps(ctx, calls.append)

    async def application():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        async with jobs.running(dsn, concurrency=30, grace=0), asyncio.timeout(60):
            await asyncio.to_thread(eventually, lambda: len(calls) == 30)
            await asyncio.to_thread(eventually, lambda: value(conn, "select min(spare) < 0 from mdm.aa_job_bucket"))
            assert statuses(conn) == {"running": 30}
            assert value(conn, "select count(*) from pg_stat_activity where application_name ~ 'worker-'") == 0

    jobs.install(dsn)
    with conn.transaction():
        for _ in range(30):
            paying.enqueue(conn)
    asyncio.run(application())
    assert calls == [0] * 30


def test_async_jobs_that_wait_leave_connections_for_the_steps_of_other_kinds(conn, dsn):
    tenant, _ = limit(conn, "max_rate", 1 / HOUR, burst=12)
    for _ in range(12):
        enqueue(conn, tenant_id=tenant)
    other = make_kind(conn, "other")

    async def saves(job, ctx):
        await ctx.step("only", lambda: 1)

    blocked = "select count(*) from pg_stat_activity where wait_event_type = 'Lock' and query ~ 'request_token'"
    handlers = handlers_of(async_no_steps, []) | {other: saves}
    with serving(dsn, handlers, concurrency=13, grace_seconds=0) as runner, psycopg.connect(dsn) as slow:
        await_waiting(runner, 12)
        slow.execute("select mdm._lock_buckets_of_job(min(id)) from mdm.aa_job")
        eventually(lambda: value(conn, blocked) >= 3)
        for count in range(1, 4):
            enqueue(conn, other)
            eventually(lambda count=count: statuses(conn).get("done") == count)
        assert value(conn, blocked) == 3


@pytest.mark.parametrize(
    ("others", "are_due"), [(["large"] * 1000, True), (range(1000), False)], ids=["one tenant", "many that wait"]
)
def test_tenants_take_turns_to_ask_for_tokens(dsn, others, are_due):
    sessions = SharedSessions(Target(dsn))
    asked = []

    async def ask(tenant, is_due):
        await sessions.poll(KIND, tenant, lambda session: asked.append(tenant), is_due=is_due)

    async def crowd():
        await asyncio.gather(*(ask(tenant, are_due) for tenant in others), ask("small", True))

    with closing(sessions):
        asyncio.run(crowd())
    assert len(asked) == 1001
    assert asked.index("small") < 500


async def forgets_each(ctx, send):
    no_steps(ctx, send)


async def forgets_last(ctx, send):
    await pay_async(ctx, send, 0)
    pay(ctx, send, 1)


async def keeps_and_forgets(ctx, send):
    token = ctx.take_token()
    await asyncio.sleep(0)
    send(0)
    del token


async def assigns_each(ctx, send):
    for number in range(10):
        _ = ctx.take_token()
        await asyncio.sleep(0)
        send(number)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize(
    ("shape", "count"), [(forgets_each, 1), (forgets_last, 2), (keeps_and_forgets, 1), (assigns_each, 2)]
)
def test_token_that_is_not_awaited_stops_the_job_without_a_retry(conn, dsn, shape, count):
    job_id = enqueue(conn, make_kind(conn, KIND))
    calls = []
    drain(dsn, handlers_of(shape, calls))
    assert len(calls) == count
    assert (job(conn, job_id)["status"], job(conn, job_id)["attempts"]) == ("dlq", 1)
    assert "write `await ctx.take_token()`" in job(conn, job_id)["last_error"]


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("shape", [forgets_each, forgets_last])
def test_async_handler_that_a_test_calls_must_await_its_tokens_too(shape):
    @Jobs().handler
    async def paying(ctx: Context):
        await shape(ctx, lambda number: None)

    with pytest.raises(RuntimeError, match="never awaited"):
        asyncio.run(testing.call(paying, {}, testing.FakeContext()))


def test_function_that_a_test_calls_directly_gets_a_warning_for_a_forgotten_token():
    async def forgets():
        with pytest.warns(RuntimeWarning, match="never awaited"):
            testing.FakeContext().take_token()

    asyncio.run(forgets())


@pytest.mark.parametrize(
    "shape",
    [async_no_steps, async_in_threads, async_inside_steps, async_generator, async_gathers_tokens, async_cancels_tokens],
)
def test_async_handler_gets_its_tokens_without_a_runner(shape):
    calls = []

    @Jobs().handler(max_rate="1/h", burst=1)
    async def paying(ctx: Context):
        await shape(ctx, calls.append)

    asyncio.run(paying.run())
    asyncio.run(shape(testing.FakeContext(), calls.append))
    assert calls == [*CALLS] * 2


def test_plain_handler_with_its_own_loop_gets_its_tokens_as_in_a_runner():
    calls = []

    @Jobs().handler
    def paying(ctx: Context):
        own_loop(ctx, calls.append)

    paying.run()
    testing.call(paying, {}, testing.FakeContext())
    assert calls == [*CALLS] * 2


def test_shutdown_lets_a_job_wait_for_tokens_that_come_within_the_grace_period(conn, dsn):
    enqueue(conn, tenant_id=limit(conn, "max_rate", 2)[0])
    calls = []
    with serving(dsn, handlers_of(no_steps, calls), grace_seconds=600):
        eventually(lambda: calls)
    assert len(calls) == 3
    assert statuses(conn) == {"done": 1}


@pytest.mark.slow
@pytest.mark.parametrize("where", ["max_rate_per_tenant", "tenant"])
@pytest.mark.parametrize(("rps", "status", "count"), [(0, "pending", 1), (100, "done", 3)])
def test_job_that_waits_follows_a_changed_rate(conn, dsn, where, rps, status, count):
    tenant, _ = limit(conn, where, 1 / HOUR)
    enqueue(conn, tenant_id=tenant)
    calls = []
    with serving(dsn, handlers_of(no_steps, calls)) as runner:
        await_waiting(runner)
        call(conn, "set_tenant_limit", tenant_id=tenant, job_kind=KIND, settings={"rps": rps})
        eventually(lambda: statuses(conn) == {status: 1}, seconds=20)  # sooner than the periodic refresh
    assert len(calls) == count


@pytest.mark.slow
@pytest.mark.parametrize(("shape", "status", "count"), [(inside_steps, "pending", 1), (no_steps, "done", 3)])
def test_pause_stops_only_a_handler_that_repeats_no_call(conn, dsn, shape, status, count):
    enqueue(conn, tenant_id=limit(conn, "max_rate", 100, burst=100)[0])
    calls = []

    def send(number):
        calls.append(number)
        call(conn, "pause_kind", job_kind=KIND)

    drain(dsn, {KIND: lambda job, ctx: shape(ctx, send)}, mode=Mode.ONCE)
    assert len(calls) == count
    assert statuses(conn) == {status: 1}


def twice_in_chunk(ctx):
    with ctx.chunk():
        ctx.take_token()
        ctx.take_token()


def in_chunk_after_unsaved_call(ctx):
    ctx.take_token()
    with ctx.chunk():
        ctx.take_token()


REFUSALS = [(twice_in_chunk, "twice in one chunk"), (in_chunk_after_unsaved_call, "a restart would repeat")]


@pytest.mark.parametrize(("shape", "cause"), REFUSALS)
def test_token_that_could_neither_wait_nor_restart_is_refused(conn, dsn, shape, cause):
    enqueue(conn, make_kind(conn, KIND))
    drain(dsn, {KIND: lambda job, ctx: shape(ctx)})
    [dead] = rows(conn, "select status, attempts, last_error from mdm.aa_job")
    assert (dead["status"], dead["attempts"]) == ("dlq", 1)
    assert cause in dead["last_error"]


@pytest.mark.parametrize(("shape", "cause"), REFUSALS)
def test_handler_that_a_test_calls_gets_the_same_refusal(conn, shape, cause):
    @Jobs().handler
    def paying(ctx: Context):
        shape(ctx)

    with conn.transaction(), pytest.raises(RuntimeError, match=cause):
        testing.call(paying, {}, testing.FakeContext(conn))


@pytest.mark.parametrize("shape", [no_steps, inside_steps, before_steps])
def test_inline_run_needs_no_token(shape):
    calls = []

    @Jobs().handler(max_rate="1/h", burst=1)
    def paying(ctx: Context):
        shape(ctx, calls.append)

    paying.run()
    assert calls == [*CALLS]


@pytest.mark.slow
def test_job_whose_handler_catches_giving_way_is_not_done(conn, dsn):
    caught = enqueue(conn, make_kind(conn, KIND))
    other_ran = threading.Event()
    runs = []

    def handler(job, ctx):
        runs.append(job.id)
        if job.id != caught:
            other_ran.set()
        with suppress(BaseException):
            while not other_ran.wait(0.05):
                with ctx.chunk():
                    pass
                ctx.give_way()

    with serving(dsn, {KIND: handler}):
        eventually(lambda: runs)
        other = enqueue(conn)
        eventually(lambda: statuses(conn) == {"done": 2})
    assert runs == [caught, other, caught]
