"""Makes steps that run at the same time end in the same order in every run.

A saved step would return at once, so the first to be called would win a race that another has won before. The order is
saved with the next wait. Until then, a retry follows the order in which the values were saved. In threads this is only
a best effort, because the handler may collect finished steps in any order.
"""

import asyncio
import heapq
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from time import monotonic, sleep
from typing import Any, Final, NamedTuple

# Between two ends, so that the handler sees one before the next, also through `asyncio.wait` and nested tasks.
TURNS: Final = 16
THREAD_GAP_SECONDS: Final = 0.05
POLL_SECONDS: Final = 0.005
# How often to look for a step that has not been called yet, before concluding that an edit has removed it.
POLLS: Final = 200
RECORDED, SAVED, NEW = range(3)


class StepCall(NamedTuple):
    """One call of `ctx.step`. A loop that tries a step again makes several with the same name."""

    name: str
    number: int


class End(NamedTuple):
    """The end of a call, as a wait's note has it.

    Attributes:
        lag_seconds: How late in their race the call that ended before this one began. None if they did not race.
        gap_seconds: The time between their ends.
    """

    name: str
    number: int
    lag_seconds: float | None
    gap_seconds: float


@dataclass(slots=True)
class Turn:
    """A call that has begun."""

    call: StepCall
    began_at: float
    race_seconds: float  # for how long others had been running by then
    ends_before: int
    rank: tuple[int, int] = (NEW, 0)
    polls: int = 0


class StepOrder:
    """Lets the steps of one run end one by one, and records their order."""

    def __init__(self) -> None:
        self._recorded: list[End] = []
        self._ranks: dict[StepCall, int] = {}
        self._saved: dict[str, int] = {}  # the ranks of the steps that earlier runs have saved
        self._next_saved = 0
        self._passed: set[StepCall] = set()  # calls that have ended, or cannot repeat their end
        self._new: list[End] = []
        self._has_raced = False
        self._is_edited = False
        self._running = 0
        self._race_began_at = 0.0
        self._ends = 0
        self._last: tuple[Turn, float] | None = None  # with the time of its end
        self._last_task: object = None
        self._queue: list[tuple[tuple[int, int], int, Turn, asyncio.Future[None]]] = []
        self._arrivals = count()
        self._dispatcher: asyncio.Task[None] | None = None
        self._lock = threading.Lock()

    def load(self, saved_steps: Iterable[str], ends: Iterable[list[Any]]) -> None:
        """Take the names of the saved steps in the order of their saving, and the ends that waits have recorded."""
        self._recorded = [End(*each[: len(End._fields)]) for each in ends]
        self._ranks = {StepCall(each.name, each.number): rank for rank, each in enumerate(self._recorded)}
        self._saved = {name: rank for rank, name in enumerate(saved_steps)}

    def to_record(self) -> list[End]:
        """Return the ends that no wait has recorded yet. Steps that have run one after another need no record."""
        return list(self._new) if self._has_raced else []

    @contextmanager
    def running(self, call: StepCall, *, is_repeated: bool) -> Iterator[Turn]:
        """Surround a call. `is_repeated` says whether it has the value or error of an earlier run."""
        with self._lock:
            now = monotonic()
            if not self._running:
                self._race_began_at = now
            self._running += 1
            turn = Turn(call, now, now - self._race_began_at, self._ends)
            if not is_repeated:
                self._passed.add(call)
            elif call in self._ranks:
                turn.rank = (RECORDED, self._ranks[call])
            else:
                turn.rank = (SAVED, self._saved.get(call.name, 0))
        try:
            yield turn
        finally:
            with self._lock:
                self._running -= 1
                self._passed.add(call)

    async def end_async(self, turn: Turn) -> None:
        """Return when it is the call's turn to end."""
        task = asyncio.current_task()
        loop = asyncio.get_running_loop()
        is_on_other_loop = self._dispatcher is not None and self._dispatcher.get_loop() is not loop  # a thread's
        if is_on_other_loop or (self._is_alone(turn) and self._last_task in (None, task)):
            self._end(turn)
        else:
            future = loop.create_future()
            heapq.heappush(self._queue, (turn.rank, next(self._arrivals), turn, future))
            self._dispatcher = self._dispatcher or loop.create_task(self._dispatch())
            await future
        self._last_task = task

    def end(self, turn: Turn) -> None:
        """Do the same in a thread. There, only time can let the handler see one end before the next."""
        if turn.rank[0] == RECORDED and self._recorded[turn.rank[1]].lag_seconds is not None:
            while self._must_wait(turn):
                sleep(POLL_SECONDS)
            sleep(min(self._recorded[turn.rank[1]].gap_seconds, THREAD_GAP_SECONDS))
        self._end(turn)

    async def _dispatch(self) -> None:
        try:
            while self._queue:
                for _ in range(TURNS):
                    await asyncio.sleep(0)
                _, _, turn, future = self._queue[0]
                if not future.done() and self._must_wait(turn):
                    await asyncio.sleep(POLL_SECONDS)
                    continue
                heapq.heappop(self._queue)
                if not future.done():  # otherwise the handler has cancelled it
                    self._end(turn)
                    future.set_result(None)
        finally:
            self._dispatcher = None

    def _is_alone(self, turn: Turn) -> bool:
        """Whether no other call is running, and none that ended earlier may still be made."""
        if self._running > 1 or self._dispatcher is not None:
            return False
        if turn.rank[0] == RECORDED:
            return turn.rank[1] == 0 or self._recorded[turn.rank[1] - 1][:2] in self._passed
        if turn.rank[0] == SAVED:
            return turn.rank[1] <= self._next_saved
        return self._next_saved == len(self._saved) or (self._last is not None and self._last[0].rank[0] == NEW)

    def _must_wait(self, turn: Turn) -> bool:
        """Whether the call has lost a race against one that has not ended yet in this run."""
        if turn.rank[0] != RECORDED:
            return False
        lag_seconds = self._recorded[turn.rank[1]].lag_seconds
        if lag_seconds is None or self._recorded[turn.rank[1] - 1][:2] in self._passed:
            return False
        turn.polls += 1
        if monotonic() < turn.began_at + 2 * lag_seconds or (turn.polls <= POLLS and not self._is_edited):
            return True
        self._is_edited = True
        return False

    def _end(self, turn: Turn) -> None:
        with self._lock:
            now = monotonic()
            if turn.rank[0] != RECORDED:
                self._new.append(self._describe(turn, now))
            self._ends += 1
            self._last = (turn, now)
            self._passed.add(turn.call)
            self._next_saved = max(self._next_saved, self._saved.get(turn.call.name, -1) + 1)

    def _describe(self, turn: Turn, now: float) -> End:
        if self._last is None or turn.ends_before == self._ends:
            return End(*turn.call, None, 0)
        self._has_raced = True
        previous, ended_at = self._last
        lag_seconds = round(previous.race_seconds, 3) if self._new else None
        return End(*turn.call, lag_seconds, round(now - ended_at, 3))
