"""Watches a handler's calls of `ctx.finish()` for the mistakes that show only when the handler has returned."""

import weakref
from collections.abc import Awaitable, Callable
from inspect import iscoroutine
from typing import Any, Final

from jobrunner.client.server_error import server_error
from jobrunner.client.transaction import on_error
from jobrunner.errors import ALREADY_ENDED, PURGED_ITSELF

NOT_AWAITED: Final = (
    "ctx.finish() was never awaited, so the session's writes did not commit together with the job: "
    "write `await ctx.finish(session)` inside the transaction"
)
REPEATED: Final = (
    "finish() after finish(): the first call has ended the job, so the transaction of the second was aborted; "
    "call it once, in the handler's last transaction"
)


class FinishCalls:
    """The calls of one run. Their errors stay those of the application's driver, which handlers may catch.

    Attributes:
        unawaited: How many have returned a coroutine that has not started.
        running: How many have started and not ended.
    """

    def __init__(self) -> None:
        self.unawaited = 0
        self.running = 0
        self._count = 0
        self._error: Exception | None = None

    def make(self, finish: Callable[[], Any]) -> Any:
        """Make a call. Returns a coroutine if `finish` does."""
        self._count += 1
        self.running += 1
        try:
            answer = on_error(finish, self._note_error)
        finally:
            self.running -= 1
        if not iscoroutine(answer):
            return answer
        self.unawaited += 1
        pending = self.finish(answer)
        weakref.finalize(pending, answer.close)
        return pending

    async def finish(self, answer: Awaitable[None]) -> None:
        """Complete an asynchronous call. Python's own warning shows this name if the handler does not await it."""
        self.unawaited -= 1
        self.running += 1
        try:
            await answer
        finally:
            self.running -= 1

    def is_repeat(self, error: BaseException | None) -> bool:
        """Whether the handler's error is that of a call which came after another had ended the job."""
        return self._count > 1 and self._detail_of(error) == ALREADY_ENDED

    def has_purged_job(self, error: BaseException | None) -> bool:
        """Whether the handler's error is that of a call whose own transaction had erased the job."""
        return self._detail_of(error) == PURGED_ITSELF

    def _detail_of(self, error: BaseException | None) -> str:
        if self._error is None or error is None:
            return ""
        is_let_through = self._error is error or self._error is error.__cause__
        return server_error(self._error).detail if is_let_through else ""

    def _note_error(self, error: Exception) -> None:
        self._error = error


def is_unawaited_finish(value: object) -> bool:
    """Recognize `return ctx.finish(session)`. By then the handler has left the transaction that it was meant for."""
    return iscoroutine(value) and value.cr_code is FinishCalls.finish.__code__
