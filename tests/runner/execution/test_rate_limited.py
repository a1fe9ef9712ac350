"""RateLimited: the delays that it takes, and what the test helpers make of it."""

import asyncio
import pickle
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from email.utils import format_datetime
from math import inf, nan

import psycopg
import pytest

from factories.jobs import make_kind, make_tenant, statuses, value
from jobrunner import Jobs, RateLimited, Snooze
from jobrunner.testing import call, clear, delays, eager, run_due
from jobrunner.util.durations import parse_retry_after

NOW = datetime(2030, 1, 31, 12, tzinfo=UTC)
SOON = NOW + timedelta(seconds=90)
DAY = 86400


@pytest.mark.parametrize(
    "delay",
    [
        *(90, 90.0, Decimal(90), "90", " 90.0\r\n", b"90", "1m30s", "90000ms", timedelta(seconds=90)),
        *(SOON, SOON.isoformat(), "2030-01-31T13:01:30+01:00", "2030-01-31T12:01:30Z"),
        *(format_datetime(SOON, usegmt=True), "Thursday, 31-Jan-30 12:01:30 GMT", b"Thu Jan 31 12:01:30 2030"),
        *(SOON.timestamp(), f"{SOON.timestamp():.0f}", int(SOON.timestamp()) * 1000),
    ],
)
def test_durations_times_and_headers_are_understood(delay):
    assert parse_retry_after(delay, now=NOW) == 90


@pytest.mark.parametrize(
    ("delays", "seconds"),
    [
        ([None, "", "soon", b"\xff", nan, "NaN", True, [], object(), "Thu, 99 Jan 2030 12:00:00 GMT"], 60),
        ([datetime(2130, 1, 1), "2130-01-01T12:00:00"], 60),  # its zone is unknown
        ([0, "0", -5, "-5", -inf, timedelta.min, datetime.min.replace(tzinfo=UTC), 1_700_000_000], 1),
        (["Sun, 06 Nov 1994 08:49:37 GMT"], 1),
        ([DAY + 1, "30 days", inf, "9" * 400, timedelta.max, datetime.max.replace(tzinfo=UTC)], DAY),
        ([0.25, "250ms"], 0.25),
    ],
)
def test_no_delay_is_an_error(delays, seconds):
    assert [RateLimited(each).seconds for each in delays] == [seconds] * len(delays)


def test_it_is_a_snooze_that_survives_a_process_pool():
    copy = pickle.loads(pickle.dumps(RateLimited(5, "busy", per_tenant=True)))
    assert isinstance(copy, Snooze)
    assert (copy.seconds, copy.reason, copy.per_tenant) == (5, "busy", True)


class Shop:
    """A provider that refuses its first calls."""

    def __init__(self, refusals, delay="1h", *, per_tenant=False):
        self.calls = []
        self.jobs = Jobs()

        @self.jobs.handler(name="sync")
        def sync(n: int):
            self.calls.append(n)
            if len(self.calls) <= refusals:
                raise RateLimited(delay, "429", per_tenant=per_tenant)

        self.sync = sync


@pytest.fixture
def session(conn, connect):
    """A test's open transaction."""
    make_kind(conn, "sync")
    return connect(autocommit=False)


def test_call_and_run_due_raise_it(session):
    shop = Shop(refusals=2)
    with pytest.raises(RateLimited) as caught:
        call(shop.sync, {"n": 1})
    assert (caught.value.seconds, caught.value.per_tenant) == (3600, False)
    shop.sync.enqueue(session, n=2)
    with pytest.raises(RateLimited):
        run_due(session, shop.jobs)


