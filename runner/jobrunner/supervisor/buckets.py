"""The token buckets that all children share."""

import threading
from collections.abc import Iterable, Mapping
from itertools import chain

from jobrunner.context import Grant
from jobrunner.db.queries.process import RateLimit
from jobrunner.worker.limits.local_rates import Cap, LocalRates, TokenRequest


class SupervisorBuckets:
    """Caps hold across databases. A tenant's rate belongs to the database that defines it."""

    def __init__(self, caps: Mapping[str, Cap]) -> None:
        self._lock = threading.Lock()
        self._buckets = LocalRates(caps)
        self._rates: dict[str | None, list[RateLimit]] = {}

    def configure(self, database: str | None, limits: Iterable[RateLimit]) -> None:
        with self._lock:
            self._rates[database] = [limit._replace(tenant_id=f"{database}/{limit.tenant_id}") for limit in limits]
            self._buckets.configure(chain(*self._rates.values()))

    def take(self, database: str | None, jobs: Iterable[TokenRequest]) -> tuple[list[float | None], bool]:
        """Return each job's delay, or None if it may run, and whether frequent polling is worthwhile."""
        with self._lock:
            delays = [self._buckets.take(f"{database}/{tenant}", kind, priority) for tenant, kind, priority in jobs]
            return delays, self._buckets.awaited

    def take_up_to(self, database: str | None, tenant_id: str | None, job_kind: str, count: int) -> Grant:
        return self._buckets.take_up_to(f"{database}/{tenant_id}", job_kind, count)

    def put_back(self, database: str | None, tenant_id: str | None, job_kind: str, count: int) -> None:
        self._buckets.put_back(f"{database}/{tenant_id}", job_kind, count)

    def refund(self, database: str | None, tenant_id: str | None, job_kind: str, taken_at: float) -> None:
        self._buckets.refund(f"{database}/{tenant_id}", job_kind, taken_at)
