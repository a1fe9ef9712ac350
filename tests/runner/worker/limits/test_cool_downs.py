"""RateLimited in a runner: in each form of handler, and for jobs that have been claimed already."""

import threading
from dataclasses import dataclass
from datetime import timedelta

import pytest

from factories.jobs import (
    call,
    claim_one,
    cool_down,
    cool_down_key,
    enqueue,
    job,
    make_kind,
    make_tenant,
    rows,
    status,
    statuses,
    value,
    violations,
)
from jobrunner import BulkContext, Context, Jobs, RateLimited
from jobrunner.worker.claim import fetcher, prefetch
from jobrunner.worker.claim.exits import drain_timeout
from jobrunner.worker.config import Mode
from jobrunner.worker.finish import completer
from runnerkit import drain, eventually, said, serving

KIND = "sync"
INSERT = "insert into public.synced values (1)"
HOUR = timedelta(hours=1)


@dataclass
class Item:
    n: int = 0


@pytest.fixture(autouse=True)
def kind(conn):
    make_kind(conn, KIND, max_attempts=1)
    conn.execute("create table public.synced (n int)")
    yield
    assert violations(conn) == {}


@pytest.fixture
def prefetching(monkeypatch):
    """Has runners claim jobs in advance, and keep them however long their workers take."""
    monkeypatch.setattr(prefetch.Prefetch, "claim_size", lambda self, free, held: 10 if free > 0 else 0)
    monkeypatch.setattr(fetcher, "UNSTARTED_SECONDS", 3600)
    monkeypatch.setattr(completer, "COOL_DOWN_REPORT_SECONDS", 3600)


def claimed_elsewhere(conn, **parameters):
    enqueue(conn, KIND, **parameters)
    return claim_one(conn, KIND, worker_id="another runner")


def handlers_of(form, provider):
    jobs = Jobs()

    def plain(ctx: Context):
        ctx.write(INSERT)
        provider()

    def in_transaction(ctx: Context):
        ctx.connection().execute(INSERT)
        provider()

    async def asynchronous(ctx: Context):
        ctx.write(INSERT)
        provider()

    def workflow(ctx: Context):
        ctx.sleep("first", 0)
        ctx.step("call", provider)
        ctx.write(INSERT)
        ctx.sleep("second", 0)

    def bulk(ctx: BulkContext, items: list[Item]):
        ctx.write(INSERT)
        provider()

    def bulk_item(ctx: BulkContext, items: list[Item]):
        ctx.write(INSERT)
        try:
            provider()
        except RateLimited as error:
            ctx.fail(items[0], error)

    handler = locals()[form]
    (jobs.bulk(Item, name=KIND) if form.startswith("bulk") else jobs.handler(name=KIND, retry_on=OSError))(handler)
    return jobs


@pytest.mark.parametrize("form", ["plain", "in_transaction", "asynchronous", "workflow", "bulk", "bulk_item"])
def test_refused_job_waits_at_no_attempt_and_writes_once(conn, dsn, lines, form):
    refusals = [RateLimited("3600", "429 from the shop")]

    def provider():
        if refusals:
            raise refusals.pop()

    jobs = handlers_of(form, provider)
    job_id = enqueue(conn, KIND)
    drain(dsn, jobs)
    assert (status(conn, job_id), job(conn, job_id)["attempts"]) == ("pending", 0)
    assert value(conn, "select reason from mdm.v_job_cool_down where ends_at > now() + '50 min'") == "429 from the shop"
    [started] = said(lines, "cool_down_started")
    assert (started["limit"], started["reason"]) == (KIND, "429 from the shop")
    assert [each["job_kind"] for each in said(lines, "cool_down_left")] == [KIND]

    call(conn, "end_cool_down", name=KIND)
    drain(dsn, jobs)
    assert status(conn, job_id) == "done"
    assert value(conn, "select count(*) from public.synced") == 1


@pytest.mark.parametrize("per_tenant", [False, True])
def test_drain_waits_for_a_short_cool_down(conn, dsn, per_tenant):
    cool_down(conn, claimed_elsewhere(conn), delay=timedelta(seconds=0.7), per_tenant=per_tenant)
    assert drain(dsn, {KIND: lambda job, ctx: None}).done == 1


