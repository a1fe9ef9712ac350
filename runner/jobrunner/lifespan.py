"""The hooks of `@jobs.lifespan`, which open resources before a process's first job and close them after its last."""

import asyncio
import contextvars
import inspect
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, wait
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, contextmanager
from typing import Any, Final

from jobrunner.errors import JobrunnerError
from jobrunner.model.job import traits_of
from jobrunner.process.platforms import SIGNAL_CHECK_SECONDS
from jobrunner.util.signatures import signature_of
lazy from jobrunner.process.shared_loop import shared_loop

USAGE: Final = "@jobs.lifespan takes a function without parameters that yields once, where the jobs are to run"

GetLoop = Callable[[], asyncio.AbstractEventLoop]


class Lifespan:
    """A hook, as `@jobs.lifespan` returns it. Runners and the test helpers open it for you.

    To use its resources elsewhere, such as in a web application or a fixture, enter it with `with` or `async with`.
    It is opened once, however many use it at the same time, and closed when the last one leaves. If it ends before
    that, entering and leaving raise its error.

    Example:
        async with http_client:
            await track(order_id=7)
    """

    def __init__(self, function: Callable[[], Any]) -> None:
        self._hook = Hook(function)

    def __enter__(self) -> None:
        self._hook.open(_background_loop)

    def __exit__(self, *error: object) -> None:
        with yielding_to(sys.exception()):
            self._hook.close()

    async def __aenter__(self) -> None:
        await self._hook.open_async()

    async def __aexit__(self, *error: object) -> None:
        with yielding_to(sys.exception()):
            await self._hook.close_async()


class HookEnded(JobrunnerError):
    """An async hook has left its `yield` while it was in use, usually because a task of its task group has failed."""


class Hook:
    """Keeps a hook's function open while it has users: the callers of `open` that have not yet called `close`.

    Errors name the hook, and have the original error as their cause.
    """

    def __init__(self, function: Callable[[], Any]) -> None:
        generator = inspect.unwrap(function)
        self.is_async = inspect.isasyncgenfunction(generator)
        if not self.is_async and not inspect.isgeneratorfunction(generator):
            raise TypeError(USAGE)
        try:
            signature_of(function).bind()
        except TypeError:
            raise TypeError(USAGE) from None
        self.name = f"{generator.__module__}.{generator.__qualname__}"
        self._function = function
        self._lock = threading.RLock()
        self._users = 0
        self._manager: Any = None  # of a plain hook
        self._task: _HookTask | None = None  # of an async hook; it stays after the close

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The loop that the resources of an open async hook belong to."""
        return self._task.loop if self._task and self._users else None

    @property
    def has_ended(self) -> bool:
        """Whether the hook has ended while in use. That is known before it begins to close its resources."""
        return self._task is not None and self._task.ended_early.done()

    def on_early_end(self, notify: Callable[[], None], log: Callable[[HookEnded], None]) -> None:
        """Call `notify` as soon as this open hook `has_ended`, and `log` once it has failed. Any thread may do so."""
        if self._task:
            self._task.log = log
            self._task.ended_early.add_done_callback(lambda _: notify())

    def open(self, get_loop: GetLoop) -> None:
        """Start the hook unless it is open, and wait for its `yield`. An async hook starts on the given loop."""
        with self._naming_errors("open"):
            opened = self._join(get_loop)
            with self._leaving_on_error():
                self._wait(opened)

    def close(self) -> None:
        """Undo one `open`. After the last, wait for the hook to close. Raises HookEnded if the hook `has_ended`."""
        with self._naming_errors("close"):
            self._wait(self._leave())

    async def open_async(self) -> None:
        if not self.is_async:  # it may block, and Django refuses queries on an event loop
            await asyncio.to_thread(self.open, _background_loop)
            return
        with self._naming_errors("open"):
            opened = self._join(asyncio.get_running_loop)
            with self._leaving_on_error():
                await asyncio.wrap_future(opened)

    async def close_async(self) -> None:
        if not self.is_async:
            await asyncio.to_thread(self.close)
            return
        with self._naming_errors("close"):
            await asyncio.wrap_future(self._leave())

    def _join(self, get_loop: GetLoop) -> Future[None]:
        with self._lock:
            if not self._users and self.is_async:
                self._task = _HookTask(self.name, self._new_manager, get_loop(), previous=self._task)
            elif not self._users:
                self._manager = self._new_manager()
                self._manager.__enter__()
            self._users += 1
            if self._task is None:
                return _finished()
            return self._task.closed if self.has_ended else self._task.opened

    def _leave(self) -> Future[None]:
        """Remove a user, and resume the hook after the last one. A job's error is never thrown into it."""
        with self._lock:
            self._users -= 1
            if self._task and (self.has_ended or not self._users):
                return self._task.close()
            if not self._users:
                self._manager.__exit__(None, None, None)
            return _finished()

    def _wait(self, future: Future[None]) -> None:
        is_on_its_loop = self._task is not None and self._task.loop is asyncio._get_running_loop()
        if is_on_its_loop and self.has_ended and not future.done():
            raise _ended(self.name, "it is closing")  # and cannot go on while its own loop waits for it
        while not future.done():
            wait([future], SIGNAL_CHECK_SECONDS)
        future.result()

    def _new_manager(self) -> Any:
        made = self._function()
        if isinstance(made, AbstractContextManager | AbstractAsyncContextManager):  # it has contextlib's decorator
            return made
        decorate: Any = asynccontextmanager if self.is_async else contextmanager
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
        except HookEnded:
            raise
        except Exception as error:
            raise JobrunnerError(f"the lifespan hook {self.name} failed to {verb}: {_describe(error)}") from error


