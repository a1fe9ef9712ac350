"""Removes the variables from an exception's frames. They take memory, and error trackers upload them."""

from collections.abc import Iterator
from types import FrameType, TracebackType


def clear_locals(error: BaseException) -> None:
    """Free the local variables that an exception and its causes keep alive. File names and lines remain."""
    for each in _with_causes(error):
        for entry in _entries(each):
            _try_clear(entry.tb_frame)


def hide_locals(error: BaseException) -> None:
    """Do the same, and drop the frames that cannot be cleared, because they are still running."""
    for each in _with_causes(error):
        kept = None
        for entry in reversed(list(_entries(each))):
            is_cleared = _try_clear(entry.tb_frame)
            if is_cleared:
                kept = TracebackType(kept, entry.tb_frame, entry.tb_lasti, entry.tb_lineno)
        BaseException.with_traceback(each, kept)  # an assignment would fail for a frozen dataclass


def _try_clear(frame: FrameType) -> bool:
    try:
        frame.clear()
    except RuntimeError:
        return False
    return True


def _entries(error: BaseException) -> Iterator[TracebackType]:
    entry = error.__traceback__
    while entry is not None:
        yield entry
        entry = entry.tb_next


def _with_causes(error: BaseException) -> Iterator[BaseException]:
    pending: list[BaseException | None] = [error]
    seen = set()
    while pending:
        current = pending.pop()
        if current is None or id(current) in seen:
            continue
        seen.add(id(current))
        pending += [current.__cause__, current.__context__]
        if isinstance(current, BaseExceptionGroup):
            pending += current.exceptions
        yield current
