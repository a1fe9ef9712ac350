"""Turns the errors of the built-in kinds' SQL functions into those of a job."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NoReturn

import psycopg

from jobrunner.errors import BAD_ARGUMENT, PermanentError


@contextmanager
def no_retry_for_bad_input() -> Iterator[None]:
    """Raise PermanentError if the database refuses the job's input, because another attempt would fail too."""
    try:
        yield
    except psycopg.Error as error:
        if error.sqlstate == BAD_ARGUMENT:
            refuse(message_with_hint(error))
        raise


def refuse(message: str) -> NoReturn:
    """Raise PermanentError without a link to the error that is being handled, so that no traceback is logged."""
    try:
        raise PermanentError(message)
    except PermanentError as refusal:
        refusal.__context__ = None  # `from None` only hides it
        raise


def message_of(error: psycopg.Error) -> str:
    """Return the database's message without its context and its detail, which can quote the payload."""
    return error.diag.message_primary or str(error).partition("\n")[0]


def message_with_hint(error: psycopg.Error) -> str:
    """Return the cause of an error, followed by its remedy."""
    return ". ".join(filter(None, [message_of(error), error.diag.message_hint]))
