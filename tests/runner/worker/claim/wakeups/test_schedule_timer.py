"""When a runner fires schedules and resolves waits. These tests need no database or clock."""

import pytest

from jobrunner.worker.claim.wakeups.pacing import Reception
from jobrunner.worker.claim.wakeups.schedule_timer import (
    DECLINED_SECONDS,
    ERROR_SECONDS,
    MAX_SECONDS,
    MIN_SECONDS,
    POLL_SECONDS,
    TIMED_OUT_SECONDS,
    WAITS_SEEN_SECONDS,
    ScheduleTimer,
)

HOUR = 3600


@pytest.fixture
def timer():
    """A timer that has found nothing to do at time 0."""
    timer = ScheduleTimer()
    timer.ran(0, jobs=0, next_seconds=HOUR, hears=True)
    return timer


@pytest.mark.parametrize(
    ("next_seconds", "hears", "pause"),
    [(3, True, 3), (0, True, MIN_SECONDS), (HOUR, True, MAX_SECONDS), (3, False, POLL_SECONDS)],
)
def test_next_call_follows_the_answer_within_bounds(timer, next_seconds, hears, pause):
    timer.ran(1, jobs=0, next_seconds=next_seconds, hears=hears)
    assert timer.due_at == 1 + pause
    assert timer.is_behind == (next_seconds == 0)


def test_notification_makes_the_timer_due(timer):
    timer.heard(1, now=2)
    assert timer.due_at == 2


def test_running_jobs_bring_the_call_forward_but_never_postpone_it(timer):
    timer.run_soon(1)
    timer.run_soon(1.5)
    assert timer.due_at == 1 + POLL_SECONDS


@pytest.mark.parametrize(("timed_out", "pause"), [(True, TIMED_OUT_SECONDS), (False, ERROR_SECONDS)])
def test_running_jobs_do_not_shorten_the_pause_after_an_error(timer, timed_out, pause):
    timer.refused(1, timed_out=timed_out)
    timer.run_soon(2)
    assert timer.due_at == 1 + pause
    timer.reset()
    assert timer.due_at == 0


@pytest.mark.parametrize(
    ("is_full", "is_quiet", "pause"),
    [(False, False, MIN_SECONDS), (True, False, POLL_SECONDS), (False, True, POLL_SECONDS)],
)
def test_runner_polls_while_producers_may_not_notify_it(timer, is_full, is_quiet, pause):
    timer.claimed(1, Reception(has_declined=True, is_quiet=is_quiet), is_full=is_full)
    assert timer.due_at == 1 + pause


@pytest.mark.parametrize(("now", "pause"), [(DECLINED_SECONDS, POLL_SECONDS), (DECLINED_SECONDS + 1, MAX_SECONDS)])
def test_polls_go_on_for_transactions_that_commit_late(timer, now, pause):
    timer.claimed(0, Reception(has_declined=True), is_full=True)
    timer.claimed(1, Reception(has_declined=False), is_full=False)
    timer.ran(now, jobs=0, next_seconds=HOUR, hears=True)
    assert timer.due_at == now + pause


@pytest.mark.parametrize(
    ("now", "is_full", "pause"), [(1, False, 0), (1, True, MIN_SECONDS), (WAITS_SEEN_SECONDS, False, POLL_SECONDS)]
)
def test_end_of_a_job_prompts_a_call_only_soon_after_a_sign_of_waits(timer, now, is_full, pause):
    timer.ran(0, jobs=1, next_seconds=HOUR, hears=True)
    timer.claimed(0, Reception(has_declined=True, is_quiet=True), is_full=is_full)
    timer.ran(now, jobs=0, next_seconds=HOUR, hears=True)
    timer.job_ended(now)
    assert timer.due_at == now + pause
