"""Keeps the token buckets in step with the tenants' rates in the database."""

import logging
import threading
from collections.abc import Sequence
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Final

import psycopg

from jobrunner.db.queries.process import get_limit_times, rate_limits
from jobrunner.db.session import Session
from jobrunner.process.logs import event
from jobrunner.worker.leases import Leases
from jobrunner.worker.limits.local_rates import Key, LocalRates

CHECK_SECONDS: Final = 2.0  # a claimed job may wait another second for a worker, so a new rate holds within three
RUNNING_CHECK_SECONDS: Final = 1.0  # while a running job takes tokens


class RateReader:
    """The heartbeat reads the rates now and then. The fetcher follows changes, while it gets jobs of tenants."""

    def __init__(self, kinds: Sequence[str], limits: LocalRates) -> None:
        self.check_at = -inf
        self._kinds = kinds
        self._limits = limits
        self._lock = threading.Lock()
        self._times: str | None = None  # the rates in use are at least as new as this answer of get_limit_times
        self._running_times: str | None = None  # the same for `follow_running`, so that `follow` still reports a change
        self._running_check_at = -inf
        self._read_at = -inf
        self._problems: dict[Key, str] = {}

    def read(self, session: Session) -> None:
        """Read the rates, and warn of new problems. This also finds direct edits of a tenant's metadata."""
        if self._times is None:
            self._times = session.run(get_limit_times(kinds=self._kinds))
        began = monotonic()
        rates = session.run(rate_limits(kinds=self._kinds))
        with self._lock:
            if began < self._read_at:  # the other thread has read newer ones meanwhile
                return
            self._read_at = began
            problems = self._limits.configure(rates)
            for key in problems.keys() - self._problems.keys():
                event(logging.WARNING, "rate_limit_ignored", tenant_id=key[0], job_kind=key[1], problem=problems[key])
            self._problems = problems

    def follow(self, session: Session) -> bool:
        """Read the rates if a limit has changed, and return whether it has.

        An error must not strand the jobs that were just claimed. If it lasts, the heartbeat reports it.
        """
        self.check_at = monotonic() + CHECK_SECONDS
        with suppress(psycopg.Error):
            times = session.run(get_limit_times(kinds=self._kinds))
            if times != self._times:
                self.read(session)
                self._times = times
                return True
        return False

    def follow_running(self, session: Session, leases: Leases) -> None:
        """Follow changes for the sake of tenants' running jobs that take tokens, because there may be no claim."""
        if monotonic() < self._running_check_at:
            return
        if any(lease.makes_further_calls and lease.row.tenant_id for lease in leases.held):
            self._running_check_at = monotonic() + RUNNING_CHECK_SECONDS
            times = session.run(get_limit_times(kinds=self._kinds))
            if times not in (self._times, self._running_times):
                self.read(session)
                self._running_times = times
