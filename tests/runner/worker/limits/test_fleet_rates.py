"""Runners under max_rate and max_rate_per_tenant. bin/bench measures how much of a rate they use."""

import threading
from math import inf
from time import monotonic

import pytest

from factories.jobs import claim_one, enqueue, enqueue_many, make_kind, make_tenant, rows, status, statuses, value
from jobrunner.db.queries.worker import Claimed, KindRate
from jobrunner.model.job import ClaimedRow
from jobrunner.worker.claim.prefetch import Prefetch
from jobrunner.worker.limits.fleet_rates import LONGEST_WAIT_SECONDS, FleetRates
from runnerkit import drain, eventually, serving

KIND = "rated"


def noop(job, ctx):
    pass


def test_next_claim_is_when_the_first_token_comes():
    rates = FleetRates()
    rates.claimed({KIND: KindRate(0.1, 0.4, False), "other": KindRate(0.05, 0.4, True)}, found=True)
    assert rates.claim_in_seconds == 0.05
    rates.claimed({KIND: KindRate(3600, 0.5, False)}, found=False)
    assert rates.claim_in_seconds == LONGEST_WAIT_SECONDS
    rates.claimed({KIND: KindRate(None, 0.5, False)}, found=False)
    assert not rates.awaited


def test_retries_end_if_a_token_is_not_what_the_jobs_lack():
    rates, waits = FleetRates(), []
    for _ in range(10):
        rates.claimed({KIND: KindRate(0, 0.5, False)}, found=False)
        waits.append(rates.claim_in_seconds)
    assert waits == sorted(waits)
    assert waits[0] < 0.01
    assert waits[-1] == inf


def test_slow_claim_leaves_its_jobs_less_time_unless_all_claims_are_slow():
    rates = FleetRates()

    def seconds_left(claimed_at, lag):
        row = ClaimedRow(1, 1, KIND, None, 0, 0.0, "{}", None, 1, 5, None, 0, "w", claimed_at, 0.0, 0, 0, False, None)
        claimed = Claimed([row])
        claimed.rates = {KIND: KindRate(None, 0.4, False), "other": KindRate(None, 0.1, False)}
        now = claimed_at - 1000 + lag
        return {kind: round(at - now, 3) for kind, at in rates.start_by(claimed, now).items()}

    found = [seconds_left(2000 + 10 * number, lag) for number, lag in enumerate([0, 0, 2, 2, 2])]
    assert found == [{KIND: seconds} for seconds in (0.3, 0.3, -1.7, -1.7, 0.3)]


@pytest.mark.parametrize(
    ("has_job_limit", "flush_seconds", "may_start"), [(False, 0.1, False), (True, 0.1, True), (True, 1, False)]
)
def test_first_wait_for_the_standby_is_excused_only_if_short_and_jobs_are_limited(
    has_job_limit, flush_seconds, may_start
):
    claimed = Claimed([ClaimedRow(1, 1, KIND, None, 0, 0.0, "{}", None, 1, 5, None, 0, "w", 0, 0.0, 0, 0, False, None)])
    claimed.rates = {KIND: KindRate(None, 0.05, False)}
    claimed.flush_seconds = flush_seconds
    start_by = FleetRates(has_job_limit=has_job_limit).start_by(claimed, now=1000)
    assert (start_by[KIND] > 1000) == may_start


def test_prefetch_is_shorter_for_a_while_after_jobs_that_must_start_soon():
    prefetch = Prefetch(1, 0)
    prefetch.expect_start_within(0.03, 0)
    prefetch.measure(1000, 1)
    assert prefetch.claim_size(free=0, held=0) == 10
    prefetch.measure(101_000, 101)
    assert prefetch.claim_size(free=0, held=0) == 100


@pytest.mark.parametrize(("runs", "seconds_each", "ahead"), [(200, 0.0001, 8), (200, 0.005, 2), (30, 0.0001, 3)])
def test_mostly_idle_workers_prefetch_what_one_of_them_can_start_in_time(runs, seconds_each, ahead):
    prefetch = Prefetch(4, 0)
    prefetch.expect_start_within(0.0375, 0)
    prefetch.measure(runs, 1, runs * seconds_each)
    assert prefetch.claim_size(free=0, held=0) == ahead


@pytest.mark.parametrize("setting", ["max_rate", "max_rate_per_tenant"])
def test_drain_waits_for_the_rate(conn, dsn, setting):
    make_kind(conn, KIND, **{setting: "20/s"})
    enqueue_many(conn, KIND, 23)
    assert drain(dsn, {KIND: noop}, concurrency=30).done == 23
    assert value(conn, "select max(attempts) from mdm.aa_job") == 1


def test_drain_does_not_wait_for_a_slot_or_for_a_rate_of_zero(conn, dsn):
    make_kind(conn, KIND, max_rate="100/s", max_running=1)
    enqueue_many(conn, KIND, 2)
    claim_one(conn, KIND)
    make_kind(conn, "held", max_rate_per_tenant="100/s")
    enqueue(conn, "held", tenant_id=make_tenant(conn, metadata={"rate_limit": {"held": {"rps": 0, "burst": 1}}}))
    assert drain(dsn, {KIND: noop, "held": noop}).done == 0


@pytest.mark.quick(every=2)
@pytest.mark.parametrize("setting", ["max_rate", "max_rate_per_tenant"])
def test_older_backlog_at_its_rate_does_not_hold_up_another_kind(conn, dsn, setting):
    make_kind(conn, KIND, **{setting: "100/s"})
    enqueue_many(conn, KIND, 3000)
    other = enqueue(conn, make_kind(conn, "other"))
    with serving(dsn, {KIND: noop, "other": noop}, concurrency=4):
        eventually(lambda: status(conn, other) == "done")
        assert statuses(conn)["pending"] > 1000


def test_job_that_waited_too_long_for_a_worker_takes_a_new_token(conn, dsn, monkeypatch):
    """Otherwise prefetched jobs would start in a clump after a slow one, along with the next tokens."""
    monkeypatch.setattr(Prefetch, "claim_size", lambda self, *, free, held: 2 if free > 0 else 0)
    monkeypatch.setattr("jobrunner.worker.claim.fetcher.UNSTARTED_SECONDS", 3600)
    make_kind(conn, KIND, max_rate="100/s")
    slow, late = enqueue(conn, KIND), enqueue(conn, KIND)
    releases = {}

    def handler(job, ctx):
        releases[job.id] = job.releases
        if job.id == slow:
            threading.Event().wait(0.5)

    drain(dsn, {KIND: handler})
    assert releases[late] > releases[slow]
    assert rows(conn, "select distinct status::text, attempts from mdm.aa_job") == [{"status": "done", "attempts": 1}]


def test_tenant_rate_moves_from_the_process_to_the_database_at_once(conn, dsn, monkeypatch):
    monkeypatch.setattr("jobrunner.worker.background.heartbeat.REFRESH_SECONDS", 3600)
    make_kind(conn, KIND)
    tenant = make_tenant(conn, metadata={"rate_limit": {KIND: {"rps": 0.0001, "burst": 1}}})
    with serving(dsn, {KIND: noop}) as runner:
        enqueue(conn, KIND, tenant_id=tenant)
        eventually(lambda: statuses(conn) == {"done": 1})
        changed_at = monotonic()
        make_kind(conn, KIND, max_rate_per_tenant="1/s")
        eventually(lambda: runner.pool._heartbeat._refreshed_at > changed_at)
        enqueue(conn, KIND, tenant_id=tenant)  # the bucket of the process would have no token for it
        eventually(lambda: statuses(conn) == {"done": 2})
