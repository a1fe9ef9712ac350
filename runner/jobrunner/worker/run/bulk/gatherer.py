"""Groups claimed jobs into calls of bulk handlers, which take many jobs at once.

A call has jobs of one kind and one tenant. It starts when it is full, or when one of its jobs has been due for the
handler's `wait_seconds`. The jobs of ordinary handlers pass straight through.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from heapq import nlargest
from math import inf
from typing import Final

from jobrunner.execution.bulk import MAX_SIZE, bulk_of, needs_own_call
from jobrunner.model.job import ClaimedRow, Handler
from jobrunner.worker.leases import BulkLease, Lease

MAX_REFILL: Final = MAX_SIZE  # the most jobs that one claim adds to a group

Key = tuple[str, str | None]  # a kind and a tenant


@dataclass(slots=True)
class Group:
    """The jobs collected so far for one call, and the time at which it starts even if it is not full."""

    leases: list[Lease] = field(default_factory=list)
    due_at: float = inf
    start_by: float = inf  # the earliest of its leases


class Gatherer:
    """The calls that are not full yet. Used only by the fetcher's thread.

    Their jobs are leased but have not started, so other threads may release or revoke them meanwhile.
    """

    def __init__(self, handlers: Mapping[str, Handler]) -> None:
        self._bulk = {kind: bulk for kind, handler in handlers.items() if (bulk := bulk_of(handler))}
        self._groups: dict[Key, Group] = {}

    @property
    def due_at(self) -> float:
        """When the next call has waited long enough."""
        return min((group.due_at for group in self._groups.values()), default=inf)

    @property
    def count(self) -> int:
        """How many jobs are waiting for their calls."""
        return sum(len(group.leases) for group in self._groups.values())

    def add(self, leases: Sequence[Lease], now: float, may_wait: Callable[[Lease], bool]) -> Sequence[Lease]:
        """Keep the jobs of bulk handlers. Returns what can start: the other jobs, and calls that are full."""
        if not self._bulk:
            return leases
        ready: list[Lease] = []
        for lease in leases:
            row = lease.row
            bulk = self._bulk.get(row.job_kind)
            if bulk is None:
                ready.append(lease)
                continue
            if needs_own_call(row.last_error):
                ready.append(BulkLease.of([lease]))
                continue
            key = (row.job_kind, row.tenant_id)
            group = self._groups.get(key) or self._groups.setdefault(key, Group())
            group.leases.append(lease)
            group.start_by = min(group.start_by, lease.start_by)
            if len(group.leases) == bulk.size:
                ready.append(BulkLease.of(self._groups.pop(key).leases))
            elif group.due_at > now:
                wait_seconds = bulk.wait_seconds - _seconds_due(row) if may_wait(lease) else 0.0
                # Wait for at most half the time until the job expires, which leaves the rest for finding a worker.
                group.due_at = min(group.due_at, now + wait_seconds, (now + lease.expires_at) / 2)
        return ready

    def take_due(self, now: float) -> list[Lease]:
        """Return the calls that have waited long enough by this time."""
        due = [key for key, group in self._groups.items() if group.due_at <= now]
        return [BulkLease.of(self._groups.pop(key).leases) for key in due]

    def take_urgent(self, before: float) -> list[Lease]:
        """Return the calls whose rates require them to start before this time."""
        urgent = [key for key, group in self._groups.items() if group.start_by < before]
        return [BulkLease.of(self._groups.pop(key).leases) for key in urgent]

    def take_fullest(self, calls: int) -> list[Lease]:
        """Return up to this many calls before they are due, the largest first."""
        keys = nlargest(calls, self._groups, key=lambda key: len(self._groups[key].leases))
        return [BulkLease.of(self._groups.pop(key).leases) for key in keys]

    def refills(self, rows: Sequence[ClaimedRow]) -> dict[Key, int]:
        """Return how many more jobs to claim for each kind and tenant among `rows`, which have just been added.

        A claim asks for one job per worker, because it cannot know which kinds it will get. But a worker can take a
        whole call of a bulk handler. So each bulk job in `rows` stands for one call, and the result is the number of
        jobs that would fill those calls, up to `MAX_REFILL`.
        """
        if not self._bulk:
            return {}
        jobs = Counter(
            (row.job_kind, row.tenant_id)
            for row in rows
            if row.job_kind in self._bulk and not needs_own_call(row.last_error)
        )
        refills = {}
        for key, count in jobs.items():
            size = self._bulk[key[0]].size
            lacking = size - len(self._groups[key].leases) if key in self._groups else 0
            calls_begun = -(-count // size)
            further_calls = min(count - calls_begun, (MAX_REFILL - lacking) // size)
            refills[key] = lacking + further_calls * size
        return refills


def _seconds_due(row: ClaimedRow) -> float:
    """Return how long a job had been due when it was claimed, by the server's clock."""
    # Waking a job that has waited for a lock key or limit may reset its available_at.
    due_epoch = row.created_epoch if row.limited else max(row.available_epoch, row.created_epoch)
    return max(0.0, row.claimed_epoch - due_epoch)
