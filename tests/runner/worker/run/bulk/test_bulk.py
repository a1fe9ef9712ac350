"""Bulk handlers in a runner: how calls are formed, and what a failure costs."""

import asyncio
import threading
from collections import Counter
from contextlib import closing
from dataclasses import dataclass
from datetime import date
from random import Random

import psycopg
import pytest

from chaos.proxy import Gate, Proxy
from chaos.world import socket_path
from factories.jobs import actions, call, enqueue, job, make_kind, make_tenant, rows, statuses, value, violations
from jobrunner import BulkContext, Jobs, PermanentError, RetryLater, Snooze
from jobrunner.testing import run_due
from jobrunner.worker.claim import prefetch
from jobrunner.worker.config import Mode
from jobrunner.worker.run import watchdog
from jobrunner.worker.run.bulk.context import BulkJobContext
from runnerkit import drain, eventually, said, serving

KIND = "numbers"
INSERT = "insert into public.bulk_row select unnest(%s::int[])"


@dataclass
class Number:
    n: int
    day: date | None = None
    text: str = ""


@pytest.fixture(autouse=True)
def table(conn):
    make_kind(conn, KIND)
    conn.execute("create table public.bulk_row (n int primary key check (n >= 0))")
    yield
    assert violations(conn) == {}
    conn.execute("drop table public.bulk_row")


class Bulk:
    """A bulk handler that records its calls, and then does what the test says."""

    def __init__(self, body=lambda ctx, items: None, *, is_async=False, **options):
        self.calls = []
        self.jobs = Jobs()

        def plain(ctx: BulkContext, items: list[Number]):
            self.calls.append([item.n for item in items])
            return body(ctx, items)

        async def asynchronous(ctx: BulkContext, items: list[Number]):
            return await asyncio.to_thread(plain, ctx, items)

        self.jobs.bulk(Number, name=KIND, **options)(asynchronous if is_async else plain)

    @property
    def sizes(self):
        return [len(each) for each in self.calls]


class Pause:
    """Holds the first call after its writes."""

    def __init__(self, before=lambda ctx, items: None):
        self.before = before
        self.inside = threading.Event()
        self.out = threading.Event()
        self.ctx = None

    def __call__(self, ctx, items):
        self.before(ctx, items)
        if not self.inside.is_set():
            self.ctx = ctx
            self.inside.set()
            assert self.out.wait(60)


def write(ctx, items):
    ctx.write(INSERT, [[item.n for item in items]])


def execute(ctx, items):
    ctx.connection().execute(INSERT, [[item.n for item in items]])


def add(conn, numbers, **options):
    with conn.transaction():
        return [enqueue(conn, KIND, {"n": n}, **options) for n in numbers]


def written(conn):
    return value(conn, "select array(select n from public.bulk_row order by n)")


def states(conn, job_ids):
    found = {row["id"]: row for row in rows(conn, "select id, status::text, attempts from mdm.aa_job")}
    return [(found[job_id]["status"], found[job_id]["attempts"]) for job_id in job_ids]


both_ways = pytest.mark.parametrize("writer", [write, execute])
both_kinds = pytest.mark.parametrize("is_async", [False, True])


@both_ways
@both_kinds
def test_backlog_runs_in_full_calls_that_commit_with_their_jobs(conn, dsn, writer, is_async):
    ids = add(conn, range(45))
    bulk = Bulk(writer, is_async=is_async, size=10, wait="1h")
    totals = drain(dsn, bulk.jobs, concurrency=2)
    assert sorted(bulk.sizes) == [5, 10, 10, 10, 10]
    assert written(conn) == list(range(45))
    assert (totals.done, statuses(conn)) == (45, {"done": 45})
    assert actions(conn, ids[0]) == actions(conn, ids[-1])
    assert value(conn, "select count(distinct xmin::text) from public.bulk_row") == 5


