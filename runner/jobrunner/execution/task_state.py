"""What each task or thread of a handler knows about itself. A new one starts with what its creator knew."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

# A token of a `Writes`, and how many of its statements this task or thread has recorded, or inherited at its start.
RECORDED: Final[ContextVar[tuple[object, int]]] = ContextVar("recorded", default=(None, 0))

_in_step: Final = ContextVar("in_step", default=False)
is_in_step: Final = _in_step.get  # whether the caller is a step's function


@contextmanager
def inside_step() -> Iterator[None]:
    token = _in_step.set(True)
    try:
        yield
    finally:
        _in_step.reset(token)
