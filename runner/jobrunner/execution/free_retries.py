"""Gives free retries: releases a job whose failure was not its own fault, but only so many times in a row."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from jobrunner.execution.outcome import Outcome, released
from jobrunner.lifespan import hooks_of
from jobrunner.util.free_retry_count import FreeRetry

MAX_DELAY_SECONDS: Final = 30


def release_for(cause: FreeRetry, text: str, last_error: str | None) -> Outcome | None:
    """Return the release of a job with this `last_error`, or None if it has used up these free retries."""
    reason = cause.next_reason(text, last_error)
    if reason is None:
        return None
    delay_seconds = min(2 ** cause.times_used(last_error), MAX_DELAY_SECONDS) if cause is FreeRetry.STANDBY else None
    return released(reason, delay_seconds)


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