def test_calls_never_mix_tenants_and_are_still_full(conn, dsn):
    tenants = [make_tenant(conn), make_tenant(conn), make_tenant(conn)]
    for n in range(30):
        enqueue(conn, KIND, {"n": n}, tenant_id=tenants[n % 3])
    seen = []
    bulk = Bulk(lambda ctx, items: seen.append({ctx.tenant_id, *(ctx.job(item).tenant_id for item in items)}), size=5)
    drain(dsn, bulk.jobs)
    assert bulk.sizes == [5] * 6
    assert Counter(tenant for [tenant] in seen) == dict.fromkeys(tenants, 2)


def test_bulk_kind_does_not_make_the_runner_hoard_other_jobs(conn, dsn, kind):
    add(conn, range(5))
    make_kind(conn, "single")
    singles = [enqueue(conn, "single") for _ in range(5)]
    pause = Pause()
    with serving(dsn, {**Bulk(pause, size=100).jobs, "single": lambda job, ctx: None}):
        assert pause.inside.wait(30)
        assert states(conn, singles) == [("pending", 0)] * 5
        pause.out.set()
        eventually(lambda: statuses(conn) == {"done": 10})


def test_jobs_wait_until_their_call_is_full_and_a_shutdown_releases_them(conn, dsn):
    bulk = Bulk(size=3, wait="1h")
    with serving(dsn, bulk.jobs):
        for n in range(4):
            [last] = add(conn, [n])
            eventually(lambda: job(conn, last)["status"] != "pending")  # noqa: B023
        eventually(lambda: statuses(conn) == {"done": 3, "running": 1})
    assert bulk.calls == [[0, 1, 2]]
    assert states(conn, [last]) == [("pending", 0)]


def test_call_starts_when_its_oldest_job_has_waited_long_enough(conn, dsn):
    bulk = Bulk(size=100, wait=0.2)
    with serving(dsn, bulk.jobs):
        add(conn, range(3))
        eventually(lambda: statuses(conn) == {"done": 3})
    assert value(conn, "select min(completed_at - created_at) >= interval '0.15 s' from mdm.aa_job")


def test_time_behind_a_lock_key_counts_towards_the_wait(conn, dsn):
    add(conn, range(3), lock_key="key")
    conn.execute("update mdm.aa_job set created_at = now() - interval '2 h', available_at = now() - interval '2 h'")
    with serving(dsn, Bulk(wait="1h").jobs, concurrency=3):
        eventually(lambda: statuses(conn) == {"done": 3})


def test_overfull_runner_starts_only_the_fullest_calls_that_have_a_worker(conn, dsn, monkeypatch):
    monkeypatch.setattr(prefetch, "MAX_UNREPORTED", 12)  # with one worker, seven jobs are too many
    for numbers in ([0], [1, 2, 3], [4], [5], [6]):
        add(conn, numbers, tenant_id=make_tenant(conn))
    bulk = Bulk(wait="1h")
    with serving(dsn, bulk.jobs):
        eventually(lambda: statuses(conn).get("done"))
    assert bulk.calls == [[1, 2, 3]]


def test_job_that_is_cancelled_while_it_waits_is_left_out(conn, dsn):
    bulk = Bulk(size=3, wait="1h")
    with serving(dsn, bulk.jobs) as served:
        ids = add(conn, range(2))
        eventually(lambda: statuses(conn) == {"running": 2})
        call(conn, "cancel_job", job_id=ids[0])
        eventually(lambda: served.tally.lost == 1)
        add(conn, [2])
        eventually(lambda: statuses(conn) == {"done": 2, "failed": 1})
    assert bulk.calls == [[1, 2]]


@pytest.mark.parametrize(("plan", "done"), [({"mode": Mode.ONCE}, 1), ({"mode": Mode.SERVE, "max_jobs": 7}, 7)])
def test_limit_on_the_jobs_of_a_runner_counts_jobs(conn, dsn, plan, done):
    add(conn, range(20))
    drain(dsn, Bulk(size=5, wait="1h").jobs, **plan)
    assert statuses(conn) == {"done": done, "pending": 20 - done}


