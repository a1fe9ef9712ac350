"""Lets a runner's Celery queues take turns, so that a backlog in one holds up none of the others.

A claim takes the oldest of the most urgent jobs, whatever their kinds. So the fetcher first asks which kinds have due
jobs, and leaves those out of the claim whose turn has not come. Priorities come before turns. All native handlers share
one turn, in which the claim's own order applies. A runner without Celery tasks asks nothing, and leaves nothing out.
"""

import random
from collections.abc import Callable, Mapping, Sequence
from itertools import groupby
from math import ceil
from typing import Final, NamedTuple

from jobrunner.model.job import ClaimedRow, Handler, QueuePlace, traits_of
from jobrunner.model.selection import queue_of
from jobrunner.worker.config import RunnerConfig

NATIVE: Final = QueuePlace(turn="")


class Claim(NamedTuple):
    """A claim to try."""

    size: int
    without: frozenset[str] = frozenset()  # kinds that have due jobs, but come later


class QueueTurns:
    """Serves the queue that has waited longest for its turn. Used only by the fetcher's thread."""

    def __init__(self, config: RunnerConfig, due_priorities: Callable[[], Mapping[str, int]]) -> None:
        self._due_priorities = due_priorities
        self._places = {kind: _place_of(handler) for kind, handler in config.handlers.items()}
        chosen = (self._places[kind] for kind, each in config.handlers.items() if not traits_of(each).joins_any_kind)
        self.are_needed = len({(place.turn, place.rank) for place in chosen}) > 1
        self._clock = 0
        # When each turn was last served, by that clock. Those that are tied share a claim, so a new runner begins
        # with the oldest job. But processes that are replaced after each job would then never leave a backlog.
        may_be_replaced = config.supervised or config.max_jobs or config.max_memory_bytes
        self._served_at = {place.turn: random.random() if may_be_replaced else 0.0 for place in self._places.values()}

    def plan(self, size: int) -> list[Claim]:
        """Return the claims to try until one finds jobs. A queue's due jobs may all be waiting for a limit.

        The last claim leaves nothing out, so if that is empty too, the runner has nothing to do.
        """
        places = self._places
        priorities = {kind: places[kind].priority or due for kind, due in self._due_priorities().items()}
        later = sorted(priorities, key=lambda kind: (priorities[kind], self._position(kind)))
        claims = []
        for kinds in [list(group) for _, group in groupby(later, self._position)]:
            # Share the free workers too, or one queue could fill them all with long jobs.
            tied_queues = {places[kind].turn for kind in later if priorities[kind] == priorities[kinds[0]]}
            later = later[len(kinds) :]
            claims.append(Claim(ceil(size / len(tied_queues)), frozenset(later)))
        return claims or [Claim(size)]

    def served(self, rows: Sequence[ClaimedRow]) -> None:
        """Move the queues of these jobs to the back."""
        for kind in dict.fromkeys(row.job_kind for row in rows):
            self._clock += 1
            self._served_at[self._places[kind].turn] = self._clock

    def _position(self, kind: str) -> tuple[float, int]:
        place = self._places[kind]
        return self._served_at[place.turn], place.rank


def _place_of(handler: Handler) -> QueuePlace:
    place_of_queue = traits_of(handler).place_of_queue
    return place_of_queue(queue_of(handler)) if place_of_queue else NATIVE
