"""Tells an integration, once for the whole command, that it is ready, that it has been told to stop, and that it has.

A handler that wants this has the trait `lifecycle`.
"""

import signal
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from queue import SimpleQueue
from typing import Protocol

from jobrunner.db.connect import Target
from jobrunner.model.job import Handler, traits_of


class Lifecycle(Protocol):
    """Its methods are called in the process that the user has started, or in the child of an added supervisor."""

    @property
    def is_observed(self) -> bool:
        """Whether the application has a receiver for these events. Only then does a supervisor import the handlers."""

    def lead(self, database: Target, concurrency: int, queues: Sequence[str]) -> None:
        """Prepare a supervisor for the other calls."""

    def ready(self) -> None:
        """No job has started yet."""

    def stopping(self, signal_name: str) -> None:
        """A signal has arrived, and jobs may still be running."""

    def stopped(self) -> None: ...


def lifecycles(handlers: Mapping[str, Handler]) -> list[Lifecycle]:
    return list(dict.fromkeys(filter(None, (traits_of(each).lifecycle for each in handlers.values()))))


class Herald:
    """Passes the events of a command on to its lifecycles."""

    def __init__(self) -> None:
        self._signals: SimpleQueue[int | None] = SimpleQueue()

    def note_signal(self, number: int) -> None:
        """Safe in a signal handler, which may have interrupted a job."""
        self._signals.put(number)

    @contextmanager
    def announcing(self, listeners: list[Lifecycle], is_replaced: Callable[[], bool] = lambda: False) -> Iterator[None]:
        """Surround the time in which jobs run. The end of a process that another one replaces is not announced."""
        if not listeners:
            yield
            return

        def await_signal() -> None:
            if (number := self._signals.get()) is not None:
                for each in listeners:
                    each.stopping(signal.Signals(number).name)

        for each in listeners:
            each.ready()
        thread = threading.Thread(target=await_signal, name="herald", daemon=True)
        thread.start()
        try:
            yield
        finally:
            self._signals.put(None)
            thread.join()
            for each in () if is_replaced() else listeners:
                each.stopped()