def test_lock_keys_and_concurrency_limits_count_jobs(conn, dsn):
    make_kind(conn, KIND, max_running=4)
    for n in range(18):
        enqueue(conn, KIND, {"n": n}, lock_key=f"key-{n % 6}")
    bulk = Bulk(size=10)
    drain(dsn, bulk.jobs, concurrency=3)
    assert statuses(conn) == {"done": 18}
    assert max(bulk.sizes) == 4
    assert all(len({n % 6 for n in each}) == len(each) for each in bulk.calls)


def test_rate_limited_jobs_start_without_waiting_for_a_full_call(conn, dsn):
    tenant = make_tenant(conn, metadata={"rate_limit": {KIND: {"rps": 1000, "burst": 1000}}})
    with serving(dsn, Bulk(size=10, wait="1h").jobs):
        add(conn, range(3), tenant_id=tenant)
        eventually(lambda: statuses(conn) == {"done": 3})


def test_max_rate_counts_jobs_and_ends_the_wait_only_for_its_own_kind(conn, dsn):
    make_kind(conn, KIND, max_rate="5/h")
    make_kind(conn, "unlimited")
    rated = Bulk(size=10, wait="1h")
    rated.jobs.bulk(Number, name="unlimited", wait="1h")(lambda items: None)
    waiting = enqueue(conn, "unlimited", {"n": 0})
    add(conn, range(20))
    with serving(dsn, rated.jobs, concurrency=4):
        eventually(lambda: statuses(conn).get("done") and job(conn, waiting)["status"] != "pending")
    assert job(conn, waiting)["status"] == "pending"
    assert 1 <= sum(rated.sizes) <= 5


def test_backlog_of_a_kind_with_max_rate_is_drained(conn, dsn):
    make_kind(conn, KIND, max_rate="200/s")
    add(conn, range(250))
    bulk = Bulk(write, size=20)
    drain(dsn, bulk.jobs, concurrency=2)
    assert (statuses(conn), written(conn)) == ({"done": 250}, list(range(250)))


@pytest.mark.parametrize("writer", [write, lambda ctx, items: None])
def test_handler_fails_single_jobs_and_returns_results(conn, dsn, writer):
    ids = add(conn, range(6))
    errors = [ValueError("no"), PermanentError("never"), Snooze(600, "later"), KeyError("not retried")]

    def body(ctx, items):
        for item, error in zip(items, errors, strict=False):
            ctx.fail(item, error)
        writer(ctx, items[4:])
        ctx.progress(1, 1)
        items.reverse()
        return [item.n * 10 for item in items]

    bulk = Bulk(body, retry_on=ValueError)
    drain(dsn, bulk.jobs)
    assert bulk.sizes == [6]
    assert states(conn, ids) == [("pending", 1), ("dlq", 1), ("pending", 0), ("dlq", 1), ("done", 1), ("done", 1)]
    assert job(conn, ids[0])["last_error"] == "ValueError: no"
    assert [bulk.jobs.status(conn, job_id).result for job_id in ids] == [None] * 4 + [40, 50]
    assert bulk.jobs.status(conn, ids[5]).progress["done"] == 1
    assert written(conn) == ([4, 5] if writer is write else [])


@both_ways
def test_nothing_is_committed_if_every_job_fails(conn, dsn, writer):
    ids = add(conn, range(2))

    def body(ctx, items):
        writer(ctx, items)
        for item in items:
            ctx.fail(item, ValueError("no"))

    drain(dsn, Bulk(body).jobs)
    assert (states(conn, ids), written(conn)) == ([("pending", 1)] * 2, [])


