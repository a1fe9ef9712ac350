"""Notices a token that an async handler has forgotten to await, and so has not paid for."""

import threading
import weakref
from collections import deque
from collections.abc import Coroutine
from inspect import CORO_CREATED, getcoroutinestate
from typing import Any, Final

TOKEN_NOT_AWAITED: Final = (
    "a token was never awaited, so the rate did not count its call: "
    "write `await ctx.take_token()` in an async handler, and in each function that it calls without a thread"
)


class UnawaitedTokens:
    """The coroutines that `take_token` has returned in one run. One is forgotten if it is dropped before it starts.

    They are held here, because a weak reference would not tell whether a dropped one had been cancelled or closed.
    A job's start pays for its first call. So a handler that discards its tokens is stopped before an unpaid call.
    """

    def __init__(self) -> None:
        self._coroutines: deque[Coroutine[Any, Any, None]] = deque()
        self._has_forgotten = False
        self._lock = threading.Lock()  # a run can end in a thread while a task that its handler has left goes on

    def add(self, coroutine: Coroutine[Any, Any, None]) -> None:
        self._coroutines.append(coroutine)

    def find_forgotten(self, *, is_last: bool) -> bool:
        """Let go of unstarted coroutines for a moment, to see whether anybody else holds them.

        They take turns until the last search, or gathering thousands would take quadratic time.
        """
        with self._lock:
            for _ in range(len(self._coroutines)):
                is_unstarted = getcoroutinestate(self._coroutines[0]) == CORO_CREATED
                reference = weakref.ref(self._coroutines.popleft())
                if not is_unstarted:
                    continue
                if (coroutine := reference()) is None:
                    self._has_forgotten = True
                    continue
                self.add(coroutine)
                if not is_last:
                    break
            return self._has_forgotten
