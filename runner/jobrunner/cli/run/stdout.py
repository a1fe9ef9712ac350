"""Sends what handlers print to a file or pipe line by line. Python does so only for a terminal."""

from __future__ import annotations

import io
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress


@contextmanager
def line_buffered_stdout() -> Iterator[None]:
    """Flush stdout at the end of each line during a with block.

    Unbuffered output would mix the lines of several processes, since `print` writes its text and newline separately.
    The buffering is restored for an application that goes on after Django's `call_command`.
    """
    streams = (sys.stdout, sys.__stdout__)  # the application may have put a wrapper around the original
    buffered = [each for each in streams if isinstance(each, io.TextIOWrapper) and not each.line_buffering]
    _set_line_buffering(buffered, enabled=True)
    try:
        yield
    finally:
        _set_line_buffering(buffered, enabled=False)


def _set_line_buffering(streams: list[io.TextIOWrapper], *, enabled: bool) -> None:
    for stream in streams:
        with suppress(ValueError, OSError):  # the stream is closed or detached, or its reader has gone
            stream.reconfigure(line_buffering=enabled)