def test_drain_leaves_the_tenant_that_cools_down_for_long_and_serves_the_others(conn, dsn, lines):
    slow, quick = (claimed_elsewhere(conn, tenant_id=make_tenant(conn)) for _ in range(2))
    cool_down(conn, slow, delay=HOUR, per_tenant=True)
    cool_down(conn, quick, delay=timedelta(seconds=0.7), per_tenant=True)
    drain(dsn, {KIND: lambda job, ctx: None})
    assert (status(conn, slow["id"]), status(conn, quick["id"])) == ("pending", "done")
    assert len(said(lines, "cool_down_left")) == 1


def test_drain_gives_up_on_a_provider_that_keeps_refusing(conn, dsn, monkeypatch):
    def handler(job, ctx):
        raise RateLimited(0.2)

    monkeypatch.setattr(drain_timeout, "TIMEOUT_SECONDS", 0.5)
    monkeypatch.setattr(drain_timeout, "LOOK_SECONDS", 0)
    enqueue(conn, KIND)
    assert drain(dsn, {KIND: handler}).released >= 1
    assert statuses(conn) == {"pending": 1}


def test_drain_waits_for_a_job_that_was_refused_twice(conn, dsn):
    urgent = enqueue(conn, KIND, priority=1)
    enqueue(conn, KIND)
    refusals = [RateLimited(0.2), RateLimited(0.2)]

    def handler(job, ctx):
        if job.id == urgent and refusals:
            raise refusals.pop()

    assert drain(dsn, {KIND: handler}).done == 2


def test_drain_all_waits_and_says_so(conn, dsn, lines):
    cool_down(conn, claimed_elsewhere(conn), delay=HOUR, reason="429")
    with serving(dsn, {KIND: lambda job, ctx: None}, mode=Mode.DRAIN_ALL) as runner:
        assert eventually(lambda: said(lines, "cool_down_awaited"))[0]["reason"] == "429"
        call(conn, "end_cool_down", name=KIND)
        runner.end()
    assert statuses(conn) == {"done": 1}


def test_own_refusal_stops_prefetched_jobs_of_its_tenant_at_once(conn, dsn, prefetching):
    ours, theirs = make_tenant(conn), make_tenant(conn)
    for tenant in [ours] * 5 + [theirs] * 5:
        enqueue(conn, KIND, tenant_id=tenant)
    calls = []

    def handler(job, ctx):
        calls.append(job.tenant_id)
        if job.tenant_id == ours:
            raise RateLimited(HOUR, per_tenant=True)

    drain(dsn, {KIND: handler})
    assert calls == [ours] + [theirs] * 5


def test_prefetched_jobs_do_not_start_in_the_cool_down_of_another_runner(conn, dsn, prefetching):
    refused = claimed_elsewhere(conn)
    for _ in range(5):
        enqueue(conn, KIND)
    may_end = threading.Event()
    with serving(dsn, {KIND: lambda job, ctx: may_end.wait(90)}, listen=None) as runner:
        eventually(lambda: statuses(conn) == {"running": 6})
        cool_down(conn, refused, delay=HOUR)
        eventually(lambda: statuses(conn) == {"running": 1, "pending": 5})
        may_end.set()
        eventually(lambda: runner.tally.done)
    assert statuses(conn) == {"done": 1, "pending": 5}


def test_jobs_that_wait_for_their_bulk_call_are_released(conn, dsn):
    jobs = Jobs()

    @jobs.bulk(Item, name=KIND, wait=60)
    def sync(items: list[Item]):
        raise AssertionError("called in a cool-down")

    refused = claimed_elsewhere(conn)
    enqueue(conn, KIND)
    with serving(dsn, jobs):
        eventually(lambda: statuses(conn) == {"running": 2})
        cool_down(conn, refused, delay=HOUR)
        eventually(lambda: statuses(conn) == {"pending": 2})
    assert rows(conn, "select distinct attempts from mdm.aa_job") == [{"attempts": 0}]


def test_split_bulk_call_goes_no_further_after_a_refusal(conn, dsn, monkeypatch):
    monkeypatch.setattr(completer, "COOL_DOWN_REPORT_SECONDS", 3600)
    jobs = Jobs()
    sizes = []

    @jobs.bulk(Item, name=KIND)
    def sync(items: list[Item]):
        sizes.append(len(items))
        raise ValueError("one is bad") if len(sizes) == 1 else RateLimited(HOUR)

    for _ in range(8):
        enqueue(conn, KIND)
    drain(dsn, jobs)
    assert sizes == [8, 4]
    assert rows(conn, "select distinct status::text, attempts from mdm.aa_job") == [
        {"status": "pending", "attempts": 0}
    ]


