"""Finds a handler's own lines among those of Python, of libraries and of the runner."""

import os
import re
from collections.abc import Iterable
from traceback import TracebackException, format_tb, walk_tb
from types import CodeType, FrameType, TracebackType
from typing import Final, NamedTuple

from jobrunner.errors import describe_members

PYTHON: Final = os.path.join(os.path.dirname(os.__file__), "")
RUNNER: Final = os.path.join(os.path.dirname(os.path.dirname(__file__)), "")
KINDS: Final = os.path.join(RUNNER, "kinds", "")
INSTALLED: Final = re.compile(r"[/\\](?:site|dist)-packages[/\\]([^/\\]+)")
AROUND: Final = ("python", "runner")  # what calls a handler
CACHED_STACKS: Final = 256

# Jobs tend to fail in the same place, and formatting a stack takes longer than a short job.
_stacks: Final[dict[tuple[tuple[CodeType, str, int], ...], tuple[str, str | None]]] = {}


class Description(NamedTuple):
    """An error, as it is stored and logged."""

    message: str  # it exists even when str(error) raises
    traceback: str | None  # None if no line of a handler is in it
    where: str | None


def describe(error: BaseException) -> Description:
    """Format an error, with its traceback from the handler on."""
    trace = error.__traceback__
    # The text of the others is more than their stack followed by the error: a NameError suggests a variable.
    is_simple = not (error.__cause__ or error.__context__ or isinstance(error, BaseExceptionGroup | NameError))
    stack, where = _format_stack(trace)
    details = TracebackException(type(error), error, None if is_simple else handler_part(trace), compact=True)
    text = "".join([stack if is_simple else "", *details.format()]) if stack else None
    return Description(str(details) + describe_members(error), text, where)


def _format_stack(trace: TracebackType | None) -> tuple[str, str | None]:
    calls = []
    entry = trace
    while entry is not None:
        code = entry.tb_frame.f_code
        calls.append((code, code.co_filename, entry.tb_lasti))  # equal code may be in several files
        entry = entry.tb_next
    found = _stacks.get(tuple(calls))
    if found is None:
        lines = format_tb(handler_part(trace))
        found = "".join(["Traceback (most recent call last):\n", *lines]) if lines else "", place(walk_tb(trace))
        if len(_stacks) >= CACHED_STACKS:
            _stacks.clear()
        _stacks[tuple(calls)] = found
    return found


def handler_part(trace: TracebackType | None) -> TracebackType | None:
    """Return a traceback from the handler on; None when no line of one is in it."""
    while trace is not None and _origin(trace.tb_frame.f_code.co_filename) in AROUND:
        trace = trace.tb_next
    return trace


def place(frames: Iterable[tuple[FrameType, int]]) -> str | None:
    """Return file:line of the innermost frame that is the handler's own; `frames` begin with the outermost."""
    found, own = None, None
    for frame, line in frames:
        name = frame.f_code.co_filename
        origin = _origin(name)
        if own is None and origin not in AROUND:
            own = origin  # a handler may be in an installed package
        if origin in ("", own):
            found = f"{name}:{line}"
    return found


def _origin(name: str) -> str:
    """Return the installed package that a file belongs to; empty for the application's own code."""
    if name.startswith(RUNNER):
        return "" if name.startswith(KINDS) else "runner"
    if installed := INSTALLED.search(name):
        return installed[1]
    return "python" if name.startswith((PYTHON, "<")) else ""
