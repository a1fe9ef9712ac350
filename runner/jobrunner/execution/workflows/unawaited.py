"""Notices a step or wait that an async handler has forgotten to await, before the handler acts without it."""

import asyncio
from itertools import count
from time import sleep
from typing import Final, NamedTuple

from jobrunner.execution.coroutines import current_task

STEP: Final = "a step was never awaited, so it did not run: write `await ctx.step(...)` in an async handler"
WAIT: Final = "a wait was never awaited: write `await ctx.wait(...)` or `await ctx.sleep(...)` in an async handler"

# A call that has been given to `gather` or a task starts within a few turns of the event loop.
TURNS: Final = 20
THREAD_TURN_SECONDS: Final = 0.25


class Call(NamedTuple):
    """A step or wait whose coroutine has not started."""

    number: int
    name: str
    is_wait: bool
    task: object

    @property
    def complaint(self) -> str:
        return f"{WAIT if self.is_wait else STEP} (its name is {self.name!r})"


class Unawaited:
    """The calls of one run that have returned a coroutine, until that starts."""

    def __init__(self) -> None:
        self._calls: dict[int, Call] = {}
        self._numbers = count()

    def add(self, name: str, *, is_wait: bool) -> Call:
        call = Call(next(self._numbers), name, is_wait, current_task())
        self._calls[call.number] = call
        return call

    def first(self) -> Call | None:
        return next(iter(self._calls.values()), None)

    async def start(self, call: Call) -> Call | None:
        """Note that a call has started, and return an earlier one that was forgotten.

        Steps that have been handed to other tasks may start in any order, as under a semaphore.
        """
        del self._calls[call.number]
        is_awaited_directly = call.task is current_task()
        for _ in range(TURNS):
            forgotten = self._first_before(call.number, call.task if is_awaited_directly else None)
            if forgotten is None:
                break
            await asyncio.sleep(0)
        return forgotten

    def forgotten_wait(self) -> Call | None:
        """Do the same for a call in one of the handler's threads."""
        number = next(self._numbers)
        for _ in range(TURNS):
            forgotten = self._first_before(number, None)
            if forgotten is None:
                break
            sleep(THREAD_TURN_SECONDS)
        return forgotten

    def _first_before(self, number: int, task: object) -> Call | None:
        earliest = self.first()
        if earliest is None or earliest.number > number:  # the usual case, also among thousands
            return None
        earlier = (each for each in list(self._calls.values()) if each.number < number)
        return next((each for each in earlier if each.is_wait or (task is not None and each.task is task)), None)