@both_kinds
def test_arguments_are_decoded_and_a_bad_payload_fails_alone(conn, dsn, is_async):
    payloads = [{"n": 0, "day": "2030-01-31"}, {"n": 1, "day": "never"}, {}, {"n": 3, "text": "x" * 100_000}]
    ids = [enqueue(conn, KIND, payload) for payload in payloads]
    seen = []
    drain(dsn, Bulk(lambda ctx, items: seen.append(items), is_async=is_async).jobs)
    assert seen == [[Number(0, date(2030, 1, 31)), Number(3, text="x" * 100_000)]]
    assert states(conn, ids) == [("done", 1), ("pending", 1), ("pending", 1), ("done", 1)]
    assert job(conn, ids[2])["last_error"].endswith("n is missing")


@both_ways
@both_kinds
def test_bad_job_is_found_without_costing_the_others_an_attempt(conn, dsn, lines, writer, is_async):
    numbers = [*range(20), -1, *range(21, 32)]
    ids = add(conn, numbers)
    bulk = Bulk(writer, is_async=is_async)
    totals = drain(dsn, bulk.jobs)
    assert states(conn, ids) == [("pending", 1) if n < 0 else ("done", 1) for n in numbers]
    assert "bulk_row_n_check" in job(conn, ids[20])["last_error"]
    assert written(conn) == [n for n in numbers if n >= 0]
    assert len(bulk.calls) == 11
    assert (totals.done, totals.failed, totals.released) == (31, 1, 0)
    assert [line["jobs"] for line in said(lines, "call_split")] == [32, 16, 8, 4, 2]


@pytest.mark.parametrize("place", ["runner", "run_due"])
def test_caught_sql_error_blames_only_the_job_that_caused_it(conn, dsn, place):
    make_kind(conn, KIND, max_attempts=1)
    numbers = [*range(6), -1, *range(7, 20)]
    ids = add(conn, numbers)

    def body(ctx, items):
        for item in items:
            try:
                execute(ctx, [item])
            except psycopg.Error as error:
                ctx.fail(item, error)

    if place == "runner":
        drain(dsn, Bulk(body).jobs)
    else:
        with conn.transaction():
            run_due(conn, Bulk(body).jobs, raise_errors=False)
    assert states(conn, ids) == [("dlq" if n < 0 else "done", 1) for n in numbers]
    assert job(conn, ids[6])["last_error"].startswith("CheckViolation")
    assert written(conn) == [n for n in numbers if n >= 0]


def test_job_that_breaks_a_deferred_constraint_is_found(conn, dsn):
    conn.execute("alter table public.bulk_row add m int generated always as (n % 7) stored")
    conn.execute("alter table public.bulk_row add unique (m) deferrable initially deferred")
    ids = add(conn, range(8))
    drain(dsn, Bulk(write).jobs)
    assert states(conn, ids) == [("done", 1)] * 7 + [("pending", 1)]


def test_deadlock_in_a_recorded_statement_costs_no_attempt(conn, dsn):
    [job_id] = add(conn, [0])

    def body(ctx, items):
        ctx.connection().execute("set local deadlock_timeout = '10ms'")
        ctx.connection().execute("select pg_advisory_xact_lock(1)")
        locking.start()
        eventually(lambda: value(conn, "select count(*) from pg_locks where not granted"))
        ctx.write("select pg_advisory_xact_lock(2)")

    with psycopg.connect(dsn, options="-c deadlock_timeout=1h") as other:
        other.execute("select pg_advisory_xact_lock(2)")
        locking = threading.Thread(target=other.execute, args=["select pg_advisory_xact_lock(1)"])
        drain(dsn, Bulk(body).jobs, mode=Mode.ONCE)
        locking.join()
    assert states(conn, [job_id]) == [("pending", 0)]


def test_error_in_the_runner_fails_the_jobs_of_the_call(conn, dsn, monkeypatch):
    ids = add(conn, range(2))
    monkeypatch.setattr(BulkJobContext, "end", lambda *_: 1 / 0)
    drain(dsn, Bulk(execute).jobs)
    assert (states(conn, ids), written(conn)) == ([("pending", 1)] * 2, [])
    assert job(conn, ids[1])["last_error"].startswith("WorkerDied")


