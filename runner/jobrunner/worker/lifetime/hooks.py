"""Opens and closes a runner's lifespan hooks, so that one that hangs is named and cannot keep the process alive.

In the main thread, a plain hook runs right there, because it may install signal handlers or open something that is
bound to its thread. Another thread watches it. If need be, that thread interrupts the hook with a signal, or ends the
process, which holds no job at these times.
"""

import logging
import os
import signal
import socket
import threading
import traceback
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from math import inf
from time import monotonic
from typing import Final

from jobrunner.errors import JobrunnerError, StuckError
from jobrunner.lifespan import GetLoop, Hook, HookEnded
from jobrunner.process.logs import event, without_running_secrets
from jobrunner.process.platforms import ALARM, IS_UNIX, SIGHUP, signal_main_thread

SLOW_SECONDS: Final = 5.0  # a hook that takes longer to open or close is named in the log
CLOSE_SECONDS: Final = 10.0  # for each hook
HURRY_SECONDS: Final = 1.0  # the same after another signal
CHECK_SECONDS: Final = 0.1
DEAF_CHECKS: Final = 50  # for a hook in the main thread to obey a signal, which a call into C may never do


class Hooks:
    """The hooks of one runner.

    Attributes:
        ended: The first hook that has ended while the runner used it. Any thread may read it.
        early_error: Says why, after `close`.
    """

    def __init__(self, hooks: Sequence[Hook], on_early_end: Callable[[], None]) -> None:
        self.ended: Hook | None = None
        self.early_error: JobrunnerError | None = None
        self._hooks = hooks
        self._on_early_end = on_early_end
        self._opened: list[Hook] = []

    def open(self, get_loop: GetLoop) -> None:
        """Open the hooks in order. There is no limit: a hook may be waiting for a service that is still starting."""
        for hook in self._hooks:
            try:
                with _exiting_if_deaf(hook) as check_signals, _watching(hook, "open", check_signals):
                    hook.open(get_loop)
                    self._opened.append(hook)
            except JobrunnerError as error:
                if not isinstance(error, HookEnded):  # which the hook has logged
                    _log_failure(error)
                raise
            hook.on_early_end(partial(self._note_end, hook), _log_failure)

    def close(self, is_hurried: Callable[[], bool]) -> None:
        """Close the open hooks in reverse order, and log their errors."""
        while self._opened:
            hook = self._opened.pop()
            try:
                _close_in_time(hook, is_hurried)
            except JobrunnerError as error:
                if hook is self.ended:
                    self.early_error = error
                if not isinstance(error, HookEnded):
                    _log_failure(error)

    def _note_end(self, hook: Hook) -> None:
        if hook in self._opened and self.ended is None:
            self.ended = hook
            self._on_early_end()


class _Abandoned(BaseException):
    """Ends the wait for a hook. It is not an `Exception`, which the hook may catch."""


def _close_in_time(hook: Hook, is_hurried: Callable[[], bool]) -> None:
    began = monotonic()

    def is_overdue() -> bool:
        return monotonic() - began > (HURRY_SECONDS if is_hurried() else CLOSE_SECONDS)

    close = _close_here if _is_main_thread() and not hook.is_async else _close_elsewhere
    try:
        close(hook, is_overdue)
    except _Abandoned as abandoned:
        error = JobrunnerError(
            f"the lifespan hook {hook.name} failed to close: it was abandoned after {monotonic() - began:.0f} s; "
            "give what it waits for a timeout"
        )
        raise error from abandoned if close is _close_here else None  # that traceback shows where it hung


def _close_elsewhere(hook: Hook, is_overdue: Callable[[], bool]) -> None:
    closed: Future[None] = Future()

    def close() -> None:
        try:
            hook.close()
            closed.set_result(None)
        except BaseException as error:
            closed.set_exception(error)

    threading.Thread(target=close, name="lifespan", daemon=True).start()
    with _watching(hook, "close"):
        while not wait([closed], CHECK_SECONDS).done:
            if is_overdue():
                raise _Abandoned
    closed.result()


def _close_here(hook: Hook, is_overdue: Callable[[], bool]) -> None:
    is_closing = True
    ignored = count()

    def interrupt(*_: object) -> None:
        if is_closing:
            raise _Abandoned

    def check() -> None:
        if is_overdue():
            _exit_if_deaf(hook, "close", next(ignored))
            signal_main_thread(ALARM)  # at each check, because its cleanup may hang too

    before = signal.signal(ALARM, interrupt)
    try:
        with _watching(hook, "close", check):
            try:
                hook.close()
            finally:
                is_closing = False
    finally:
        signal.signal(ALARM, before or signal.SIG_DFL)


@contextmanager
def _exiting_if_deaf(hook: Hook) -> Iterator[Callable[[], None]]:
    """Yield a check for another thread, which ends the process if a stop signal has not ended the block.

    Python's signal handlers wait for a call into C, such as psycopg2.connect. Only the wake-up socket tells at once.
    """
    if hook.is_async or not _is_main_thread():
        yield lambda: None
        return
    is_signalled = False
    ignored = count()
    stopping: set[int] = {signal.SIGTERM, signal.SIGINT}
    if IS_UNIX and signal.getsignal(SIGHUP) is signal.getsignal(signal.SIGTERM):  # otherwise it is the application's
        stopping.add(SIGHUP)

    def check() -> None:
        nonlocal is_signalled
        with suppress(BlockingIOError):
            if stopping & set(reader.recv(4096)):
                is_signalled = True
        if is_signalled:
            _exit_if_deaf(hook, "open", next(ignored))

    reader, writer = socket.socketpair()
    with reader, writer:
        reader.setblocking(False)
        writer.setblocking(False)
        before = signal.set_wakeup_fd(writer.fileno())
        try:
            yield check
        finally:
            current = signal.set_wakeup_fd(before)
            if current != writer.fileno():  # the hook has set its own
                signal.set_wakeup_fd(current)


def _exit_if_deaf(hook: Hook, verb: str, ignored_checks: int) -> None:
    if ignored_checks >= DEAF_CHECKS:
        cause = "it cannot be interrupted, so the process exits; give what it waits for a timeout"
        _log_failure(JobrunnerError(f"the lifespan hook {hook.name} failed to {verb}: {cause}"))
        os._exit(StuckError.exit_code)


@contextmanager
def _watching(hook: Hook, verb: str, check: Callable[[], None] = lambda: None) -> Iterator[None]:
    """During a block, name the hook in the log once it is slow, and keep calling `check`, both in another thread."""
    is_over = threading.Event()

    def watch() -> None:
        slow_at = monotonic() + SLOW_SECONDS
        while not is_over.wait(CHECK_SECONDS):
            if monotonic() >= slow_at:
                slow_at = inf
                event(logging.WARNING, "lifespan_slow", hook=hook.name, phase=verb, seconds=SLOW_SECONDS)
            check()

    thread = threading.Thread(target=watch, name="hook-monitor", daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


def _log_failure(error: JobrunnerError) -> None:
    trace = "".join(traceback.format_exception(error.__cause__)).rstrip() if error.__cause__ else None
    fields = without_running_secrets(exc_info=error.__cause__, error=str(error), traceback=trace)
    error.args = (fields["error"],)  # the runner's last line repeats it, when the jobs and their secrets are gone
    event(logging.ERROR, "lifespan_failed", **fields)


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()
