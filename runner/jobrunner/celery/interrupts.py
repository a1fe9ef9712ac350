"""Interrupts a running task: for its time limits, a revocation with `terminate`, or the cancellation of its job.

In the main thread of a runner, a signal raises the exception, which also ends a blocking call. In any other thread,
and on Windows, the exception arrives when the thread next runs Python code.
"""

import ctypes
import faulthandler
import functools
import logging
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum
from math import inf
from time import monotonic, sleep
from typing import Final, TypeVar

from celery.exceptions import SoftTimeLimitExceeded

from jobrunner.process.logs import event
from jobrunner.process.platforms import CAN_SIGNAL_THREADS, SIGUSR1, signal_main_thread

T = TypeVar("T")

SIGNAL: Final = SIGUSR1  # as in Celery
RUNNERS_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
TICK_SECONDS: Final = 0.05
POLL_SECONDS: Final = 1.0
EXIT_AFTER_SECONDS: Final = 3.0  # for a task that was told to stop, if its process can be replaced
REPEAT_SECONDS: Final = 3.0  # otherwise it is told again: the task may have caught the exception, or a destructor


class Stop(BaseException):
    """Ends a task where Celery would kill its process. `except Exception` does not catch it."""


class Reason(Enum):
    """Why a task was stopped."""

    TIME_LIMIT = 1
    TERMINATED = 2
    CANCELLED = 3


class Watch:
    """Watches one task, in whose thread it is created. It interrupts only during `call`."""

    def __init__(
        self,
        *,
        soft_seconds: float | None,
        hard_seconds: float | None,
        may_exit: bool,
        is_cancelled: Callable[[], bool],
        find_signal: Callable[[], int | None],
        note_state: Callable[[bool], None],
        note_delay: Callable[[], None],
    ) -> None:
        self.reason: Reason | None = None
        self.signal: int | None = None  # of its revocation. Without a reason, the task may handle it.
        self.was_warned = False  # of its soft limit
        self._started_at = monotonic()
        self._soft_at = self._started_at + (soft_seconds or inf)
        self._hard_at = self._started_at + (hard_seconds or inf)
        self._may_exit = may_exit
        self._is_cancelled = is_cancelled
        self._find_signal = find_signal
        self._note_state = note_state
        self._note_delay = functools.cache(note_delay)  # once
        self._thread_id = threading.get_ident()
        self._uses_signal = _handles_signal and threading.current_thread() is threading.main_thread()
        self._handlers = {each: signal.getsignal(each) for each in RUNNERS_SIGNALS} if self._uses_signal else {}
        self._exits_at = self._hard_at
        self._repeats_at = inf
        self._pending: type[BaseException] | None = None
        self._is_open = False
        self._will_exit = False
        self._lock = threading.Lock()

    @property
    def is_told_to_stop(self) -> bool:
        return self.reason is not None or self.signal is not None

    def call(self, function: Callable[[], T]) -> T:
        """Call a function, and interrupt it if need be. Raises Stop."""
        try:
            try:
                self._open()
                return function()
            finally:
                self._close()
        except SoftTimeLimitExceeded:  # it came just before or after the part of the function that handles it
            self.reason = self.reason or (Reason.TIME_LIMIT if self.signal is None else Reason.TERMINATED)
            raise Stop from None
        finally:
            self._close()
            for number, handler in self._handlers.items():  # in Celery, a task's handler never hides the worker's
                if handler is not None and signal.getsignal(number) is not handler:
                    signal.signal(number, handler)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Hold back interruptions during a with block."""
        self._close()
        try:
            yield
        finally:
            self._open()

    def look_once_more(self) -> None:
        """Find a revocation that came after the last poll. A very short task does not pay for that."""
        if not self.is_told_to_stop and monotonic() - self._started_at > TICK_SECONDS:
            self.signal = self._find_signal()

    def _open(self) -> None:
        self._is_open = True
        self._exit_at(self._exits_at)
        _CLOCK.add(self)
        _POLLER.add(self)

    def _close(self) -> None:
        """Stop watching. An interruption may cut this call short, so it is safe to repeat.

        An exception that another thread has raised in this one arrives before this returns.
        """
        self._is_open = False
        with self._lock:
            self._pending = None
            if self._will_exit:
                faulthandler.cancel_dump_traceback_later()
                self._will_exit = False
        _CLOCK.discard(self)
        _POLLER.discard(self)

    def check_clock(self) -> None:
        now = monotonic()
        if now >= self._repeats_at:
            with self._lock:
                self._repeats_at = now + REPEAT_SECONDS
                self._interrupt(Stop)
            self._note_delay()
        elif self._is_cancelled():
            self._stop(Reason.CANCELLED)
        elif now >= self._hard_at:
            self._stop(Reason.TIME_LIMIT)
        elif now >= self._soft_at and not self.was_warned:
            with self._lock:
                self.was_warned = self._is_open
                self._interrupt(SoftTimeLimitExceeded)

    def check_database(self) -> None:
        """Do what may have to wait, and so must not delay the clock."""
        has_overrun = self.reason is Reason.TIME_LIMIT
        if not has_overrun and monotonic() - self._started_at < POLL_SECONDS / 2:
            return
        with self._lock:
            if self._is_open:
                self._note_state(has_overrun)
        if self.reason is None:
            number = self._find_signal()
            if number is not None and number != self.signal:
                self._terminate(number)

    def _terminate(self, number: int) -> None:
        """Deliver a signal that the task can handle. Any other would have ended a prefork child."""
        handler = signal.getsignal(number) if self._uses_signal else None
        with self._lock:
            if not self._is_open:
                return
            self.signal = number
            if number == SIGNAL:
                self._interrupt(SoftTimeLimitExceeded)
                return
            if callable(handler) and not str(getattr(handler, "__module__", "")).startswith("jobrunner."):
                signal_main_thread(number)
                return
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
                self._repeats_at = inf if self._may_exit else monotonic() + REPEAT_SECONDS
                if reason is Reason.TERMINATED:
                    self._exits_at = monotonic()
                    self._exit_at(self._exits_at)
                self._interrupt(Stop)

    def _interrupt(self, error: type[BaseException]) -> None:
        if not self._is_open:
            return
        self._pending = error
        if self._uses_signal:
            signal_main_thread(SIGNAL)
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

    if CAN_SIGNAL_THREADS:
        signal.signal(SIGNAL, interrupt)
        _handles_signal = True


def _raise_in(thread_id: int, error: type[BaseException]) -> None:
    """Raise an exception in another thread."""
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread_id), ctypes.py_object(error))
