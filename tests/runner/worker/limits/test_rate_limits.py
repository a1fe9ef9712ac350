"""Token buckets in the process: clock and drawn are the test's."""

from random import Random

import pytest

from jobrunner.db.queries.process import RateLimit
from jobrunner.model.job import ClaimedRow
from jobrunner.worker.limits.local_rates import HORIZON_SECONDS, Cap, LocalRates

TENANT = "00000000-0000-0000-0000-000000000001"


class Clock:
    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


def rows(count: int, tenant: str | None = TENANT, kind: str = "email_send") -> list[ClaimedRow]:
    return [
        ClaimedRow(n, n, kind, tenant, 0, 0.0, "{}", None, 1, 5, None, 0, "w", 0.0, 0.0, 0, 0, False, None)
        for n in range(count)
    ]


def part(limits: LocalRates, jobs: list[ClaimedRow]) -> tuple[list[ClaimedRow], list[ClaimedRow], list[float]]:
    """Those that may run, those that may not, and the seconds to put these off."""
    allowed, refused = limits.sort(jobs)
    return list(allowed), [row for row, _ in refused], [seconds for _, seconds in refused]


def limited(rps: float, burst: int, drawn: float = 0.0) -> tuple[LocalRates, Clock]:
    clock = Clock()
    buckets = LocalRates(None, clock, lambda: drawn)
    assert buckets.configure([RateLimit(TENANT, "email_send", rps, burst, None)]) == {}
    return buckets, clock


def test_rate_limits_without_limits_refuse_nothing() -> None:
    jobs = rows(5)
    assert part(LocalRates(None, Clock(), lambda: 0.0), jobs) == (jobs, [], [])


def test_burst_passes_and_throttled_jobs_are_spaced_at_the_rate() -> None:
    buckets, _ = limited(rps=2, burst=3)
    allowed, refused, delays = part(buckets, rows(7))
    assert [row.id for row in allowed] == [0, 1, 2]
    assert [row.id for row in refused] == [3, 4, 5, 6]
    assert delays == pytest.approx([0.5, 1.0, 1.5, 2.0])


def test_rate_limits_spread_goes_on_in_the_next_claim() -> None:
    buckets, clock = limited(rps=2, burst=1)
    part(buckets, rows(3))  # two put off: to 0.5 and 1.0 s
    clock.now += 0.25
    assert part(buckets, rows(1))[2] == pytest.approx([1.25])  # to 1.5 s from the beginning


def test_rate_limits_job_that_comes_back_when_it_was_told_finds_a_token() -> None:
    buckets, clock = limited(rps=2, burst=1)
    delays = part(buckets, rows(4))[2]
    start = clock.now
    for delay in delays:
        clock.now = start + delay
        assert part(buckets, rows(1))[1] == []


@pytest.mark.quick(every=5)
@pytest.mark.parametrize(("rps", "burst"), [(20, 1), (200, 1), (1, 1), (2, 3), (100, 20)])
def test_rate_limits_backlog_gets_its_full_rate_however_small_the_burst(rps: float, burst: int) -> None:
    """What is due is looked for every 30 to 100 ms, by one who takes all of it: no token may go by unused for long."""
    random = Random(rps * burst)
    clock = Clock()
    buckets = LocalRates(None, clock, random.random)
    buckets.configure([RateLimit(TENANT, "email_send", rps, burst, None)])
    waiting = [clock.now] * 4500
    seconds, begin, started = 300.0 if rps < 10 else 20.0, clock.now, 0
    while clock.now < begin + seconds:
        clock.now += random.uniform(0.03, 0.1)
        due = [at for at in waiting if at <= clock.now]
        allowed, _, delays = part(buckets, rows(len(due)))
        waiting = [at for at in waiting if at > clock.now] + [clock.now + delay for delay in delays]
        started += len(allowed)
        assert started <= burst + rps * (clock.now - begin) + 1
    assert started >= 0.95 * min(rps * seconds, 4000)


def test_rate_limits_tokens_pile_up_no_more_once_nobody_waits_for_them() -> None:
    buckets, clock = limited(rps=10, burst=1)
    part(buckets, rows(3))
    clock.now += 0.15  # one of two has come back
    assert buckets.awaited
    clock.now += 10
    assert not buckets.awaited
    assert len(part(buckets, rows(5))[0]) == 1


def test_slow_rate_does_not_make_the_runner_poll_faster() -> None:
    buckets, _ = limited(rps=0.01, burst=1)
    assert len(part(buckets, rows(3))[1]) == 2
    assert not buckets.awaited


def test_throttle_delay_never_exceeds_the_maximum() -> None:
    buckets, _ = limited(rps=0.01, burst=1)
    delays = part(buckets, rows(50))[2]
    assert delays[0] == pytest.approx(100)
    assert max(delays) <= HORIZON_SECONDS


@pytest.mark.parametrize("rps", [0.0, 1e-300, 1e-9])
def test_zero_rate_delays_jobs_by_the_maximum(rps: float) -> None:
    buckets, clock = limited(rps=rps, burst=1)
    part(buckets, rows(1))
    clock.now += 3600
    assert part(buckets, rows(2))[2] == pytest.approx([HORIZON_SECONDS, HORIZON_SECONDS])


