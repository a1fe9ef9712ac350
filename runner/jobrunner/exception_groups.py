"""Finds a handler's outcome inside an exception group, such as that of an `asyncio.TaskGroup`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from jobrunner.errors import (
    Cancelled,
    Contradiction,
    LeaseLost,
    PayloadError,
    PermanentError,
    RateLimited,
    RetryLater,
    Snooze,
)

# The first of these that a group holds decides.
OUTCOMES: Final = (LeaseLost, Cancelled, Contradiction, PermanentError, RateLimited, PayloadError, RetryLater, Snooze)


def ungrouped(error: BaseException) -> BaseException:
    """Return the deciding member of a group that holds only outcome exceptions, and any other error as it is."""
    if not isinstance(error, BaseExceptionGroup):
        return error
    members = [ungrouped(member) for member in error.exceptions]
    return min(members, key=_precedence) if all(isinstance(member, OUTCOMES) for member in members) else error


@contextmanager
def ungrouping() -> Iterator[None]:
    """Raise the deciding member in place of such a group."""
    try:
        yield
    except BaseExceptionGroup as group:
        member = ungrouped(group)
        if member is group:
            raise
        raise member from member.__cause__


def _precedence(error: BaseException) -> tuple[int, float]:
    """Among exceptions of one class, the longest delay comes first."""
    place = next(OUTCOMES.index(base) for base in type(error).__mro__ if base in OUTCOMES)
    return place, -error.seconds if isinstance(error, RetryLater | Snooze) else 0
