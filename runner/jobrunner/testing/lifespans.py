"""Keeps the hooks of `@jobs.lifespan` open while a test helper runs handlers."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from inspect import isawaitable, iscoroutinefunction
from typing import Any

from jobrunner.execution.coroutines import running_loop
from jobrunner.lifespan import Hook, hooks_of, lifespans_of
from jobrunner.model.job import Handler
from jobrunner.process.shared_loop import keeps_running


@contextmanager
def opened(handlers: Iterable[Handler]) -> Iterator[None]:
    with ExitStack() as stack:
        for each in lifespans_of(handlers):
            stack.enter_context(each)
        yield


@asynccontextmanager
async def opened_async(handlers: Iterable[Handler]) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        for each in lifespans_of(handlers):
            await stack.enter_async_context(each)
        try:
            yield
        except Exception as error:
            if hook := _open_elsewhere(handlers):
                error.add_note(
                    f"The lifespan hook {hook.name} is open on another event loop than the test's connection, so its "
                    "clients may not work here. Enter it with `async with` in the test or in an async fixture."
                )
            raise


def call_within(handler: Handler, call: Callable[[], Any], transaction: object) -> Any:
    """Call a handler with its hooks open.

    An async handler runs on the loop of a hook that is open already, unless the test's connection ties it to its own.
    """
    is_tied = iscoroutinefunction(getattr(transaction, "execute", None))

    async def run(start: Callable[[], Awaitable[Any]]) -> Any:
        async with opened_async([handler]):
            return await start()

    async def later(start: Callable[[], Awaitable[Any]]) -> Any:
        return await (run(start) if is_tied else beside_resources([handler], run(start)))

    if not lifespans_of([handler]):
        return call()
    if iscoroutinefunction(handler):
        return later(call)
    with opened([handler]):
        result = call()
    return later(lambda: result) if isawaitable(result) else result


def beside_resources[T](handlers: Iterable[Handler], running: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
    """Move an async handler to the loop of its open hooks, because a client or pool needs that."""
    loop = loop_of_resources(handlers)
    if loop is None:
        return running

    async def moved() -> T:
        if running_loop() is loop:  # in a second task, asgiref 3.7 would not find the thread of a Django test
            return await running
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(running, loop))

    return moved()


def loop_of_resources(handlers: Iterable[Handler]) -> asyncio.AbstractEventLoop | None:
    """Return the loop of the open async hooks, unless it is the caller's or could not run a handler now."""
    hook = _open_elsewhere(handlers)
    loop = hook.loop if hook else None
    return loop if loop and keeps_running(loop) else None


def _open_elsewhere(handlers: Iterable[Handler]) -> Hook | None:
    """Return the first open async hook, unless it is on the caller's loop."""
    first = next((hook for hook in hooks_of(handlers) if hook.loop), None)
    return first if first and first.loop is not running_loop() else None
