"""What each task or thread of a handler knows about itself. A new one starts with what its creator knew."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

# A token of a `Writes`, and how many of its statements this task or thread has recorded, or inherited at its start.
RECORDED: Final[ContextVar[tuple[object, int]]] = ContextVar("recorded", default=(None, 0))


@dataclass(slots=True, eq=False)
class OuterStep:
    """The outermost step around the caller. It may finish after its run has ended, unless it was the cause."""

    may_finish: bool = True


_step: Final[ContextVar[OuterStep | None]] = ContextVar("step", default=None)
current_step: Final = _step.get  # None unless the caller is a step's function


@contextmanager
def inside_step() -> Iterator[None]:
    token = _step.set(current_step() or OuterStep())
    try:
        yield
    finally:
        _step.reset(token)
