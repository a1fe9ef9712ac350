"""The floor: where in each lane a claim starts to read.

Claimed jobs leave dead index entries at the start of their lane (a kind at one priority), which cannot be removed while
another session holds a snapshot. So most claims read only the lanes in which this process has claimed, from a little
before its last job. That hides new priorities and late commits, so about once a second a claim reads everything.
"""

from __future__ import annotations

import json
from collections import Counter, deque
from collections.abc import Sequence
from datetime import UTC, datetime
from math import inf
from typing import Final

from jobrunner.job import ClaimedRow

MARGIN_SECONDS: Final = 0.05  # for enqueues that commit a little late
WIDE_MARGIN_SECONDS: Final = 10.0  # for late commits and clock steps, while exact scans are rare
WIDE_EVERY_SECONDS: Final = 1.0
EXACT_EVERY_SECONDS: Final = 1.0
EXACT_PAUSE_FACTOR: Final = 5.0  # slow exact scans take at most a sixth of the time
EXACT_SAMPLES: Final = 3  # the fastest of these counts: a scan may have been slow only because it waited for a lock
FORGET_SECONDS: Final = 60.0  # a lane without a job for this long is no longer probed
MAX_LANES: Final = 32  # per kind; with more priorities, probing each costs more than an exact scan
EPOCH_MAX: Final = 253402300799.0  # the end of year 9999


class Floor:
    """How far one fetcher has claimed in each lane, in seconds since 1970. It calls `next` and `claimed` in turn."""

    def __init__(self, *, exact_only: bool = False) -> None:
        self._exact_only = exact_only  # a drain must not miss a job
        self._lanes: dict[tuple[str, int], float] = {}
        self._used: dict[tuple[str, int], float] = {}  # when each lane last had a job
        self._lane_counts = Counter[str]()
        self._narrow = "{}"  # encoded in advance, so that a new job does not wait for it
        self._exact = True
        self._exact_seconds = deque([0.0], maxlen=EXACT_SAMPLES)
        self._exact_at = 0.0
        self._wide_at = 0.0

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
        """Raise the floor of each lane to its last claimed job. A job from below the floor lowers it instead."""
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
            self._exact_seconds.append(ended - began)
            self._exact_at = ended + max(EXACT_EVERY_SECONDS, EXACT_PAUSE_FACTOR * min(self._exact_seconds))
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
