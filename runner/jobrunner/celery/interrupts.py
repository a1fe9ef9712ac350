"""Interrupts a running task: for its time limits, a revocation with `terminate`, or the cancellation of its job.

In the main thread of a runner, a signal raises the exception, which also ends a blocking call. In any other thread,
the exception arrives when the thread next runs Python code.
"""

from __future__ import annotations

import ctypes
import faulthandler
import logging
import signal
import threading
from collections.abc import Callable
from enum import Enum
from math import inf
from time import monotonic, sleep
from typing import Final

from celery.exceptions import SoftTimeLimitExceeded

from jobrunner.logs import event

SIGNAL: Final = signal.SIGUSR1  # as in Celery
TICK_SECONDS: Final = 0.05
POLL_SECONDS: Final = 1.0
EXIT_AFTER_SECONDS: Final = 3.0  # for a task that was told to stop, if its process can be replaced


class Stop(BaseException):
    """Ends a task where Celery would kill its process. `except Exception` does not catch it."""


class Reason(Enum):
    """Why a task was stopped."""

    TIME_LIMIT = 1
    TERMINATED = 2
    CANCELLED = 3


class Watch:
    """Watches one task, in whose thread it is created. It interrupts only between `open` and `close`."""

    def __init__(
        self,
        *,
        soft_seconds: float | None,
        hard_seconds: float | None,
        may_exit: bool,
        is_cancelled: Callable[[], bool],
        is_terminated: Callable[[], bool],
        on_overrun: Callable[[], None],
    ) -> None:
        self.reason: Reason | None = None
        self.was_warned = False  # of its soft limit
        self._started_at = monotonic()
        self._soft_at = self._started_at + (soft_seconds or inf)
        self._hard_at = self._started_at + (hard_seconds or inf)
        self._may_exit = may_exit
        self._is_cancelled = is_cancelled
        self._is_terminated = is_terminated
        self._on_overrun = on_overrun
        self._thread_id = threading.get_ident()
        self._uses_signal = _handles_signal and threading.current_thread() is threading.main_thread()
        self._pending: type[BaseException] | None = None
        self._is_open = False
        self._will_exit = False
        self._lock = threading.Lock()

    def open(self) -> None:
        self._is_open = True
        self._exit_at(self._hard_at)
        _CLOCK.add(self)
        _POLLER.add(self)

    def close(self) -> None:
        """Stop watching. An interruption may cut this call short, so it is safe to repeat."""
        self._is_open = False
        with self._lock:
            if self._pending and not self._uses_signal:
                _raise_in(self._thread_id, None)
            self._pending = None
            if self._will_exit:
                faulthandler.cancel_dump_traceback_later()
                self._will_exit = False
        _CLOCK.discard(self)
        _POLLER.discard(self)

    def check_clock(self) -> None:
        now = monotonic()
        if self._is_cancelled():
            self._stop(Reason.CANCELLED)
        elif now >= self._hard_at:
            self._stop(Reason.TIME_LIMIT)
        elif now >= self._soft_at and not self.was_warned:
            with self._lock:
                self.was_warned = self._is_open
                self._interrupt(SoftTimeLimitExceeded)

    def check_database(self) -> None:
        """Do what may have to wait, and so must not delay the clock."""
        if self.reason is Reason.TIME_LIMIT:
            with self._lock:
                if self._is_open:
                    self._on_overrun()
        elif self.reason is None and monotonic() - self._started_at > POLL_SECONDS / 2 and self._is_terminated():
            self._stop(Reason.TERMINATED)

    def raise_pending(self) -> None:
        if self._uses_signal and self._is_open and self._pending:
            error, self._pending = self._pending, None
            raise error

    def _stop(self, reason: Reason) -> None:
        if self.reason is not None:
            return
        with self._lock:
            if self._is_open and self.reason is None:
                self.reason = reason
                if reason is Reason.TERMINATED:
                    self._exit_at(monotonic())
                self._interrupt(Stop)

    def _interrupt(self, error: type[BaseException]) -> None:
        if not self._is_open:
            return
        self._pending = error
        if self._uses_signal:
            signal.pthread_kill(self._thread_id, SIGNAL)
        else:
            _raise_in(self._thread_id, error)

    def _exit_at(self, deadline: float) -> None:
        """End the process if the task outlasts its deadline. This timer works even if C code holds the GIL."""
        if self._may_exit and deadline < inf:
            self._will_exit = True
            faulthandler.dump_traceback_later(max(0, deadline - monotonic()) + EXIT_AFTER_SECONDS, exit=True, file=2)


class _Ticker:
    """Checks the open watches regularly, in a thread that exists only while there are any."""

    def __init__(self, seconds: float, check: Callable[[Watch], None]) -> None:
        self.watches: set[Watch] = set()
        self._seconds = seconds
        self._check = check
        self._is_running = False
        self._lock = threading.Lock()

    def add(self, watch: Watch) -> None:
        with self._lock:
            if not self._is_running:
                threading.Thread(target=self._run, name="celery watch", daemon=True).start()
                self._is_running = True
            self.watches.add(watch)

    def discard(self, watch: Watch) -> None:
        self.watches.discard(watch)

    def _run(self) -> None:
        while True:
            sleep(self._seconds)
            with self._lock:
                watches = self.watches.copy()
                if not watches:
                    self._is_running = False
                    return
            for watch in watches:
                try:
                    self._check(watch)
                except Exception as error:  # such as an outage; the next tick tries again
                    event(logging.WARNING, "celery_watch_failed", error=f"{type(error).__name__}: {error}")


_CLOCK: Final = _Ticker(TICK_SECONDS, Watch.check_clock)
_POLLER: Final = _Ticker(POLL_SECONDS, Watch.check_database)
_handles_signal = False


def handle_signal() -> None:
    """Let tasks in the main thread be interrupted by a signal. Call it in that thread."""
    global _handles_signal

    def interrupt(number: int, frame: object) -> None:
        for watch in _CLOCK.watches.copy():
            watch.raise_pending()

    signal.signal(SIGNAL, interrupt)
    _handles_signal = True


def _raise_in(thread_id: int, error: type[BaseException] | None) -> None:
    """Raise an exception in another thread or, with None, withdraw one that has not arrived."""
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread_id), error and ctypes.py_object(error))
