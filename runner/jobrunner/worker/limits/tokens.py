"""Pays for the units of a job's work, from the rates that the database enforces and from those of the command."""

import threading
from collections.abc import Callable
from math import inf
from time import monotonic
from typing import Any, Final

from jobrunner.context import Grant, LocalTokens
from jobrunner.db.call import Call
from jobrunner.db.queries.worker import request_token, take_token
from jobrunner.errors import GaveWay, NoToken
from jobrunner.worker.leases import Lease
from jobrunner.worker.limits.local_rates import HORIZON_SECONDS, LocalRates

# A job that has no rate in the database, or waits for a token, asks this often whether its limits have changed.
RECHECK_SECONDS: Final = 1.0


class RunTokens(LocalTokens):
    """Serves one run of one job. `query` runs a call on its session."""

    def __init__(self, lease: Lease, rates: LocalRates, query: Callable[[Call[Any]], Any]) -> None:
        self._lease = lease
        self._row = lease.row
        self._rates = rates
        self._query = query
        self._lock = threading.RLock()
        # What the job's start has paid, and no unit has used yet. A job that gave way resumes without a local token.
        self._has_stored_token = True
        self._local_tokens = 0 if lease.refund is None else len(lease.jobs)
        self._ask_at = -inf if lease.start_by < inf else lease.started_at + RECHECK_SECONDS

    def take(self, count: int) -> Grant:
        granted, seconds = self._take_local(count)
        return Grant(granted, min(seconds, HORIZON_SECONDS))

    def refund(self, count: int) -> None:
        if count > 0 and self._rates.apply_to([self._row]):
            self._rates.put_back(self._row.tenant_id, self._row.job_kind, count)

    def pay_or_give_way(self) -> None:
        """Take a token of every rate, or none. Raises GaveWay if one is missing, or the job is paused or held."""
        row = self._row
        with self._lock:
            if self._local_tokens:
                self._local_tokens -= 1
            elif self._rates.apply_to([row]):
                [delay_seconds] = self._rates.take_all([(row.tenant_id, row.job_kind, row.priority)])
                if delay_seconds is not None:
                    raise GaveWay(delay_seconds)
            is_paid = self._pay_stored(take_token) is not False
        if not is_paid:
            self.refund(1)
            raise NoToken  # without a delay, because no claim returns the job before it has a token

    def pay_or_keep_next(self) -> float:
        """Take a token of every rate and return 0, or none and return the seconds to wait: infinity at a rate of 0.

        No new job gets the token that this one waits for.
        """
        lease = self._lease
        with self._lock:
            lease.makes_further_calls = True
            granted, seconds = self._take_local(1)
            if granted:
                seconds = self._pay_stored(request_token) or 0.0
                if seconds:
                    self.refund(1)
            lease.has_waited_for_token |= seconds > 0
        return seconds

    def _take_local(self, count: int) -> Grant:
        if not self._rates.apply_to([self._row]):
            return Grant(count, 0.0)
        with self._lock:
            prepaid = min(count, self._local_tokens)
            self._local_tokens -= prepaid
        grant = self._rates.take_up_to(self._row.tenant_id, self._row.job_kind, count - prepaid)
        return Grant(prepaid + grant.granted, grant.wait_seconds)

    def _pay_stored[T](self, function: Callable[[int, int], Call[T | None]]) -> T | None:
        """Return the database's answer, or None if the call needs no further token."""
        if self._has_stored_token:
            self._has_stored_token = False
            return None
        self._lease.makes_further_calls = True
        if monotonic() < self._ask_at:
            return None
        answer: T | None = self._query(function(*self._lease.key))
        if answer is None:
            self._ask_at = monotonic() + RECHECK_SECONDS
        return answer