@pytest.mark.parametrize(("commits", "in_a_row"), [(True, 1), (False, 3)])
def test_committed_chunk_restarts_the_count_of_refusals(dsn, conn, commits, in_a_row):
    def sync(job, ctx):
        if job.releases < 3:
            with ctx.chunk():
                if not commits:
                    raise RateLimited(0.01)
            raise RateLimited(0.01)

    job_id = enqueue(conn, make_kind(conn, "chunked"))
    drain(dsn, {"chunked": sync})
    assert job(conn, job_id)["status"] == "done"
    assert value(conn, "select refusals from mdm.aa_job_refusal") == in_a_row


class TestLockKeys:
    COOLING = "select array(select lock_key from mdm.v_job_cool_down order by 1)"

    @pytest.fixture(autouse=True)
    def wide_keys(self, conn, kind):
        make_kind(conn, KIND, max_running_per_lock_key=10)

    def test_own_refusal_stops_only_the_prefetched_jobs_of_its_key(self, conn, dsn, lines, prefetching):
        for n, key, tenant in [(0, "shop 1", None)] * 4 + [(1, "shop 2", None), (2, "shop 1", make_tenant(conn))]:
            enqueue(conn, KIND, {"n": n}, lock_key=key, tenant_id=tenant)
        calls = []

        def handler(job, ctx):
            calls.append(job.payload["n"])
            if calls[-1] == 0:
                raise RateLimited(HOUR, per_lock_key=True)

        drain(dsn, {KIND: handler})
        assert calls == [0, 1, 2]
        assert [each["releases"] for each in rows(conn, "select releases from mdm.aa_job where status = 'done'")] == [
            0,
            0,
        ]
        assert [each["lock_key"] for each in said(lines, "cool_down_started")] == ["shop 1"]

    def test_only_that_keys_prefetched_jobs_yield_to_another_runners_refusal(self, conn, dsn, prefetching):
        refused = claimed_elsewhere(conn, lock_key="shop 1")
        for key in ["shop 2", "shop 1", "shop 2", "shop 1"]:
            enqueue(conn, KIND, lock_key=key)
        may_end = threading.Event()
        with serving(dsn, {KIND: lambda job, ctx: may_end.wait(90)}, listen=None) as runner:
            eventually(lambda: statuses(conn) == {"running": 5})
            cool_down_key(conn, refused, delay=HOUR)
            eventually(lambda: statuses(conn) == {"running": 2, "pending": 3})
            may_end.set()
            eventually(lambda: runner.tally.done == 2)
        assert value(conn, "select array_agg(distinct lock_key) from mdm.aa_job where status = 'done'") == ["shop 2"]

    @pytest.mark.parametrize(("names_item", "cooling"), [(False, ["0", "1"]), (True, ["0"])])
    def test_bulk_call_cools_down_all_its_keys_or_that_of_one_item(self, conn, dsn, names_item, cooling):
        jobs = Jobs()

        @jobs.bulk(Item, name=KIND)
        def sync(ctx: BulkContext, items: list[Item]):
            if not names_item:
                raise RateLimited(HOUR, per_lock_key=True)
            ctx.fail(items[0], RateLimited(HOUR, per_lock_key=True))

        for n in (0, 1, 1):
            enqueue(conn, KIND, {"n": n}, lock_key=str(n))
        drain(dsn, jobs)
        assert value(conn, self.COOLING) == cooling
        assert statuses(conn) == ({"pending": 1, "done": 2} if names_item else {"pending": 3})

    def test_bulk_handler_cannot_wait_under_a_keys_rate(self):
        with pytest.raises(ValueError, match="exceed max_rate_per_lock_key"):
            Jobs().bulk(Item, name=KIND, wait=1, max_rate_per_lock_key="2/s")(lambda items: None)

    def test_drain_waits_for_a_keys_tokens_and_short_cool_down(self, conn, dsn):
        make_kind(conn, KIND, max_rate_per_lock_key="10/s", burst_per_lock_key=1)
        cool_down_key(conn, claimed_elsewhere(conn, lock_key="shop"), delay=timedelta(seconds=0.3))
        for _ in range(3):
            enqueue(conn, KIND, lock_key="shop")
        assert drain(dsn, {KIND: lambda job, ctx: None}).done == 4
