"""From where a claim has to look.

Dead index entries gather at the low end of available_at and cannot be cleaned while somebody holds a snapshot. So a
claim looks only at the lanes (kind, priority) in which this process has claimed, from the available_at on up to which
it has, less a margin; and now and then it looks at everything. Pure: the clock is an argument.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Sequence
from datetime import UTC, datetime
from math import inf
from typing import Final

from jobrunner.job import ClaimedRow

MARGIN_SECONDS: Final = 0.05  # what commits a little late
WIDE_MARGIN_SECONDS: Final = 10.0  # what commits late, and clocks that step
WIDE_EVERY_SECONDS: Final = 1.0
EXACT_EVERY_SECONDS: Final = 1.0
EXACT_SHARE: Final = 50.0  # an exact scan may take one part in fifty of the time
FORGET_SECONDS: Final = 60.0  # a lane that gave nothing for so long costs its probe no more
MAX_LANES: Final = 32  # per kind; with more priorities, probing each costs more than an exact scan
EPOCH_MAX: Final = 253402300799.0  # the end of year 9999


class Floor:
    """Up to where one claimer has claimed, in seconds since 1970. It calls `next` and `claimed` in turn."""

    def __init__(self, *, exact_only: bool = False) -> None:
        self._exact_only = exact_only  # a drain always sees the truth
        self._lanes: dict[tuple[str, int], float] = {}
        self._used: dict[tuple[str, int], float] = {}  # when a lane last gave something
        self._lane_counts = Counter[str]()
        self._narrow = "{}"  # encoded in advance, so that a new job does not wait for it
        self._exact = True
        self._exact_at = self._wide_at = 0.0

    def next(self, now_seconds: float) -> str | None:
        """Return the floor, as JSON, for a claim that starts at this monotonic time, or None for an exact scan."""
        self._exact = self._exact_only or not self._lanes or now_seconds >= self._exact_at
        if self._exact:
            return None
        if now_seconds < self._wide_at:
            return self._narrow
        self._wide_at = now_seconds + WIDE_EVERY_SECONDS
        return self._encode(WIDE_MARGIN_SECONDS)

    def claimed(self, rows: Sequence[ClaimedRow], began: float, ended: float) -> None:
        """Learn from the claim: raise the floor of a lane to what it gave; what lay below the floor pulls it down."""
        lows: dict[tuple[str, int], float] = {}
        highs: dict[tuple[str, int], float] = {}
        for row in rows:
            lane = (row.job_kind, row.priority)
            lows.setdefault(lane, row.available_epoch)  # a claim gives its rows in order
            highs[lane] = row.available_epoch
        # A floor hides priorities that it has not seen, so scans stay exact while they turn up new ones.
        discovering = any(lane not in self._lanes and self._lane_counts[lane[0]] for lane in highs)
        for lane, high in highs.items():
            if lane not in self._lanes:
                if self._lane_counts[lane[0]] > MAX_LANES:
                    continue
                self._lane_counts[lane[0]] += 1
            self._lanes[lane] = lows[lane] if lows[lane] < self._lanes.get(lane, -inf) else high
            self._used[lane] = ended
        if self._exact and not discovering:
            self._exact_at = ended + max(EXACT_EVERY_SECONDS, EXACT_SHARE * (ended - began))
            for lane in [lane for lane, used in self._used.items() if ended - used > FORGET_SECONDS]:
                del self._used[lane], self._lanes[lane]
                self._lane_counts[lane[0]] -= 1
        if rows or self._exact:
            self._narrow = self._encode(MARGIN_SECONDS)

    def _encode(self, margin_seconds: float) -> str:
        floor: dict[str, dict[str, str]] = {}
        for (kind, priority), epoch in self._lanes.items():
            if self._lane_counts[kind] > MAX_LANES:
                continue
            since = datetime.fromtimestamp(min(max(0.0, epoch - margin_seconds), EPOCH_MAX), UTC)
            floor.setdefault(kind, {})[str(priority)] = since.isoformat()
        return json.dumps(floor)
