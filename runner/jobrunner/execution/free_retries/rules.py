"""Gives free retries: releases a job whose failure was not its own fault, but only so many times in a row."""

from dataclasses import replace
from typing import Final

from jobrunner.errors import PermanentError
from jobrunner.execution.attempt import Attempt
from jobrunner.execution.outcome import NO_RETRY, Outcome, released
from jobrunner.lifespan import hooks_of
from jobrunner.model.job import Context
from jobrunner.model.middleware import INSTRUCTIONS, causes_of, is_from_standby, original_error
from jobrunner.util.free_retry_count import FreeRetry

MAX_DELAY_SECONDS: Final = 30
LOGIN_PROBLEM: Final = "login_problem"  # an attribute of an error: why it is not the job's fault, or None if it is
DROPPED_ROLE: Final = "the role of its connection has been dropped"


def release_for(cause: FreeRetry, text: str, last_error: str | None) -> Outcome | None:
    """Return the release of a job with this `last_error`, or None if it has used up these free retries."""
    reason = cause.next_reason(text, last_error)
    if reason is None:
        return None
    delay_seconds = None if cause is FreeRetry.HOOK else min(2 ** cause.times_used(last_error), MAX_DELAY_SECONDS)
    return released(reason, delay_seconds)


def release_after_error(error: BaseException | None, ctx: Context, last_error: str | None) -> Outcome | None:
    """Return a release if a handler has only passed on the error of a standby, a refused login or a dropped role.

    This may wait for a login. `last_error` is that of the handler's job.
    """
    if error is None:
        return None
    problem = _diagnose_login(error, ctx)  # even if this job cannot run again, a refusal has to stop the claims
    if NO_RETRY in vars(error) or isinstance(original_error(error), (PermanentError, *INSTRUCTIONS)):
        return None
    if is_from_standby(error):
        return release_for(FreeRetry.STANDBY, "the application's connection led to a read-only standby", last_error)
    return None if problem is None else release_for(FreeRetry.LOGIN, problem, last_error)


def _diagnose_login(error: BaseException, ctx: Context) -> str | None:
    """The error keeps the answer, so that the runner agrees with what Celery or django.tasks has been told."""
    for cause in causes_of(error):
        if LOGIN_PROBLEM in vars(cause):
            known: str | None = vars(cause)[LOGIN_PROBLEM]
            return known
    if not (isinstance(ctx, Attempt) and ctx.needs_login_check(error)):
        return None
    problem = ctx.check_login(error)
    vars(error)[LOGIN_PROBLEM] = problem
    return problem


def release_after_hook(failure: Outcome, handler: object, last_error: str | None) -> Outcome:
    """Turn a failure into a release if a lifespan hook of its handler has ended, and taken its resources away.

    The release keeps a delay that the handler has asked for, such as the countdown of a Celery task's retry.
    """
    for hook in hooks_of([handler]):
        if hook.has_ended:
            release = release_for(
                FreeRetry.HOOK, f"it failed after the lifespan hook {hook.name} had ended", last_error
            )
            return replace(release, after_seconds=failure.after_seconds) if release else failure
    return failure
