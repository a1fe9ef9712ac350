"""Steps: the values that a handler saves with `ctx.step`, and those that the runner saves when an attempt ends."""

from __future__ import annotations

import json
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from jobrunner.client.default import awaited
from jobrunner.errors import PermanentError
from jobrunner.execution.outcome import DroppedResult, to_json
from jobrunner.job import COMMITTED_WRITES
from jobrunner.logs import event

RESERVED_NAMES: Final = ("progress", "result", "traceback")
# mdm.save_step has the next two rules as well, but could apply them only after the step's function has run.
RESERVED_PREFIX: Final = "attempt "
NAME_BYTES: Final = 200

UNAWAITED: Final = "a step was never awaited, so it did not run: write `await ctx.step(...)` in an async handler"

# Saves a step's JSON text under its name. Given None instead of a text, it returns the saved one, if there is any.
Store = Callable[[str, str | None], str | None]
AsyncStore = Callable[[str, str | None], Awaitable[str | None]]

_in_step: Final = ContextVar("in_step", default=False)
is_in_step: Final = _in_step.get  # whether the caller is a step's function


class Steps:
    """Runs the steps of one attempt."""

    def __init__(self, logger: logging.LoggerAdapter[logging.Logger]) -> None:
        self.unawaited = 0
        self.running: list[str] = []  # the steps that have started, and are not saved yet
        self._logger = logger
        self._uses: Counter[str] = Counter()

    def run(self, name: str, function: Callable[[], object], store: Store) -> Any:
        """Return the saved value of a step. If there is none, call the function and save its value first."""
        _check_step_name(name)
        with self._running(name):
            text = store(name, None)
            if text is None:
                with _inside_step():
                    text = _encode(name, function())
                store(name, text)
        return self._use(name, text)

    def run_async(self, name: str, function: Callable[[], object], store: AsyncStore) -> Coroutine[Any, Any, Any]:
        """Return a coroutine that does the same as `run`. The step counts as unawaited until it starts."""

        async def run() -> Any:
            self.unawaited -= 1
            with self._running(name):
                text = await store(name, None)
                if text is None:
                    with _inside_step():
                        text = _encode(name, await awaited(function()))
                    await store(name, text)
            return self._use(name, text)

        _check_step_name(name)
        self.unawaited += 1
        return run()

    @contextmanager
    def _running(self, name: str) -> Iterator[None]:
        self.running.append(name)
        try:
            yield
        finally:
            self.running.remove(name)

    def _use(self, name: str, text: str) -> Any:
        self._uses[name] += 1
        if self._uses[name] == 2:
            remedy = "a repeated name returns the saved value without running; give each step its own name"
            event(logging.WARNING, "step_repeated", **(self._logger.extra or {}), step=name, remedy=remedy)
        return json.loads(text)


def encode_progress(done: float, total: float | None, note: str | None) -> str:
    """Return the JSON text of the step `progress`."""
    return to_json({"done": done, "total": total, "note": note}, "the progress")


def final_steps(
    progress: str | None, result: str | None, traceback: str | None = None, committed_writes: str | None = None
) -> dict[str, str]:
    """Return the JSON texts that are saved when an attempt ends. All but `traceback` are JSON already."""
    steps = {
        "progress": progress,
        "jobrunner.dropped_result" if isinstance(result, DroppedResult) else "result": result,
        "traceback": None if traceback is None else json.dumps(traceback),
        COMMITTED_WRITES: committed_writes,
    }
    return {name: text for name, text in steps.items() if text is not None}


@contextmanager
def _inside_step() -> Iterator[None]:
    token = _in_step.set(True)
    try:
        yield
    finally:
        _in_step.reset(token)


def _encode(name: str, value: object) -> str:
    return to_json(value, f"the value of step {name!r}")


def _check_step_name(name: object) -> None:
    """Raise PermanentError for a name under which no value can be saved."""
    text = name if isinstance(name, str) else str(name)  # the driver also sends a number or a UUID as text
    if text in RESERVED_NAMES:
        raise PermanentError(f"a step cannot be called {text!r}: that is where the runner keeps the {text}")
    if text.startswith(RESERVED_PREFIX):
        raise PermanentError(
            f"a step cannot be called {text[:50]!r}: names that begin with {RESERVED_PREFIX!r} are reserved for the"
            " errors of failed attempts"
        )
    check_name(text, "step")


def check_name(name: object, what: str) -> str:
    """Return the name of a step or wait as text. Raises PermanentError if the database could not store it."""
    text = name if isinstance(name, str) else str(name)
    if any(character == "\0" or "\ud800" <= character <= "\udfff" for character in text):
        raise PermanentError(f"the {what} name {text[:50]!r} has a NUL character or a lone surrogate: remove it")
    size = len(text.encode())
    if not 1 <= size <= NAME_BYTES:
        raise PermanentError(f"the {what} name {text[:50]!r} has {size} bytes: use 1 to {NAME_BYTES}")
    return text
