"""The open files and sockets of this process, which decide what a restart closes and whether a supervisor can serve."""

import os
import socket
import stat
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

STANDARD_STREAMS: Final = (0, 1, 2)


def inherited() -> list[int]:
    """Return what the command may have got from its parent, such as the lock of `flock`.

    A connection is left out: under manage.py, the application has been imported by now, and may have opened it.
    """
    return _matching(lambda each: os.get_inheritable(each) and (not _is_socket(each) or _is_listening(each)))


def has_listener() -> bool:
    """Return whether the process has opened a port."""
    return bool(_matching(lambda each: _is_socket(each) and _is_listening(each)))


def close_at_exec(*, except_for: Collection[int]) -> None:
    """Python marks its own descriptors that way, but C libraries such as FreeTDS and MariaDB's client do not."""
    for each in _matching(os.get_inheritable):
        if each not in (*STANDARD_STREAMS, *except_for):
            with suppress(OSError):
                os.set_inheritable(each, False)


def _matching(test: Callable[[int], bool]) -> list[int]:
    found = []
    with suppress(OSError):  # a system without this folder
        for each in map(int, os.listdir("/dev/fd")):
            with suppress(OSError):  # it has been closed since
                found += [each] if test(each) else []
    return found


def _is_socket(descriptor: int) -> bool:
    return stat.S_ISSOCK(os.fstat(descriptor).st_mode)


def _is_listening(descriptor: int) -> bool:
    is_blocking = os.get_blocking(descriptor)
    with socket.socket(fileno=os.dup(descriptor)) as copy:
        os.set_blocking(descriptor, is_blocking)  # the constructor changes it under socket.setdefaulttimeout
        return bool(copy.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))
