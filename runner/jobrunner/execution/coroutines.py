"""Runs coroutines for synchronous callers, whose thread may or may not have an event loop."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

from jobrunner.platforms import run_coroutine

T = TypeVar("T")


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def current_task() -> asyncio.Task[Any] | None:
    return asyncio.current_task() if running_loop() else None


def is_task_cancelled(error: BaseException | None) -> bool:
    """Whether the error is the cancellation of the current task, rather than of one that it has awaited."""
    task = current_task()
    return isinstance(error, asyncio.CancelledError) and task is not None and task.cancelling() > 0


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine to its end. A caller that is itself on an event loop blocks that loop meanwhile."""
    if running_loop() is None:
        return run_coroutine(coroutine)
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(contextvars.copy_context().run, run_coroutine, coroutine).result()
