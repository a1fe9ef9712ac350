"""Knows whether a handler that started again from the top would repeat a call for which it has taken a token.

A call is saved once the step in which its token was taken is. A step or chunk that merely follows the token proves
nothing: in `take_token(); create(); ctx.step(...)`, every run calls `create`.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, NamedTuple

_steps: Final[ContextVar[tuple[object, ...]]] = ContextVar("paying_steps", default=())


class _Call(NamedTuple):
    steps: tuple[object, ...]  # those around its token
    is_paid_in_chunk: bool


class PaidCalls:
    """The unsaved calls of one run. Safe to use from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._unsaved: set[_Call] = set()

    def add(self, *, in_chunk: bool) -> None:
        with self._lock:
            self._unsaved.add(_Call(_steps.get(), in_chunk))

    def are_saved(self, *, trust_chunks: bool) -> bool:
        """With `trust_chunks`, a call also counts as saved by the chunk in which its token was taken."""
        with self._lock:
            return all(trust_chunks and call.is_paid_in_chunk for call in self._unsaved)

    def mark_saved(self) -> None:
        """The handler says that it can start again from here."""
        with self._lock:
            self._unsaved.clear()

    @contextmanager
    def in_step(self) -> Iterator[None]:
        """Surround a step, including its saving. A step that fails would run again, so its calls stay unsaved."""
        step = object()
        token = _steps.set((*_steps.get(), step))
        try:
            yield
        finally:
            _steps.reset(token)
        with self._lock:
            self._unsaved = {call for call in self._unsaved if step not in call.steps}
