"""Keeps some workers free of the kinds whose handlers may hang, if the runner also serves other kinds.

A claim cannot limit one of its kinds, and releasing a surplus would be wasteful. So a claim that includes these kinds
is cut to the workers that they may still take. If it is full, the next claim leaves them out and takes the rest.

The database may keep one place of a claim empty for a kind that waits for a shared limit. That claim counts as full.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from jobrunner.db.queries.worker import KindRate
from jobrunner.model.job import traits_of
from jobrunner.worker.config import RunnerConfig
from jobrunner.worker.leases import Lease
from jobrunner.worker.run.workers import Workers

MIN_RESERVED: Final = 2  # one may be taken for long, as by the job that posts all webhooks


def unreserved(workers: int) -> int:
    """Return how many of a runner's workers may hang: a quarter is reserved, as long as one is left."""
    return max(1, workers - max(MIN_RESERVED, workers // 4))


class Reserve:
    """Used only by the fetcher's thread."""

    def __init__(self, config: RunnerConfig, workers: Workers, on_room: Callable[[], None]) -> None:
        kinds = frozenset(kind for kind, handler in config.handlers.items() if traits_of(handler).may_hang)
        self.left_out: frozenset[str] = frozenset()  # of the latest claim
        self.has_cut_claim = False  # the latest claim was smaller than the workers needed
        self._is_rest_next = False
        self._is_place_kept = False  # by the latest claim, for one of `kinds`
        self._size = 0
        self.kinds = kinds if len(kinds) < len(config.handlers) else frozenset()
        self._workers = workers
        self._on_room = on_room
        self._leases: list[Lease] = []

    @property
    def full_kinds(self) -> frozenset[str]:
        """The kinds that may take no further worker now."""
        return self.kinds if self._leases and self._room() <= 0 else frozenset()

    def plan_claim(self, size: int) -> int:
        """Return the size of the next claim, and set `left_out` for it."""
        room = self._room()
        self.left_out = self.kinds if room <= 0 or (self._is_rest_next and room < size) else frozenset()
        self.has_cut_claim = not self.left_out and room < size
        self._size = room if self.has_cut_claim else size
        if self.left_out and self._is_place_kept and room > 0:
            self._size -= 1  # the database keeps no place for a kind that is left out
        return self._size

    def claimed(self, leases: Sequence[Lease], rates: Mapping[str, KindRate], *, throttled: int) -> None:
        """Take note of a claim's jobs and rate report, and of how many more a local rate has postponed."""
        empty_places = self._size - len(leases) - throttled
        kept_for = {kind for kind, rate in rates.items() if empty_places == 1 and rate.claim_in is not None}
        self._is_rest_next = self.has_cut_claim and (empty_places <= 0 or bool(kept_for))
        self._is_place_kept = not self.kinds.isdisjoint(kept_for)
        self._leases = self._active_leases() + [lease for lease in leases if lease.row.job_kind in self.kinds]
        for lease in self._leases:
            lease.on_worker_free = self._on_room

    def _room(self) -> int:
        return unreserved(self._workers.capacity) - len(self._active_leases())

    def _active_leases(self) -> list[Lease]:
        """A job that has timed out keeps its worker until that is replaced."""
        running = set(self._workers.busy.values()) if self._leases else ()
        return [lease for lease in self._leases if not lease.ending or lease in running]
