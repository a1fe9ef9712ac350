"""Keeps the hooks of `@jobs.lifespan` open while a test helper runs handlers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from inspect import isawaitable, iscoroutinefunction
from typing import Any

from jobrunner.execution.coroutines import running_loop
from jobrunner.job import Handler
from jobrunner.lifespan import Lifespan, lifespans_of, loop_of


@contextmanager
def opened(lifespans: Sequence[Lifespan]) -> Iterator[None]:
    with ExitStack() as stack:
        for each in lifespans:
            stack.enter_context(each)
        yield


@asynccontextmanager
async def opened_async(lifespans: Sequence[Lifespan]) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        for each in lifespans:
            await stack.enter_async_context(each)
        yield


def call_within(handler: Handler, call: Callable[[], Any]) -> Any:
    """Call a handler with its hooks open. For an async handler, they open on the loop that awaits the result."""
    lifespans = lifespans_of([handler])

    async def later(pending: Awaitable[Any]) -> Any:
        async with opened_async(lifespans):
            return await pending

    with opened(() if iscoroutinefunction(handler) else lifespans):
        result = call()
    return later(result) if lifespans and isawaitable(result) else result


def beside_resources(lifespans: Sequence[Lifespan], handler: Coroutine[Any, Any, None]) -> Coroutine[Any, Any, None]:
    """Move an async handler of a synchronous test to the loop of its hooks, because a client or pool needs that."""
    loop = loop_of(lifespans)
    if loop is None or not loop.is_running() or loop is running_loop():  # it could not run the handler now
        return handler

    async def moved() -> None:
        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(handler, loop))

    return moved()
