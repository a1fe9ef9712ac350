"""What surrounds a handler in its own thread or task: the hooks of `@jobs.around`, and `retry_on`."""

import contextvars
import inspect
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from typing import Any, Final, NamedTuple, cast

from jobrunner.errors import (
    Cancelled,
    LeaseLost,
    PayloadError,
    PermanentError,
    RetryLater,
    Snooze,
    UsageError,
    describe_members,
    ungrouped,
)
from jobrunner.model.job import Context, Job
from jobrunner.util.signatures import signature_of
lazy from jobrunner.util.lost_connection import is_lost_connection

Errors = type[BaseException] | tuple[type[BaseException], ...]
Call = Callable[[Job, Context], Any]

INSTRUCTIONS: Final = (Cancelled, LeaseLost, RetryLater, Snooze)  # these decide a job's fate themselves
ORIGINAL: Final = "original_error"
FROM_STANDBY: Final = "from_standby"  # an attribute that free_retries/standby.py gives to a driver's error


class Hook(NamedTuple):
    """A generator function of (job, ctx)."""

    function: Call
    is_async: bool = False

    def enter(self, job: Job, ctx: Context, result: list[object]) -> Any:
        """Return its context manager. On leaving, the hook's `yield` gives what has been put in `result`."""
        return _Ungrouping((_async_manager if self.is_async else _manager)(self.function(job, ctx), result))


class _Ungrouping:
    """A hook's context manager, plain or async, that sees the deciding member of a group of outcome exceptions.

    If the hook lets that member pass, the whole group goes on: a workflow must know every error that has ended its run.
    """

    def __init__(self, manager: Any) -> None:
        self._manager = manager

    def __enter__(self) -> Any:
        return self._manager.__enter__()

    def __exit__(self, *raised: Any) -> Any:
        return self._manager.__exit__(*_without_group(*raised))

    async def __aenter__(self) -> Any:
        return await self._manager.__aenter__()

    async def __aexit__(self, *raised: Any) -> Any:
        return await self._manager.__aexit__(*_without_group(*raised))


def _without_group(error_class: object, error: BaseException | None, traceback: object) -> tuple[object, ...]:
    if error is None or (member := ungrouped(error)) is error:
        return error_class, error, traceback
    return type(member), member, member.__traceback__


class _Resumed:
    """A generator, plain or async, that is sent the handler's result where contextlib would send it None."""

    def __init__(self, generator: Any, result: list[object]) -> None:
        self._generator = generator
        self._result = result

    def __getattr__(self, name: str) -> Any:
        return getattr(self._generator, name)

    def __next__(self) -> Any:
        return self._generator.send(self._result[0] if self._result else None)

    def __anext__(self) -> Any:
        return self._generator.asend(self._result[0] if self._result else None)


_manager: Final = contextmanager(cast(Any, _Resumed))
_async_manager: Final = asynccontextmanager(cast(Any, _Resumed))


def hook_of(function: Call) -> Hook:
    """Turn a generator function into a hook. Raises TypeError for anything else."""
    usage = "@jobs.around takes a function of (job, ctx) that yields once, where the handler is to run"
    try:
        signature_of(function).bind(None, None)
    except TypeError:
        raise TypeError(usage) from None
    if inspect.isasyncgenfunction(function):
        return Hook(function, is_async=True)
    if inspect.isgeneratorfunction(function):
        return Hook(function)
    raise TypeError(usage)


def retry_only(errors: Errors) -> Hook:
    """Return a hook that makes all other exceptions permanent. Raises TypeError unless `errors` are exceptions."""
    classes = errors if isinstance(errors, tuple) else (errors,)
    if not all(isinstance(each, type) and issubclass(each, BaseException) for each in classes):
        raise TypeError(f"retry_on must be an exception class or a tuple of them, got {errors!r}")

    def convert(job: Job, ctx: Context) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            converted = permanent_unless_retried(error, errors)
            if converted is error:
                raise
            raise converted from error

    return hook_of(convert)


