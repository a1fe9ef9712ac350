"""When to claim next, and when to do without notifications. The clock is an argument, so no database is needed."""

from math import inf
from random import Random

import pytest

from jobrunner.worker.claim.wakeups import claim_timer, pacing
from jobrunner.worker.claim.wakeups.claim_timer import ClaimResult, ClaimTimer
from jobrunner.worker.claim.wakeups.pacing import FREQUENT, LONGEST_PAUSE_SECONDS, Pacer, Quiet, Reception
from jobrunner.worker.retry_timer import RetryTimer

START = 1000.0
EMPTY = ClaimResult(found=False)
MISSES_NONE = Reception()


def poll_pauses(result, count=12, reception=MISSES_NONE):
    """Return the pauses of a timer whose claims all have this result."""
    timer, now, pauses = ClaimTimer(RetryTimer()), START, []
    for _ in range(count):
        timer.claimed(result, reception, began=now, now=now)
        pauses.append(timer.due_at - now)
        now = timer.due_at
    return pauses


def test_polls_slow_down_to_one_a_second():
    assert poll_pauses(EMPTY, 7) == pytest.approx([0.05, 0.1, 0.2, 0.4, 0.8, 1, 1])


def test_quiet_runner_polls_four_times_a_second_at_least():
    pauses = poll_pauses(EMPTY, reception=Reception(has_declined=True, is_quiet=True))
    assert pauses[0] == pytest.approx(pacing.SHORTEST_POLL_SECONDS)
    assert LONGEST_PAUSE_SECONDS / 2 <= pauses[-1] <= LONGEST_PAUSE_SECONDS


@pytest.mark.parametrize(
    ("result", "reception", "expected"),
    [
        (EMPTY, Reception(has_declined=True), claim_timer.FIRST_POLL_SECONDS),
        (ClaimResult(found=False, is_throttled=True), MISSES_NONE, claim_timer.THROTTLED_POLL_SECONDS),
        (ClaimResult(found=False, token_seconds=0.02), MISSES_NONE, 0.02),
    ],
)
def test_polls_stay_frequent_while_no_notification_can_announce_the_next_job(result, reception, expected):
    assert poll_pauses(result, reception=reception)[-1] == pytest.approx(expected)


@pytest.mark.parametrize(
    ("result", "reception"),
    [
        (ClaimResult(found=True, is_full=True), MISSES_NONE),
        (ClaimResult(found=True, has_more=True), MISSES_NONE),
        (ClaimResult(found=True), Reception(hears=False)),
    ],
)
def test_claim_that_may_have_left_jobs_is_followed_at_once(result, reception):
    timer = ClaimTimer(RetryTimer())
    timer.claimed(result, reception, began=START, now=START)
    assert timer.due_at <= START


def play_fleet(runners, per_second, seconds=20):
    """Notify a fleet of idle runners of each job. Returns the claims for each job, and the longest wait of a job."""
    random = Random(7)
    pacers = [Pacer(random.random) for _ in range(runners)]
    arrivals = [START + each / per_second for each in reversed(range(per_second * seconds))]
    waiting, claims, longest = [], 0, 0.0
    while arrivals or waiting:
        pacer = min(random.sample(pacers, runners), key=lambda each: each.due_at)
        if arrivals and arrivals[-1] < pacer.due_at:
            now = arrivals.pop()
            waiting.append(now)
            for each in pacers:
                each.heard(1, now)
            continue
        now = max(now, pacer.due_at)
        claims += 1
        longest = max(longest, now - waiting[0]) if waiting else longest
        pacer.looked(now, found=bool(waiting))
        waiting.clear()
    return claims / (per_second * seconds), longest


@pytest.mark.parametrize("runners", [1, 16, 40])
def test_more_runners_do_not_multiply_the_claims_of_frequent_jobs(runners):
    claims_per_job, longest_wait = play_fleet(runners, per_second=50)
    assert claims_per_job <= (1 if runners == 1 else 6)
    assert longest_wait <= LONGEST_PAUSE_SECONDS


def test_rare_jobs_are_claimed_at_once_by_a_runner_that_keeps_losing():
    pacer = Pacer()
    for tick in range(50):
        now = START + tick / (FREQUENT - 2)
        pacer.heard(1, now)
        assert pacer.due_at == now
        pacer.looked(now, found=False)


def test_end_of_an_own_job_skips_one_pause_and_lengthens_none():
    pacer = Pacer(random=lambda: 0)
    pacer.heard(FREQUENT, START)
    pacer.looked(START, found=False)
    for _ in range(5):
        pacer.heard(1, START)
        assert pacer.due_at == START + pacing.FIRST_PAUSE_SECONDS
        pacer.skip_pause(START)
        assert pacer.due_at <= START
        pacer.looked(START, found=False)
    pacer.skip_pause(START)
    assert pacer.due_at == inf


@pytest.mark.parametrize(
    ("own", "total", "commit_seconds", "expected"),
    [
        (25, 25, 0.005, True),
        (15, 15, 0.005, False),
        (12, 12, 0.07, True),  # such commits allow only 14 notifications a second
        (12, 100, 0.005, True),  # other runners' kinds add to the cost
        (3, 100, 0.005, False),  # this runner's few jobs still start at once
        (1000, 1000, 0.0005, False),
    ],
)
def test_runner_is_quiet_while_notifications_are_frequent_and_costly(own, total, commit_seconds, expected):
    quiet = Quiet()
    quiet.heard(START, own=own, total=total, commit_seconds=commit_seconds)
    assert (quiet.until > START) is expected
    later = START + pacing.QUIET_SECONDS
    quiet.heard(later, own=1, total=1, commit_seconds=commit_seconds)
    assert quiet.until <= later
