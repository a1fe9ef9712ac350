"""Remembers the jobs whose outcomes the database has refused since a job was last finished."""

from __future__ import annotations

import threading
from math import inf
from time import monotonic
from typing import Final

from jobrunner.worker.leases import Lease

SEVERAL: Final = 3
MAX_JOBS: Final = 1000
# After this long, real jobs are tried again. Otherwise bad jobs at the head of the queue could block it forever.
MEMORY_SECONDS: Final = 300.0


class Refusals:
    """Safe to use from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._leases: dict[int, Lease] = {}  # by job, oldest first
        self._latest_at = -inf

    @property
    def several(self) -> list[Lease]:
        """The refused jobs, if there are enough of them to suggest a common cause."""
        if len(self._leases) < SEVERAL or monotonic() - self._latest_at > MEMORY_SECONDS:
            return []
        with self._lock:
            return list(self._leases.values())

    def add(self, *leases: Lease) -> None:
        """Note refused outcomes, except the retries of those that are known not to affect other jobs."""
        with self._lock:
            for lease in leases:
                if not lease.is_refused_alone:
                    self._latest_at = monotonic()
                    self._leases[lease.row.id] = lease
            while len(self._leases) > MAX_JOBS:
                del self._leases[next(iter(self._leases))]

    def clear(self) -> None:
        if self._leases:
            with self._lock:
                for lease in self._leases.values():
                    lease.is_refused_alone = True
                self._leases.clear()