def permanent_unless_retried(error: BaseException, retry_on: Errors | None) -> BaseException:
    """Return the error, or a PermanentError in its place if `retry_on` does not cover it."""
    if isinstance(ungrouped(error), PermanentError) or is_retried(error, retry_on):
        return error
    return as_permanent(error)


def as_permanent(error: BaseException) -> PermanentError:
    """Return a PermanentError that stands for this error."""
    permanent = PermanentError(f"{type(error).__name__}: {error}{describe_members(error)}")
    permanent.__cause__ = error
    vars(permanent)[ORIGINAL] = error
    return permanent.with_traceback(error.__traceback__)


def original_error(error: BaseException) -> BaseException:
    """Return what the handler raised, if `retry_on` has made it permanent."""
    original: BaseException = vars(error).get(ORIGINAL, error)
    return original


def is_retried(error: BaseException, retry_on: Errors | None) -> bool:
    """Return whether a job that raised this error runs again, if it has attempts left."""
    error = ungrouped(error)
    if isinstance(error, PermanentError):
        return isinstance(error, PayloadError)
    if retry_on is None or not isinstance(error, Exception) or isinstance(error, (INSTRUCTIONS, retry_on)):
        return True
    if isinstance(error, ExceptionGroup) and all(is_retried(member, retry_on) for member in error.exceptions):
        return True
    if is_from_standby(error):
        return True
    return is_lost_connection(error)


def is_from_standby(error: BaseException | None) -> bool:
    """Return whether this error, or one that caused it, is a standby's refusal to write."""
    return any(FROM_STANDBY in vars(cause) for cause in causes_of(error))


def causes_of(error: BaseException | None) -> list[BaseException]:
    """Return an error, followed by the chain of errors that it was raised from."""
    chain: dict[int, BaseException] = {}
    while error is not None and id(error) not in chain:
        chain[id(error)] = error
        error = error.__cause__
    return list(chain.values())


def surround(kind: str, call: Call, hooks: Sequence[Hook], *, is_async: bool) -> Call:
    """Wrap a handler in hooks, the first one outermost. Raises UsageError for an async hook around a plain handler."""
    if is_async:
        return _surround_async(call, hooks)
    for hook in hooks:
        if hook.is_async:
            raise UsageError(
                f"the async hook {hook.function.__name__} cannot wrap the plain handler of {kind}:"
                " make the hook a plain function, or the handler async"
            )

    def run_in(variables: contextvars.Context, job: Job, ctx: Context) -> Any:
        returned: list[object] = []
        with ExitStack() as stack:
            for hook in hooks:
                stack.enter_context(hook.enter(job, ctx, returned))
            result = call(job, ctx)
            if inspect.isawaitable(result):  # a plain decorator may hide a coroutine function, which has not begun yet
                return _await_within(stack.pop_all(), variables, result, returned)
            returned.append(result)
            return result

    def run(job: Job, ctx: Context) -> Any:
        variables = contextvars.copy_context()
        return variables.run(run_in, variables, job, ctx)

    return run if hooks else call


def _surround_async(call: Call, hooks: Sequence[Hook]) -> Call:
    async def run(job: Job, ctx: Context) -> Any:
        if not hooks:
            return await call(job, ctx)
        returned: list[object] = []
        async with AsyncExitStack() as stack:
            for hook in hooks:
                if hook.is_async:
                    await stack.enter_async_context(hook.enter(job, ctx, returned))
                else:
                    stack.enter_context(hook.enter(job, ctx, returned))
            returned.append(await call(job, ctx))
            return returned[0]

    return run


async def _await_within(
    hooks: ExitStack, variables: contextvars.Context, result: Awaitable[Any], returned: list[object]
) -> Any:
    """Await with the hooks' context variables, then leave the hooks in the context whose tokens they hold."""
    for variable, value in variables.items():
        variable.set(value)
    with ExitStack() as stack:
        stack.push(lambda *error: variables.run(hooks.__exit__, *error))
        returned.append(await result)
        return returned[0]