class _HookTask:
    """Runs an async hook from start to end in one task, as task groups and context variables require."""

    def __init__(
        self, name: str, new_manager: Callable[[], Any], loop: asyncio.AbstractEventLoop, *, previous: _HookTask | None
    ) -> None:
        self.loop = loop
        self.opened = _uncancellable()
        self.ended_early = _uncancellable()
        self.closed = _uncancellable()
        self.log: Callable[[HookEnded], None] = self._log_through_loop
        self._name = name
        self._has_users = True
        self._resume = asyncio.Event()
        running = self._run(new_manager, previous.closed if previous else _finished())
        self._running = contextvars.Context().run(asyncio.run_coroutine_threadsafe, running, loop)

    def close(self) -> Future[None]:
        self._has_users = False
        if not self.opened.done():  # nobody waits for it any more
            self._running.cancel()
        if not self.closed.done():
            self.loop.call_soon_threadsafe(self._resume.set)
        return self.closed

    async def _run(self, new_manager: Callable[[], Any], previous_closed: Future[None]) -> None:
        failure = None
        try:
            await asyncio.gather(asyncio.wrap_future(previous_closed), return_exceptions=True)
            async with new_manager():
                self.opened.set_result(None)
                await self._stay_open()
        except (Exception, SystemExit, BaseExceptionGroup) as error:
            failure = error
        finally:
            self._report(failure)

    async def _stay_open(self) -> None:
        """A task group, cancel scope or timeout around the `yield` ends the hook by cancelling this wait."""
        try:
            await self._resume.wait()
        except asyncio.CancelledError:
            if self._has_users:
                self.ended_early.set_result(None)
            raise

    def _report(self, failure: BaseException | None) -> None:
        if not self.opened.done():
            self.opened.set_exception(failure or RuntimeError("it was cancelled"))
            self.closed.set_result(None)
        elif self.ended_early.done():
            error = _ended(self._name, _describe(failure) if failure else "it was cancelled")
            error.__cause__ = failure
            if failure:  # now, because its users may not leave for a long time
                self.log(error)
            self.closed.set_exception(error)
        elif failure:
            self.closed.set_exception(failure)
        else:
            self.closed.set_result(None)

    def _log_through_loop(self, error: HookEnded) -> None:
        self.loop.call_exception_handler({"message": str(error), "exception": error.__cause__})


def lifespans_of(handlers: Iterable[object]) -> list[Lifespan]:
    """Return the hooks of the `Jobs` objects that these handlers belong to, each once."""
    return list(dict.fromkeys(hook for handler in handlers for hook in traits_of(handler).kind_lifespans))


def hooks_of(handlers: Iterable[object]) -> list[Hook]:
    """Return what runs each of the `lifespans_of` these handlers."""
    return [each._hook for each in lifespans_of(handlers)]


@contextmanager
def yielding_to(error: BaseException | None) -> Iterator[None]:
    """Keep HookEnded from replacing a cancellation: at its end, asyncio.run cancels a hook together with its users."""
    try:
        yield
    except HookEnded:
        if error is None or isinstance(error, Exception):
            raise


def _ended(name: str, cause: str) -> HookEnded:
    return HookEnded(f"the lifespan hook {name} ended while it was in use: {cause}")


def _describe(error: BaseException) -> str:
    while isinstance(error, BaseExceptionGroup):  # a task group's own message says nothing about the cause
        error = error.exceptions[0]
    return ": ".join(filter(None, (type(error).__name__, str(error).partition("\n")[0])))


def _background_loop() -> asyncio.AbstractEventLoop:
    """Return the loop for async hooks that synchronous code opens, such as a test."""
    return shared_loop().loop


def _uncancellable() -> Future[None]:
    future: Future[None] = Future()
    future.set_running_or_notify_cancel()
    return future


def _finished() -> Future[None]:
    future: Future[None] = Future()
    future.set_result(None)
    return future
