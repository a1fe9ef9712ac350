"""Runs a handler, and turns whatever it does into an outcome. Pure, but for the handler."""

from __future__ import annotations

import inspect
import json
import os
import traceback
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final

from jobrunner.errors import PermanentError, RetryLater, Snooze
from jobrunner.handler.tracebacks import handler_part, place
from jobrunner.job import Context, Handler, Job

ERROR_BYTES: Final = 8192  # D9
VALUE_BYTES: Final = 65536  # of a result or a step, as JSON
TRACEBACK_CHARACTERS: Final = 8000  # the last ones: there the error is


class Verdict(Enum):
    """How a run ended."""

    DONE = 1
    FAILED = 2
    RELEASED = 3


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a run ended, and what the database is to be told."""

    verdict: Verdict
    text: str = ""
    retryable: bool = True
    after_seconds: float | None = None
    where: str | None = None  # the handler's own line, for the log
    traceback: str | None = None
    result: str | None = None  # what the handler returned, as JSON


DONE: Final = Outcome(Verdict.DONE)


def run_handler(
    handler: Handler, job: Callable[[], Job], context: Context, wait_for: Callable[[Awaitable[Any]], Any]
) -> Outcome:
    """Run the handler with the job that `job` makes: the one place where that happens. Nothing gets out.

    Nor does a child that the handler forked: it would end the job of its parent, by its parent's connection. When the
    handler returns an awaitable, as an async one does, `wait_for` runs that to its end.
    """
    pid = os.getpid()
    try:
        result = handler(job(), context)
        if result is not None:
            result = _awaited(result, wait_for)
        outcome = DONE if result is None else Outcome(Verdict.DONE, result=to_json(result, "the result"))
    except BaseException as error:
        outcome = _outcome_of_any(error)
    if os.getpid() != pid:
        os.write(2, f"a child that the handler forked came back from it: {outcome.text or 'returned'}\n".encode())
        os._exit(1)
    return outcome


def _awaited(result: Any, wait_for: Callable[[Awaitable[Any]], Any]) -> Any:
    """Return what a handler has come to, once it has run to its end."""
    if inspect.isawaitable(result):
        result = wait_for(result)
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("the handler returned a generator, and nothing in it has run: use return instead of yield")
    return result


def _outcome_of_any(error: BaseException) -> Outcome:
    """Say what an error means, also when the error cannot say it."""
    try:
        return outcome_of(error)
    except BaseException as broken:
        return failed(f"{type(error).__name__}, which cannot be read: {type(broken).__name__}")


def outcome_of(error: BaseException) -> Outcome:
    """Say what an error of a handler means."""
    if isinstance(error, Snooze):
        return released(error.reason, error.seconds)
    told = traceback.TracebackException(type(error), error, handler_part(error.__traceback__), compact=True)
    # An error that was raised on purpose says all, unless another one was the reason.
    on_purpose = isinstance(error, PermanentError | RetryLater) and not (error.__cause__ or error.__context__)
    return Outcome(
        Verdict.FAILED,
        clean(f"{type(error).__name__}: {told}"),  # this has a text even when str(error) raises
        retryable=not isinstance(error, PermanentError),
        after_seconds=error.seconds if isinstance(error, RetryLater) else None,
        where=place(traceback.walk_tb(error.__traceback__)),
        traceback=clean("".join(told.format()).rstrip()[-TRACEBACK_CHARACTERS:])
        if told.stack and not on_purpose
        else None,
    )


def to_json(value: object, what: str) -> str:
    """Write a value as JSON that the database can store; raises PermanentError: another run would give the same."""
    try:
        text = json.dumps(value, ensure_ascii=False, allow_nan=False)
        size = len(text.encode())
    except (TypeError, ValueError, RecursionError) as error:
        raise PermanentError(f"{what} is not JSON: {error}") from error
    if size > VALUE_BYTES:
        raise PermanentError(
            f"{what} has {size} bytes, more than {VALUE_BYTES}: store it elsewhere, and return its place"
        )
    if "\\u0000" in text.replace("\\\\", ""):
        raise PermanentError(f"{what} has a NUL character, which the database cannot store")
    return text


def failed(text: str) -> Outcome:
    """The outcome of a run that the runner itself finds fault with."""
    return Outcome(Verdict.FAILED, clean(text))


def released(text: str, after_seconds: float | None = None) -> Outcome:
    """The outcome of a job that is given back with its attempt."""
    return Outcome(Verdict.RELEASED, clean(text), after_seconds=after_seconds)


def clean(text: object) -> str:
    """Make a text storable: no NUL, no lone surrogates, at most 8,192 bytes, cut between characters (D9, B17)."""
    data = str(text).replace("\x00", "").encode("utf-8", "replace")
    return data[:ERROR_BYTES].decode("utf-8", "ignore")
