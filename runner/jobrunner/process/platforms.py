"""The differences between Linux, macOS and Windows. No other module asks which system it runs on.

Windows has no process groups and few signals, and can wait only for sockets. The conditions spell out `sys.platform`,
because that is how `mypy --platform` in bin/check knows which branch to check.
"""

import _thread
import asyncio
import io
import os
import select
import signal
import socket
import stat
import sys
import threading
from collections.abc import Callable, Collection, Coroutine, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, cast

from jobrunner.errors import UsageError

STDIN: Final = 0
IS_UNIX: Final = sys.platform != "win32"
CAN_SIGNAL_THREADS: Final = IS_UNIX
CAN_WATCH_READERS: Final = sys.platform == "linux"  # the poll() of macOS does not work with terminals
REUSE_ADDRESS: Final = IS_UNIX  # on Windows, SO_REUSEADDR would let a second server take a port that is in use
# The longest that the main thread may wait for a lock, queue or future. On Windows, Ctrl-C does not end such a wait.
# On Unix, the wait also continues if another thread receives the signal, as can happen when two are sent together.
SIGNAL_CHECK_SECONDS: Final = 0.2

if sys.platform == "win32":
    # These cannot be sent here, but a revocation may name them. The numbers are those of Linux.
    SIGHUP: Final = 1
    SIGKILL: Final = 9
    SIGUSR1: Final = 10
    SIGUSR2: Final = 12
    ALARM: Final = signal.SIGBREAK
    READ_WITHOUT_WAITING: Final = os.O_RDONLY | os.O_BINARY
else:
    import fcntl
    import resource
    import termios

    SIGHUP: Final = signal.SIGHUP
    SIGKILL: Final = signal.SIGKILL
    SIGUSR1: Final = signal.SIGUSR1
    SIGUSR2: Final = signal.SIGUSR2
    ALARM: Final = signal.SIGALRM
    READ_WITHOUT_WAITING: Final = os.O_RDONLY | os.O_NONBLOCK  # opening a pipe would wait for its writer


def require_unix(feature: str) -> None:
    """Raise UsageError on Windows."""
    if not IS_UNIX:
        raise _refusal(feature)


def _refusal(feature: str) -> UsageError:
    return UsageError(f"{feature} needs Linux or macOS: on Windows, do without it or use WSL")


# -- sockets and event loops


def wait_for_sockets(seconds: float, read: Collection[int] = (), write: Collection[int] = ()) -> dict[int, bool]:
    """Wait until a socket is ready. Returns the ready ones, with True for each that has input or has failed."""
    seconds = max(0.0, seconds)
    if sys.platform == "win32":
        readable, writable, failed = select.select(read, write, write, seconds)
        return dict.fromkeys(writable, False) | dict.fromkeys(readable + failed, True)
    else:
        poll = select.poll()  # select() fails for descriptors above 1023
        for each in read:
            poll.register(each, select.POLLIN)
        for each in write:
            poll.register(each, select.POLLOUT | (select.POLLIN if each in read else 0))
        return {each: events != select.POLLOUT for each, events in poll.poll(1000 * seconds)}


def wait_for_hangups(outputs: Collection[int], seconds: float | None, interrupt: int | None = None) -> set[int]:
    """Wait until an output has lost its reader, or `interrupt` has input. Returns those descriptors."""
    if sys.platform == "win32":
        raise _refusal("watching an output")
    else:
        poll = select.poll()
        for each in outputs:
            poll.register(each, 0)  # errors and hangups are always reported
        if interrupt is not None:
            poll.register(interrupt, select.POLLIN)
        return {each for each, _ in poll.poll(None if seconds is None else 1000 * seconds)}


def reopen_without_waiting(output: int) -> int | None:
    """On Linux, return a second descriptor for a pipe or terminal, whose writes never wait. It takes permission."""
    if sys.platform == "linux":
        with suppress(OSError):
            is_terminal = os.isatty(output) and not os.ttyname(output).endswith("ptmx")  # that would open a new one
            if is_terminal or stat.S_ISFIFO(os.fstat(output).st_mode):
                return os.open(f"/proc/self/fd/{output}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
    return None


def unix_socket() -> socket.socket:
    if sys.platform == "win32":
        raise _refusal("a Unix socket")
    else:
        return socket.socket(socket.AF_UNIX)


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return a loop for handlers. psycopg refuses the default of Windows, although only that one has subprocesses."""
    return asyncio.new_event_loop() if IS_UNIX else asyncio.SelectorEventLoop()


def run_coroutine[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`, on a loop such as `new_event_loop` returns."""
    with asyncio.Runner(loop_factory=None if IS_UNIX else new_event_loop) as runner:
        return runner.run(coroutine)


# -- signals and processes


def signal_main_thread(number: int) -> None:
    """Make the main thread run a signal's handler. On Windows, a blocking call has to return first."""
    if sys.platform == "win32":
        _thread.interrupt_main(signal.Signals(number))
    else:
        signal.pthread_kill(cast(int, threading.main_thread().ident), number)


def signal_group(group: int, number: int) -> None:
    if sys.platform == "win32":
        raise _refusal("a process group")
    else:
        os.killpg(group, number)


def kill_group_on_close(pipe: int) -> None:
    """On Linux, have the kernel kill the group that this process leads when the pipe's other end closes."""
    if sys.platform == "linux":
        fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(pipe, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(pipe, fcntl.F_SETFL, os.O_ASYNC)


def unblock_pipe(pipe: int) -> None:
    if sys.platform == "win32":
        raise _refusal("a non-blocking pipe")
    else:
        os.set_blocking(pipe, False)


def after_fork(call: Callable[[], object]) -> None:
    """Call a function in every child that this process forks."""
    if sys.platform != "win32":
        os.register_at_fork(after_in_child=call)


def resident_bytes() -> int:
    """Return the resident memory of this process, or its peak on a system without /proc."""
    if sys.platform == "win32":
        raise _refusal("a memory limit")
    else:
        try:
            return int(Path("/proc/self/statm").read_bytes().split()[1]) * resource.getpagesize()
        except OSError:
            return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def fallback_user_name() -> str:
    """Return a name for a user who has none."""
    if sys.platform == "win32":
        return "unknown"
    else:
        return f"uid-{os.getuid()}"


# -- the terminal


def shows_colour() -> bool:
    """Whether a terminal understands colour codes. The old console of Windows would print them."""
    return IS_UNIX or any(name in os.environ for name in ("WT_SESSION", "TERM_PROGRAM", "TERM"))


def use_utf8_output() -> None:
    """On Windows, write UTF-8 to files and pipes too. The default there is a code page, which lacks most characters."""
    if not IS_UNIX and not os.environ.get("PYTHONIOENCODING"):
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(encoding="utf-8", errors=stream.errors)


@contextmanager
def terminal_restored() -> Iterator[None]:
    """Restore the terminal's modes: a child that ends at a debugger's prompt leaves echo turned off."""
    if sys.platform == "win32":
        yield
    else:
        modes = None
        with suppress(termios.error):
            modes = termios.tcgetattr(STDIN)
        try:
            yield
        finally:
            with suppress(termios.error, OSError):
                if modes and os.tcgetpgrp(STDIN) == os.getpgrp():  # in the background, the change would stop us
                    termios.tcsetattr(STDIN, termios.TCSANOW, modes)
