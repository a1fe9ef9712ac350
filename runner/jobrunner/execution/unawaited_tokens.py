"""Notices a token that an async handler has forgotten to await, and so has not paid for."""

import asyncio
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from inspect import CORO_CREATED, getcoroutinestate
from typing import Any, Final

TOKEN_NOT_AWAITED: Final = (
    "a token was never awaited, so the rate did not count its call: "
    "write `await ctx.take_token()` in an async handler, and in each function that it calls without a thread"
)


class UnawaitedTokens:
    """The calls of `take_token` in one run that have returned a coroutine, until that starts.

    A job's start pays for its first call. So a handler that awaits no token is stopped before its first unpaid call.
    """

    def __init__(self) -> None:
        self.has_dropped = False  # a coroutine that nobody can start any more
        self._unstarted: dict[object, Callable[[], Any]] = {}  # each returns its coroutine, unless that was dropped

    @property
    def has_unstarted(self) -> bool:
        """A coroutine whose task was cancelled before it started is closed, and has not been forgotten."""
        coroutines = (get() for get in self._unstarted.values())
        return any(each is None or getcoroutinestate(each) == CORO_CREATED for each in coroutines)

    def watch(self, take: Callable[[], Awaitable[None]]) -> Coroutine[Any, Any, None]:
        key = object()

        async def take_token() -> None:
            del self._unstarted[key]
            await take()

        coroutine = take_token()
        self._unstarted[key] = weakref.ref(coroutine, self._note_dropped)
        asyncio.get_running_loop().call_soon(self._hold, key)
        return coroutine

    def _hold(self, key: object) -> None:
        """Runs before the coroutine's task, if it has one. From then on, dropping it would prove no mistake."""
        if key in self._unstarted:
            coroutine = self._unstarted[key]()
            self._unstarted[key] = lambda: coroutine

    def _note_dropped(self, _: object) -> None:
        self.has_dropped = True
