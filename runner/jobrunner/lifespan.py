"""The hooks of `@jobs.lifespan`, which open resources before a process's first job and close them after its last."""

from __future__ import annotations

import asyncio
import contextvars
import functools
import inspect
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, contextmanager
from typing import Any, Final

from jobrunner.errors import JobrunnerError
from jobrunner.job import traits_of

USAGE: Final = "@jobs.lifespan takes a function without parameters that yields once, where the jobs are to run"

GetLoop = Callable[[], asyncio.AbstractEventLoop]


class Lifespan:
    """A hook, as `@jobs.lifespan` returns it. Runners and the test helpers open it for you.

    To use its resources elsewhere, such as in a web application or a fixture, enter it with `with` or `async with`.
    It is opened once, however many use it at the same time, and closed when the last one leaves.

    Example:
        async with http_client:
            await track(order_id=7)
    """

    def __init__(self, function: Callable[[], Any]) -> None:
        generator = inspect.unwrap(function)
        self._is_async = inspect.isasyncgenfunction(generator)
        if not self._is_async and not inspect.isgeneratorfunction(generator):
            raise TypeError(USAGE)
        try:
            inspect.signature(function).bind()
        except TypeError:
            raise TypeError(USAGE) from None
        self._function = function
        self._name = f"{generator.__module__}.{generator.__qualname__}"
        self._lock = threading.RLock()
        self._users = 0
        self._manager: Any = None  # of a plain hook
        self._task: _HookTask | None = None  # of an async hook; it stays after the close

    def __enter__(self) -> None:
        self._open(_background_loop)

    def __exit__(self, *error: object) -> None:
        self._close()

    async def __aenter__(self) -> None:
        with self._naming_errors("open"):
            if not self._is_async:  # it may block, and Django refuses queries on an event loop
                await asyncio.to_thread(self._join, _background_loop)
                return
            opened = self._join(asyncio.get_running_loop)
            with self._leaving_on_error():
                await asyncio.wrap_future(opened)

    async def __aexit__(self, *error: object) -> None:
        with self._naming_errors("close"):
            await asyncio.wrap_future(self._leave() if self._is_async else await asyncio.to_thread(self._leave))

    def _open(self, get_loop: GetLoop) -> None:
        with self._naming_errors("open"):
            opened = self._join(get_loop)
            with self._leaving_on_error():
                opened.result()

    def _close(self, timeout_seconds: float | None = None) -> None:
        with self._naming_errors("close"):
            self._leave().result(timeout_seconds)

    def _join(self, get_loop: GetLoop) -> Future[None]:
        """Add a user, and start the hook for the first one. The future ends when the hook has reached its `yield`."""
        with self._lock:
            if not self._users and self._is_async:
                self._task = _HookTask(self._new_manager, get_loop(), previous=self._task)
            elif not self._users:
                self._manager = self._new_manager()
                self._manager.__enter__()
            self._users += 1
            return self._task.opened if self._task else _finished()

    def _leave(self) -> Future[None]:
        """Remove a user, and resume the hook after the last one. A job's error is never thrown into it."""
        with self._lock:
            self._users -= 1
            if not self._users and self._task:
                return self._task.close()
            if not self._users:
                self._manager.__exit__(None, None, None)
            return _finished()

    def _new_manager(self) -> Any:
        made = self._function()
        if isinstance(made, AbstractContextManager | AbstractAsyncContextManager):  # it has contextlib's decorator
            return made
        decorate: Any = asynccontextmanager if self._is_async else contextmanager
        return decorate(lambda: made)()

    @contextmanager
    def _leaving_on_error(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            self._leave()
            raise

    @contextmanager
    def _naming_errors(self, verb: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            cause = ": ".join(filter(None, (type(error).__name__, str(error).partition("\n")[0])))
            raise JobrunnerError(f"the lifespan hook {self._name} failed to {verb}: {cause}") from error


class _HookTask:
    """Runs an async hook from start to end in one task, as task groups and context variables require."""

    def __init__(
        self, new_manager: Callable[[], Any], loop: asyncio.AbstractEventLoop, *, previous: _HookTask | None
    ) -> None:
        self.loop = loop
        self.opened = _uncancellable()
        self.closed = _uncancellable()
        self._resume = asyncio.Event()
        running = self._run(new_manager, previous.closed if previous else _finished())
        self._running = contextvars.Context().run(asyncio.run_coroutine_threadsafe, running, loop)

    def close(self) -> Future[None]:
        if not self.opened.done():  # nobody waits for it any more
            self._running.cancel()
        if not self.closed.done():
            self.loop.call_soon_threadsafe(self._resume.set)
        return self.closed

    async def _run(self, new_manager: Callable[[], Any], previous_closed: Future[None]) -> None:
        try:
            await asyncio.gather(asyncio.wrap_future(previous_closed), return_exceptions=True)
            async with new_manager():
                self.opened.set_result(None)
                await self._resume.wait()
        except (Exception, SystemExit) as error:
            (self.closed if self.opened.done() else self.opened).set_exception(error)
        finally:
            if not self.opened.done():
                self.opened.set_exception(RuntimeError("it was cancelled"))
            if not self.closed.done():
                self.closed.set_result(None)


def lifespans_of(handlers: Iterable[object]) -> list[Lifespan]:
    """Return the hooks of the `Jobs` objects that these handlers belong to, each once."""
    return list(dict.fromkeys(hook for handler in handlers for hook in traits_of(handler).kind_lifespans))


def open_on(lifespan: Lifespan, get_loop: GetLoop) -> Callable[[float], None]:
    """Open a hook; an async one runs on the given loop. Returns a function that closes it, within some seconds."""
    lifespan._open(get_loop)
    return lifespan._close


def loop_of(lifespans: Iterable[Lifespan]) -> asyncio.AbstractEventLoop | None:
    """Return the loop that the resources of these open hooks belong to, or None if none is async."""
    return next((each._task.loop for each in lifespans if each._task), None)


@functools.cache
def _background_loop() -> asyncio.AbstractEventLoop:
    """Return the loop for async hooks that synchronous code opens, such as a test."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="lifespan", daemon=True).start()
    return loop


def _uncancellable() -> Future[None]:
    future: Future[None] = Future()
    future.set_running_or_notify_cancel()
    return future


def _finished() -> Future[None]:
    future: Future[None] = Future()
    future.set_result(None)
    return future
