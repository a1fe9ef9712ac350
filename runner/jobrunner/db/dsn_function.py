"""A function of the application that returns the DSN, and is asked again for each new connection.

It may fetch a token over the network, so it runs in a thread of its own, and a caller waits only for a limited time.
"""

import contextvars
import os
import threading
import traceback
from collections.abc import Callable
from dataclasses import dataclass, field
from time import monotonic
from typing import Final

from jobrunner.db.connect_failures import DsnError

type Dsn = str | Callable[[], str]  # a connection string for libpq, or a function that raises only DsnError

TIMEOUT_SECONDS: Final = 30.0


def current_dsn(dsn: Dsn) -> str:
    """Return the connection string for a connection that is about to open. Raises DsnError."""
    return dsn if isinstance(dsn, str) else dsn()


class DsnFunction:
    """Threads that ask at the same time share one call. It is safe to use after a fork.

    Args:
        function: Returns a connection string for libpq.
        name: What errors call it.
        is_djangos: It asks Django's backend, which may return a fixed password of the settings as well as a token.
    """

    def __init__(self, function: Callable[[], str], name: str, *, is_djangos: bool = False) -> None:
        self.name = name
        self.is_djangos = is_djangos
        self._function = function
        self._calls: dict[int, _Calls] = {}  # by process: a forked child has none of its parent's threads

    def __call__(self) -> str:
        """Return the current connection string. Raises DsnError."""
        call = self._join_or_start()
        if not call.ended.wait(TIMEOUT_SECONDS):
            problem = f"{self.name} has not returned a DSN within {TIMEOUT_SECONDS:.0f} seconds"
            raise DsnError(f"{problem}: give its network calls a timeout")
        if call.error is None:
            return call.dsn
        if isinstance(call.error, DsnError):
            raise DsnError(str(call.error))
        problem = f"{self.name} raised {without_message(call.error)}"
        raise DsnError(f"{problem}: call it yourself to see the message, which may hold a password", call.error)

    def _join_or_start(self) -> _Call:
        calls = self._calls.setdefault(os.getpid(), _Calls())
        with calls.lock:
            running = calls.running = [each for each in calls.running if not each.ended.is_set()]
            # A call that hangs cannot be ended. Each one delays the next further, so that few threads pile up.
            if running and monotonic() - running[-1].began_at < TIMEOUT_SECONDS * len(running):
                return running[-1]
            call = _Call(self._function, monotonic())
            call.start()
            running.append(call)
            return call


@dataclass(slots=True)
class _Call:
    function: Callable[[], str]
    began_at: float
    ended: threading.Event = field(default_factory=threading.Event)
    dsn: str = field(default="", repr=False)
    error: BaseException | None = field(default=None, repr=False)

    def start(self) -> None:
        context = contextvars.copy_context()  # such as Flask's current application
        try:
            threading.Thread(target=context.run, args=(self._run,), name="dsn-function", daemon=True).start()
        except RuntimeError:  # an atexit hook cannot start a thread
            self._run()

    def _run(self) -> None:
        try:
            self.dsn = self.function()
        except BaseException as error:
            self.error = error
        finally:
            self.ended.set()


@dataclass(slots=True)
class _Calls:
    lock: threading.Lock = field(default_factory=threading.Lock)
    running: list[_Call] = field(default_factory=list)  # oldest first


def without_message(error: BaseException) -> str:
    """Describe an error of the application by its type and line. Its message may quote a DSN or a token."""
    ours = os.path.dirname(os.path.dirname(__file__)) + os.sep
    for frame, line in traceback.walk_tb(error.__traceback__):
        path = frame.f_code.co_filename
        if not path.startswith((ours, "<frozen")) and frame.f_globals.get("__name__") != "importlib":
            return f"{type(error).__name__} at {path}:{line}"
    return type(error).__name__
