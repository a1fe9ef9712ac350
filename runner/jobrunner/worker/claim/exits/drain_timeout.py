"""Decides whether --drain waits for a cool-down, and logs those that it or --drain-all will not see end soon.

--drain waits for a rate, but not for a pause or a delayed job. A cool-down may last a second or a day, and a provider
that is down causes one after another. So --drain waits for them only briefly, unless jobs get done in between.
"""

import logging
from collections.abc import Mapping
from math import inf
from typing import Any, Final

from jobrunner.db.queries.cool_downs import list_cool_downs
from jobrunner.db.queries.worker import KindRate
from jobrunner.db.session import Session
from jobrunner.process.logs import event
from jobrunner.worker.config import Mode
from jobrunner.worker.reporter import Totals

TIMEOUT_SECONDS: Final = 30.0
LOOK_SECONDS: Final = 1.0  # between two readings of the cool-downs
CLOCK_SECONDS: Final = 0.5  # a claim and a reading may disagree by this much about the same time


class DrainTimeout:
    """Used only by the fetcher's thread."""

    def __init__(self, mode: Mode, session: Session, totals: Totals) -> None:
        self._mode = mode
        self._session = session
        self._totals = totals
        self._cool_downs: list[Any] = []
        self._read_at = -inf
        self._ends_at = inf  # when --drain stops waiting
        self._ran = 0
        self._logged: set[str] = set()

    def awaited(self, rates: Mapping[str, KindRate], now: float) -> Mapping[str, KindRate]:
        """Return the report of an empty claim, without the waits that --drain gives up."""
        waits = {kind: rate.claim_in for kind, rate in rates.items() if rate.claim_in}
        if not waits or self._mode not in (Mode.DRAIN, Mode.DRAIN_ALL):
            return rates
        self._read(list(waits), now)
        too_long = {kind: found for kind, seconds in waits.items() if (found := self._cause_of(kind, now + seconds))}
        for kind in too_long.keys() - self._logged:
            name = "cool_down_left" if self._mode is Mode.DRAIN else "cool_down_awaited"
            event(logging.WARNING, name, job_kind=kind, seconds=round(waits[kind]), reason=too_long[kind].reason)
            self._logged.add(kind)
        if self._mode is Mode.DRAIN_ALL:
            return rates
        return {kind: rate._replace(claim_in=None) if kind in too_long else rate for kind, rate in rates.items()}

    def _read(self, kinds: list[str], now: float) -> None:
        if now - self._read_at >= LOOK_SECONDS:
            self._cool_downs = self._session.run(list_cool_downs(kinds))
            self._read_at = now
        if self._ran != self._totals.ran:
            self._ran = self._totals.ran
            self._ends_at = inf
        if self._cool_downs:
            self._ends_at = min(self._ends_at, now + TIMEOUT_SECONDS)

    def _cause_of(self, kind: str, due_at: float) -> Any:
        """Return the cool-down that a kind's next job waits for, if it outlasts the timeout. Otherwise None."""
        for each in self._cool_downs:
            if kind in each.job_kinds and self._ends_at < self._read_at + each.seconds_left <= due_at + CLOCK_SECONDS:
                return each
        return None