def test_batch_gets_the_tokens_that_there_are_and_the_time_of_the_next() -> None:
    buckets, clock = limited(rps=2, burst=3)
    assert buckets.take_up_to(TENANT, "email_send", 2) == (2, 0)
    assert buckets.take_up_to(TENANT, "email_send", 2) == (1, 0.5)
    clock.now += 10
    buckets.put_back(TENANT, "email_send", 2)
    assert buckets.take_up_to(TENANT, "email_send", 9).granted == 3


def test_rate_limits_huge_rate_limits_nothing_for_long() -> None:
    buckets, clock = limited(rps=1e6, burst=1)
    part(buckets, rows(1))
    clock.now += 0.001
    assert part(buckets, rows(1))[1] == []


@pytest.mark.parametrize(("drawn", "first"), [(0.0, 0.5), (0.999, 0.55)])
def test_rate_limits_jitter_delays_by_up_to_a_tenth(drawn: float, first: float) -> None:
    buckets, _ = limited(rps=2, burst=1, drawn=drawn)
    assert part(buckets, rows(2))[2] == pytest.approx([first], rel=1e-3)


def test_rate_limits_jitter_at_the_horizon_spreads_downwards() -> None:
    buckets, _ = limited(rps=0.0, burst=1, drawn=0.999)
    part(buckets, rows(1))
    assert part(buckets, rows(1))[2] == pytest.approx([HORIZON_SECONDS * 0.9], rel=1e-3)


def test_rate_limits_tokens_do_not_pile_up_beyond_the_burst() -> None:
    buckets, clock = limited(rps=10, burst=2)
    clock.now += 1000
    assert len(part(buckets, rows(5))[0]) == 2


def test_rate_limits_concern_one_tenant_and_kind() -> None:
    buckets, _ = limited(rps=1e-6, burst=1)
    part(buckets, rows(1))
    for others in (rows(3, tenant=None), rows(3, tenant="other"), rows(3, kind="reindex")):
        assert part(buckets, others)[1] == []


def test_malformed_rate_limit_is_reported_and_ignored() -> None:
    buckets = LocalRates(None, Clock(), lambda: 0.0)
    problems = buckets.configure([RateLimit(TENANT, "email_send", None, None, "rps is not a number")])
    assert problems == {(TENANT, "email_send"): "rps is not a number"}
    assert part(buckets, rows(3))[1] == []


def test_rate_limits_read_again_keep_their_level_and_take_a_change() -> None:
    buckets, clock = limited(rps=1, burst=5)
    part(buckets, rows(5))
    buckets.configure([RateLimit(TENANT, "email_send", 1, 5, None)])
    assert len(part(buckets, rows(1))[1]) == 1
    buckets.configure([RateLimit(TENANT, "email_send", 100, 5, None)])
    clock.now += 0.05
    assert part(buckets, rows(1))[1] == []
    buckets.configure([])
    assert part(buckets, rows(9))[1] == []


def test_rate_limits_cap_counts_all_tenants_and_the_platform() -> None:
    """A provider's limit applies to the jobs of all tenants."""
    buckets = LocalRates({"email_send": Cap(rps=2, burst=3)}, Clock(), lambda: 0.0)
    jobs = rows(2) + rows(2, tenant="00000000-0000-0000-0000-000000000002") + rows(1, tenant=None)
    allowed, refused, delays = part(buckets, jobs)
    assert (allowed, refused, delays) == (jobs[:3], jobs[3:], [0.5, 1.0])
    assert part(buckets, rows(5, kind="reindex"))[1] == []


def test_rate_limits_job_that_the_cap_refuses_costs_its_tenant_no_token() -> None:
    clock = Clock()
    buckets = LocalRates({"email_send": Cap(rps=1, burst=1)}, clock, lambda: 0.0)
    buckets.configure([RateLimit(TENANT, "email_send", 0.001, 2, None)])
    assert len(part(buckets, rows(2))[0]) == 1
    clock.now += 1
    assert len(part(buckets, rows(1))[0]) == 1, "the second token of the tenant is there still"


def test_rate_limits_job_that_its_tenant_refuses_costs_the_cap_no_token() -> None:
    buckets = LocalRates({"email_send": Cap(rps=1, burst=2)}, Clock(), lambda: 0.0)
    buckets.configure([RateLimit(TENANT, "email_send", 1, 1, None)])
    allowed, refused, _ = part(buckets, rows(3) + rows(1, tenant=None))
    assert (len(allowed), len(refused)) == (2, 2)
    assert allowed[1].tenant_id is None


def test_refunded_tokens_can_be_taken_again_at_once() -> None:
    limits, clock = limited(1 / 3600, 3)
    assert len(part(limits, rows(3))[0]) == 3
    taken_at = clock.now
    for _ in range(3):
        clock.now += 1
        limits.refund(TENANT, "email_send", taken_at)
    clock.now += 0.001
    assert len(part(limits, rows(5))[0]) == 3


def test_token_that_has_been_replaced_is_not_refunded() -> None:
    limits, clock = limited(1, 1)
    taken_at = clock.now
    assert limits.take(TENANT, "email_send", 50) is None
    clock.now += 1
    assert limits.take(TENANT, "email_send", 50) is None
    limits.refund(TENANT, "email_send", taken_at)
    assert limits.take(TENANT, "email_send", 50) is not None
