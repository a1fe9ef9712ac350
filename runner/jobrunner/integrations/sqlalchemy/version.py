"""Refuses a version of SQLAlchemy that is too old."""

from functools import cache
from typing import Final

lazy import sqlalchemy

from jobrunner.errors import UsageError

OLDEST: Final = 2


@cache
def require_supported() -> None:
    """Raise UsageError for an old version. An Engine of 1.4, for example, would accept a job and roll it back."""
    if int(sqlalchemy.__version__.partition(".")[0]) < OLDEST:
        raise UsageError(f"SQLAlchemy {sqlalchemy.__version__} is not supported: install version {OLDEST}.0 or newer")
