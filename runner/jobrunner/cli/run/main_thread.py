"""Serves handlers that were written for a process of their own, like those of a prefork pool.

Such a handler has the trait `owns_process`: a function that is called with the runner's configuration before the
first job. By default its runner lets jobs finish at a shutdown, and takes one at a time. The handler then runs in the
main thread, because only there can a signal interrupt a blocking call, and the runner's loop moves to another thread.
"""

import contextvars
import functools
import logging
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from queue import Empty, SimpleQueue
from typing import Any, Final, TypeVar

from jobrunner.cli.run.signals import exit_process
from jobrunner.model.job import Context, Handler, Job, traits_of
from jobrunner.process.logs import event
from jobrunner.process.platforms import SIGNAL_CHECK_SECONDS
from jobrunner.worker.config import RunnerConfig

T = TypeVar("T")

DEFAULT_CONCURRENCY: Final = 4
LAST_CALL_SECONDS: Final = 1.0  # for a handler to leave the main thread once the runner has ended


def is_prefork_style(handlers: Mapping[str, Handler]) -> bool:
    return bool(_starters(handlers))


def default_concurrency(handlers: Mapping[str, Handler]) -> int:
    """Return the concurrency of a runner that was given none."""
    return 1 if is_prefork_style(handlers) else DEFAULT_CONCURRENCY


class MainThread:
    """Prepares the process for its handlers. `config` is the configuration to run with."""

    def __init__(self, config: RunnerConfig) -> None:
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        starters = _starters(config.handlers)
        for start in starters:
            start(config)
        self._is_lent = bool(starters) and config.concurrency == 1
        handlers = {kind: self._redirect(handler) for kind, handler in config.handlers.items()}
        self.config = replace(config, handlers=handlers)

    def serve(self, run: Callable[[], T]) -> T:
        """Call `run`, the runner's loop, and return its result."""
        if not self._is_lent:
            return run()
        ended: Future[T] = Future()
        is_free = threading.Event()

        def run_elsewhere() -> None:
            _settle(ended, run)
            self._calls.put(None)
            if not is_free.wait(LAST_CALL_SECONDS):
                error = ended.exception()
                event(logging.ERROR, "runner_failed", error=str(error or "a handler did not stop"))
                exit_process(getattr(error, "exit_code", 1))

        thread = threading.Thread(target=run_elsewhere, name="jobrunner", daemon=True)
        thread.start()
        while call := self._next_call():
            call()
            del call  # it holds the job's payload and result
        is_free.set()
        thread.join()
        return ended.result()

    def _next_call(self) -> Callable[[], None] | None:
        while True:
            with suppress(Empty):
                return self._calls.get(timeout=SIGNAL_CHECK_SECONDS)

    def _redirect(self, handler: Handler) -> Handler:
        if not (self._is_lent and traits_of(handler).owns_process):
            return handler

        @functools.wraps(handler)
        def run(job: Job, ctx: Context) -> Any:
            ended: Future[object] = Future()
            call = functools.partial(contextvars.copy_context().run, handler, job, ctx)
            self._calls.put(functools.partial(_settle, ended, call))
            return ended.result()

        return run


def _starters(handlers: Mapping[str, Handler]) -> list[Callable[[RunnerConfig], None]]:
    return list(dict.fromkeys(filter(None, (traits_of(each).owns_process for each in handlers.values()))))


def _settle[T](future: Future[T], call: Callable[[], T]) -> None:
    try:
        future.set_result(call())
    except BaseException as error:
        future.set_exception(error)
