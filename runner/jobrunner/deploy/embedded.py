"""Runs a runner inside an asyncio application, with async handlers on the application's own event loop."""

import asyncio
import logging
import sys
import threading
from collections.abc import AsyncIterator, Callable, Mapping
from concurrent.futures import Future
from contextlib import asynccontextmanager
from functools import partial

from jobrunner.db.connect import Target, detect
from jobrunner.db.dsn_function import Dsn
from jobrunner.errors import UnfinishedError
from jobrunner.lifespan import yielding_to
from jobrunner.model.job import Handler
from jobrunner.model.settings import MAX_CONCURRENCY
from jobrunner.process.logs import event
from jobrunner.worker.config import RunnerConfig
from jobrunner.worker.runner import Runner


@asynccontextmanager
async def running(
    dsn: Dsn, handlers: Mapping[str, Handler], *, concurrency: int = 4, grace: float = 30.0
) -> AsyncIterator[Runner]:
    """Run jobs for the duration of an `async with` block. Signals and logging are left to the application.

    Entering raises if the database or schema is unusable. Leaving waits up to `grace` seconds for running jobs, and
    releases the rest. An error that stops the runner early is logged at once and raised on leaving.
    """
    if not handlers:
        raise ValueError("there are no handlers to run: import the modules that define them first")
    if not 1 <= concurrency <= MAX_CONCURRENCY:
        raise ValueError(f"concurrency must be between 1 and {MAX_CONCURRENCY}, got {concurrency}")
    if not grace >= 0:
        raise ValueError(f"grace must be 0 or more seconds, got {grace}")
    target = await _in_thread(partial(detect, Target(dsn)))
    listen = None if target.pooler else target
    config = RunnerConfig(
        target, dict(handlers), concurrency=concurrency, grace_seconds=grace, listen=listen, embedded=True
    )
    runner = Runner(config, loop=asyncio.get_running_loop())
    prepared = _in_thread(runner.prepare)
    try:
        await asyncio.shield(prepared)
    except asyncio.CancelledError:
        runner.stop()
        prepared.add_done_callback(lambda done: done.exception() or _in_thread(runner.close))
        raise
    stopped = _in_thread(partial(_run, runner))
    try:
        yield runner
    finally:
        runner.stop()
        try:
            with yielding_to(sys.exception()):
                await asyncio.shield(stopped)
        except asyncio.CancelledError as cancellation:
            runner.stop()  # skip the rest of the grace period
            with yielding_to(cancellation):
                await stopped
            raise


def _run(runner: Runner) -> None:
    try:
        runner.run(lambda totals: None)
    except UnfinishedError:
        pass  # each released job is in the log, and the application's shutdown should go on
    except Exception as error:
        event(logging.ERROR, "runner_failed", error=str(error))
        raise


def _in_thread[T](function: Callable[[], T]) -> asyncio.Future[T]:
    """Call a function in a daemon thread, which neither occupies the loop's executor nor delays the process's exit."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def call() -> None:
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=call, name="jobrunner", daemon=True).start()
    return asyncio.wrap_future(future)
