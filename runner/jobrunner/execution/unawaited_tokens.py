"""Notices a token that an async handler has forgotten to await, and so has not paid for."""

import weakref
from collections.abc import Awaitable, Callable, Coroutine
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
        self._unstarted: dict[object, weakref.ref[Any]] = {}

    @property
    def has_unstarted(self) -> bool:
        return bool(self._unstarted)

    def watch(self, take: Callable[[], Awaitable[None]]) -> Coroutine[Any, Any, None]:
        key = object()

        async def take_token() -> None:
            del self._unstarted[key]
            await take()

        coroutine = take_token()
        self._unstarted[key] = weakref.ref(coroutine, self._note_dropped)
        return coroutine

    def _note_dropped(self, _: object) -> None:
        self.has_dropped = True
