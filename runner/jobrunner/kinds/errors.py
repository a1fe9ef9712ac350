"""Turns the errors of the built-in kinds' SQL functions into those of a job."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import psycopg

from jobrunner.errors import BAD_ARGUMENT, PermanentError


@contextmanager
def no_retry_for_bad_input() -> Iterator[None]:
    """Raise PermanentError if the database refuses the job's input, because another attempt would fail too."""
    try:
        yield
    except psycopg.Error as error:
        if error.sqlstate == BAD_ARGUMENT:
            raise PermanentError(message_with_hint(error)) from error
        raise


def message_of(error: psycopg.Error) -> str:
    """Return the database's message without its context and its detail, which can quote the payload."""
    return error.diag.message_primary or str(error).partition("\n")[0]


def message_with_hint(error: psycopg.Error) -> str:
    """Return the cause of an error, followed by its remedy."""
    return ". ".join(filter(None, [message_of(error), error.diag.message_hint]))
