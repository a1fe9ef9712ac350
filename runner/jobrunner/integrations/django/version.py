"""Refuses a version of Django that is too old."""

from functools import cache
from typing import Final

lazy import django

from jobrunner.errors import UsageError

OLDEST: Final = (5, 2)


@cache
def require_supported() -> None:
    """Raise UsageError for an old version."""
    if django.VERSION[:2] < OLDEST:
        oldest = ".".join(map(str, OLDEST))
        raise UsageError(f"Django {django.__version__} is not supported: install version {oldest} or newer")