@pytest.mark.parametrize("rate", [{}, {"max_rate": "1/h"}, {"max_rate_per_tenant": "1/h"}])
@pytest.mark.parametrize(("per_tenant", "calls"), [(False, [0]), (True, [0, 2])])
def test_run_due_leaves_jobs_in_their_cool_down_unless_it_skips_delays(conn, session, per_tenant, calls, rate):
    make_kind(conn, "sync", **rate)
    shop = Shop(refusals=1, per_tenant=per_tenant)
    first = make_tenant(session)
    for n in range(2):
        shop.sync.options(tenant_id=first).enqueue(session, n=n)
    run_due(session, shop.jobs, raise_errors=False)
    shop.sync.options(tenant_id=make_tenant(session)).enqueue(session, n=2)
    run_due(session, shop.jobs, raise_errors=False)
    assert shop.calls == calls
    assert value(session, "select reason from mdm.v_job_cool_down") == "429"
    run_due(session, shop.jobs, raise_errors=False, delayed=True)
    assert statuses(session) == {"done": 3}
    assert value(session, "select max(attempts) from mdm.aa_job") == 1


def test_run_due_ignores_the_rate_after_a_cool_down_too(conn, session):
    make_kind(conn, "sync", max_rate="1/h")
    shop = Shop(refusals=1)
    for n in range(3):
        shop.sync.enqueue(session, n=n)
    run_due(session, shop.jobs, raise_errors=False)
    session.execute("select mdm.end_cool_down('sync')")
    run_due(session, shop.jobs)
    assert shop.calls == [0, 1, 2, 0]


def test_async_driver_skips_a_cool_down_too(dsn, session):
    shop = Shop(refusals=1)

    async def test():
        async with await psycopg.AsyncConnection.connect(dsn) as conn:
            await shop.sync.enqueue(conn, n=1)
            await run_due(conn, shop.jobs, raise_errors=False, delayed=True)

    asyncio.run(test())
    assert shop.calls == [1, 1]


def test_eager_mode_does_not_wait(session):
    shop = Shop(refusals=2)
    with eager():
        shop.sync.enqueue(session, n=1)
    assert shop.calls == [1, 1, 1]


@pytest.mark.parametrize(("delay", "delayed"), [("1h", True), ("1us", False)])
def test_job_that_is_always_refused_ends_the_test(session, monkeypatch, delay, delayed):
    monkeypatch.setattr(delays, "MAX_SKIPPED_DELAYS", 5)
    shop = Shop(refusals=inf, delay=delay)
    shop.sync.enqueue(session, n=1)
    with pytest.raises(RuntimeError, match="sync still raises RateLimited"):
        run_due(session, shop.jobs, raise_errors=False, delayed=delayed)


def test_two_open_tests_do_not_wait_for_each_other(session, connect):
    for transaction in (session, connect(autocommit=False, options="-c lock_timeout=5s")):
        shop = Shop(refusals=1)
        shop.sync.enqueue(transaction, n=1)
        run_due(transaction, shop.jobs, raise_errors=False)
        assert statuses(transaction) == {"pending": 1}


def test_clear_leaves_no_cool_down_to_the_next_test(conn, session):
    shop = Shop(refusals=1)
    shop.sync.enqueue(conn, n=1)
    run_due(conn, shop.jobs, raise_errors=False)
    clear(conn)
    shop.sync.enqueue(conn, n=2)
    run_due(conn, shop.jobs)
    assert shop.calls == [1, 2]


def test_run_due_ignores_a_keys_rate_and_skips_its_cool_down_with_the_delays(conn, session):
    make_kind(conn, "sync", max_rate_per_lock_key="1/h")
    jobs, calls = Jobs(), []

    @jobs.handler
    def sync(n: int):
        calls.append(n)
        if len(calls) == 1:
            raise RateLimited("1h", per_lock_key=True)

    for n, key in enumerate(["shop 1", "shop 1", "shop 2", "shop 2"]):
        sync.options(lock_key=key).enqueue(session, n=n)
    run_due(session, jobs, raise_errors=False)
    assert calls == [0, 2, 3]
    run_due(session, jobs, delayed=True)
    assert statuses(session) == {"done": 4}