def test_outage_costs_few_calls_and_few_attempts(conn, dsn):
    ids = add(conn, range(100))
    conn.execute("update mdm.aa_job set releases = 20")  # so that they are postponed beyond this drain
    bulk = Bulk(lambda ctx, items: 1 / 0)
    drain(dsn, bulk.jobs)
    assert len(bulk.calls) <= 27
    assert Counter(states(conn, ids)) == {("pending", 1): 4, ("pending", 0): 96}
    assert value(conn, "select min(available_at) > now() from mdm.aa_job")


@pytest.mark.parametrize(("error", "attempts"), [(RetryLater(600, "busy"), 1), (Snooze(600, "busy"), 0)])
def test_retry_later_and_snooze_apply_to_the_whole_call(conn, dsn, error, attempts):
    def body(ctx, items):
        write(ctx, items)
        raise error

    ids = add(conn, range(5))
    bulk = Bulk(body)
    drain(dsn, bulk.jobs)
    assert (bulk.sizes, states(conn, ids), written(conn)) == ([5], [("pending", attempts)] * 5, [])


@both_ways
@pytest.mark.parametrize("is_noticed", [False, True])
def test_lost_job_discards_its_writes_and_costs_the_others_nothing(conn, dsn, writer, is_noticed):
    ids = add(conn, range(4))
    pause = Pause(writer)
    bulk = Bulk(pause)
    with serving(dsn, bulk.jobs, **({} if is_noticed else {"listen": None})) as served:
        assert pause.inside.wait(30)
        call(conn, "cancel_job", job_id=ids[0])
        eventually(lambda: served.tally.lost or not is_noticed)
        assert not pause.ctx.cancelled
        pause.out.set()
        eventually(lambda: (served.tally.done, served.tally.lost) == (3, 1))
    assert bulk.calls == [[0, 1, 2, 3], [1, 2, 3]]
    assert states(conn, ids[1:]) == [("done", 1)] * 3
    assert written(conn) == [1, 2, 3]


def test_call_without_writes_is_not_repeated_for_a_cancelled_job(conn, dsn):
    ids = [enqueue(conn, KIND, {"n": n}, lock_key=f"key-{n}") for n in range(3)]
    pause = Pause()
    bulk = Bulk(pause)
    with serving(dsn, bulk.jobs, concurrency=2, mode=Mode.SERVE) as served:
        assert pause.inside.wait(30)
        call(conn, "cancel_job", job_id=ids[1])
        eventually(lambda: served.tally.lost)
        follower = enqueue(conn, KIND, {"n": 3}, lock_key="key-1")
        other = enqueue(conn, KIND, {"n": 4})
        eventually(lambda: states(conn, [other]) == [("done", 1)])
        assert states(conn, [follower]) == [("pending", 0)], "the cancelled job keeps its key while its call runs"
        pause.out.set()
        eventually(lambda: statuses(conn) == {"done": 4, "failed": 1})
    assert bulk.calls == [[0, 1, 2], [4], [3]]


def test_async_call_is_interrupted_once_all_its_jobs_are_cancelled(conn, dsn):
    ids = add(conn, range(2))
    inside, interrupted = threading.Event(), threading.Event()
    jobs = Jobs()

    @jobs.bulk(Number, name=KIND)
    async def hang(items):
        inside.set()
        try:
            await asyncio.sleep(60)
        finally:
            interrupted.set()

    with serving(dsn, jobs) as served:
        assert inside.wait(30)
        call(conn, "cancel_job", job_id=ids[0])
        eventually(lambda: served.tally.lost)
        assert not interrupted.is_set()
        call(conn, "cancel_job", job_id=ids[1])
        assert interrupted.wait(30)


