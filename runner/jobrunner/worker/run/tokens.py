"""Pays for the units of a job's work, from the rates that the database enforces and from those of the command."""

import threading
from collections.abc import Callable
from math import inf
from time import monotonic
from typing import Final

from jobrunner.context import Grant, LocalTokens
from jobrunner.errors import GaveWay
from jobrunner.worker.leases import Lease
from jobrunner.worker.local_rates import LocalRates

RECHECK_SECONDS: Final = 2.0  # a job without a rate in the database asks this often whether it has got one


class RunTokens(LocalTokens):
    """Serves one run of one job. `take_stored` calls mdm.take_token."""

    def __init__(self, lease: Lease, rates: LocalRates, take_stored: Callable[[], bool | None]) -> None:
        self._row = lease.row
        self._rates = rates
        self._take_stored = take_stored
        self._lock = threading.RLock()
        # What the job's start has paid, and no unit has used yet. A job that gave way resumes without a local token.
        self._has_stored_token = True
        self._local_tokens = 0 if lease.refund is None else len(lease.jobs)
        self._ask_at = -inf if lease.start_by < inf else lease.started_at + RECHECK_SECONDS

    def take(self, count: int) -> Grant:
        if not self._rates.apply_to([self._row]):
            return Grant(count, 0.0)
        with self._lock:
            prepaid = min(count, self._local_tokens)
            self._local_tokens -= prepaid
        grant = self._rates.take_up_to(self._row.tenant_id, self._row.job_kind, count - prepaid)
        return Grant(prepaid + grant.granted, grant.wait_seconds)

    def refund(self, count: int) -> None:
        if count > 0 and self._rates.apply_to([self._row]):
            self._rates.put_back(self._row.tenant_id, self._row.job_kind, count)

    def pay_for_unit(self) -> None:
        """Take a token of every rate, or none. Raises GaveWay if one is missing."""
        with self._lock:
            self._pay_local()
            is_paid = self._pay_stored()
        if not is_paid:
            self.refund(1)
            raise GaveWay  # without a delay, because no claim returns the job before it has a token

    def _pay_local(self) -> None:
        row = self._row
        if self._local_tokens:
            self._local_tokens -= 1
        elif self._rates.apply_to([row]):
            [delay_seconds] = self._rates.take_all([(row.tenant_id, row.job_kind, row.priority)])
            if delay_seconds is not None:
                raise GaveWay(delay_seconds)

    def _pay_stored(self) -> bool:
        if self._has_stored_token:
            self._has_stored_token = False
            return True
        if monotonic() < self._ask_at:
            return True
        is_paid = self._take_stored()
        if is_paid is None:
            self._ask_at = monotonic() + RECHECK_SECONDS
        return is_paid is not False