@both_kinds
def test_timeout_costs_only_the_slow_job_an_attempt(conn, dsn, time_out_only, is_async):
    make_kind(conn, KIND, handler_timeout="0.1 seconds", max_attempts=1)
    ids = add(conn, range(3))
    hanging = set()

    def body(ctx, items):
        execute(ctx, items)
        if Number(1) in items:
            hanging.add(ctx)
            eventually(lambda: ctx.cancelled)

    bulk = Bulk(body, is_async=is_async)
    time_out_only(lambda job_id: any(not ctx.cancelled for ctx in list(hanging)))
    with serving(dsn, bulk.jobs):
        eventually(lambda: states(conn, ids) == [("done", 1), ("dlq", 1), ("done", 1)])
    assert job(conn, ids[1])["last_error"] == "HandlerTimeout: ran longer than 0.1 s"
    assert (bulk.sizes, written(conn)) == ([3, 1, 1, 1], [0, 2])


def test_timeout_stops_a_recorded_statement_that_is_blocked(conn, dsn, time_out_only):
    make_kind(conn, KIND, handler_timeout="0.1 seconds")
    ids = add(conn, range(2))
    blocked = threading.Event()
    time_out_only(lambda job_id: blocked.is_set() and (job_id == ids[1] or not job(conn, job_id)["releases"]))
    with psycopg.connect(dsn) as other:
        other.execute(INSERT, [[1]])
        with serving(dsn, Bulk(write).jobs):
            eventually(lambda: value(conn, "select count(*) from pg_locks where not granted"))
            blocked.set()
            eventually(lambda: states(conn, ids) == [("done", 1), ("pending", 1)])
        other.rollback()
    assert written(conn) == [0]


def test_jobs_behind_a_stuck_call_of_a_search_are_released(conn, dsn, time_out_only, monkeypatch):
    monkeypatch.setattr(watchdog, "STUCK_SECONDS", 0.1)
    make_kind(conn, KIND, handler_timeout="0.1 seconds")
    ids = add(conn, range(4))
    pause = Pause(lambda ctx, items: 1 / (4 - len(items)))
    bulk = Bulk(pause)
    time_out_only(lambda job_id: pause.inside.is_set() and not pause.ctx.cancelled)
    with serving(dsn, bulk.jobs):
        eventually(lambda: states(conn, ids) == [("done", 1)] * 4)
        pause.out.set()


def test_call_that_outlasts_the_grace_period_is_released(conn, dsn, long_shutdown_timeouts, monkeypatch):
    monkeypatch.setattr(watchdog, "STUCK_SECONDS", 0.1)
    ids = add(conn, range(3))
    pause = Pause(execute)
    with serving(dsn, Bulk(pause).jobs, grace_seconds=0):
        assert pause.inside.wait(30)
    assert pause.ctx.cancelled
    pause.out.set()
    assert (states(conn, ids), written(conn)) == ([("pending", 0)] * 3, [])


@pytest.mark.parametrize(
    ("then", "state", "stored"),
    [
        (lambda ctx: None, "done", [0, 1]),
        (lambda ctx: ctx.write(INSERT, [[2]]), "done", [0, 1, 2]),
        (lambda ctx: ctx.write(INSERT, [[-1]]), "pending", [0, 1]),
        (lambda ctx: 1 / 0, "pending", [0, 1]),
    ],
)
def test_call_is_not_split_after_its_handler_has_committed_in_sql(conn, dsn, lines, then, state, stored):
    ids = add(conn, range(2))

    def body(ctx, items):
        execute(ctx, items)
        ctx.connection().execute("commit")
        then(ctx)

    bulk = Bulk(body)
    drain(dsn, bulk.jobs)
    assert (bulk.sizes, states(conn, ids), written(conn)) == ([2], [(state, 1)] * 2, stored)
    assert len(said(lines, "handler_committed")) == 1


def test_call_whose_connection_is_lost_costs_no_attempt(conn, dsn):
    ids = add(conn, range(4))

    def body(ctx, items):
        execute(ctx, items)
        if len(items) == 4:
            conn.execute("select pg_terminate_backend(%s, 30000)", [ctx.connection().info.backend_pid])

    drain(dsn, Bulk(body).jobs)
    assert (states(conn, ids), written(conn)) == ([("done", 1)] * 4, [0, 1, 2, 3])


def test_call_is_not_repeated_if_only_the_answer_to_its_commit_is_lost(conn, pg_server):
    ids = add(conn, range(4))
    bulk = Bulk(write)
    gate = Gate("commit", "mdm.finish_jobs_atomically(", answer=True)
    with closing(Proxy(socket_path(pg_server.server))) as proxy:
        proxy.arm(gate)
        with serving(proxy.dsn(dbname=conn.info.dbname), bulk.jobs) as served:
            assert gate.reached.wait(30)
            proxy.cut()
            eventually(lambda: served.tally.done == 4)
    assert (bulk.sizes, states(conn, ids), written(conn)) == ([4], [("done", 1)] * 4, [0, 1, 2, 3])


@pytest.mark.quick(every=4)
@both_ways
@both_kinds
def test_cancellations_and_lost_leases_race_with_commits(conn, dsn, writer, is_async):
    """Whatever the order of events, a job has a row exactly if it is done, and only bad jobs use an attempt."""
    numbers = [-n if n % 67 == 0 else n for n in range(1, 301)]
    ids = add(conn, numbers)
    random = Random(7)
    lose = "select mdm.release_jobs(array[id], array[lease_no]) from mdm.aa_job where id = %s and status = 'running'"
    cancel = "select mdm.cancel_job(id) from mdm.aa_job where id = %s and status = 'running' for update skip locked"
    unsettled = (
        "select array(select id from mdm.aa_job where status = 'running' or attempts = 0 and status = 'pending')"
    )
    with serving(dsn, Bulk(writer, is_async=is_async, size=10).jobs, concurrency=3):
        for _ in range(100):
            running = value(conn, "select array(select id from mdm.aa_job where status = 'running')")
            conn.execute(random.choice([lose, cancel]), [random.choice(running or ids)])
        eventually(lambda: not value(conn, unsettled))
    ends = dict(zip(numbers, states(conn, ids), strict=True))
    assert written(conn) == [n for n, (status, _) in ends.items() if status == "done"]
    assert all(end in (("done" if n > 0 else "pending", 1), ("failed", 0), ("failed", 1)) for n, end in ends.items())


@both_kinds
def test_suspected_poison_job_gets_a_call_of_its_own(conn, dsn, is_async):
    ids = add(conn, range(5))
    conn.execute("update mdm.aa_job set run_alone = true where id = %s", [ids[2]])
    bulk = Bulk(lambda ctx, items: write(ctx, items) or [item.n for item in items], is_async=is_async)
    drain(dsn, bulk.jobs)
    assert [2] in bulk.calls
    assert (written(conn), bulk.jobs.status(conn, ids[2]).result) == ([0, 1, 2, 3, 4], 2)


@pytest.mark.parametrize(
    "misuse",
    [
        lambda ctx: ctx.step("a", int),
        lambda ctx: ctx.chunk(),
        lambda ctx: ctx.finish(None),
        lambda ctx: ctx.connection().commit(),
    ],
)
def test_bulk_handler_refuses_step_chunk_finish_and_commit(conn, dsn, misuse):
    [job_id] = add(conn, [0])
    drain(dsn, Bulk(lambda ctx, items: misuse(ctx)).jobs)
    assert "in a bulk handler" in job(conn, job_id)["last_error"]


@both_kinds
def test_middleware_runs_once_around_each_call(conn, dsn, is_async):
    ids = add(conn, range(4))
    bulk = Bulk(is_async=is_async, size=2)
    seen = []

    @bulk.jobs.around
    def note(job, ctx):
        before = len(bulk.calls)
        yield
        seen.append((job.id, len(bulk.calls) - before))

    drain(dsn, bulk.jobs)
    assert seen == [(ids[0], 1), (ids[2], 1)]
