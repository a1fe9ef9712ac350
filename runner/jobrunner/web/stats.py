"""Adds up the rows of mdm.job_stats by time and by kind."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final


@dataclass(frozen=True, slots=True)
class Period:
    """A period of mdm.job_stats, with evenly spaced labels for the time axis."""

    name: str
    buckets: int
    step_seconds: int
    step_name: str
    ticks: tuple[str, ...]


PERIODS: Final = frozendict(
    hour=Period("hour", 60, 60, "minute", ("1 h ago", "45 min", "30 min", "15 min", "now")),
    day=Period("day", 96, 900, "15 minutes", ("24 h ago", "18 h", "12 h", "6 h", "now")),
    week=Period("week", 84, 7200, "2 hours", ("7 d ago", "", "5 d", "4 d", "3 d", "2 d", "", "now")),
)


@dataclass(slots=True)
class Totals:
    """The sum of some rows."""

    done: int = 0
    dead: int = 0
    errors: int = 0
    timed: int = 0
    wait_seconds: float = 0
    max_wait_seconds: float = 0
    run_seconds: float = 0
    max_run_seconds: float = 0

    def add(self, row: Any) -> None:
        """Add a row, or other totals."""
        self.done += row.done
        self.dead += row.dead
        self.errors += row.errors
        self.timed += row.timed
        self.wait_seconds += row.wait_seconds
        self.run_seconds += row.run_seconds
        self.max_wait_seconds = max(self.max_wait_seconds, row.max_wait_seconds or 0)
        self.max_run_seconds = max(self.max_run_seconds, row.max_run_seconds or 0)

    @property
    def mean_wait_seconds(self) -> float | None:
        """The average time from due to claimed."""
        return self.wait_seconds / self.timed if self.timed else None

    @property
    def mean_run_seconds(self) -> float | None:
        """The average time from claimed to done."""
        return self.run_seconds / self.timed if self.timed else None


class Stats:
    """The statistics of some kinds over the period that ends at `now`."""

    def __init__(self, period: Period, rows: Iterable[Any], kinds: Iterable[str], now: datetime) -> None:
        step = period.step_seconds
        first = int(now.timestamp()) // step - period.buckets + 1
        self.period = period
        self.starts = [datetime.fromtimestamp((first + index) * step, UTC) for index in range(period.buckets)]
        self.buckets = [Totals() for _ in self.starts]
        self.by_kind = {kind: Totals() for kind in kinds}
        self.done_by_kind = {kind: [0] * period.buckets for kind in self.by_kind}
        self.total = Totals()
        self.is_shortened = False  # the login may not see the period that it has asked for
        self.counted_until: datetime | None = None  # set if later jobs are not counted yet
        for row in rows:
            # The database's clock may be ahead of ours.
            index = min(row.start // step - first, period.buckets - 1)
            if row.job_kind is None:
                self.counted_until = datetime.fromtimestamp(row.start, UTC)
            elif row.job_kind in self.by_kind and index >= 0:
                self.buckets[index].add(row)
                self.by_kind[row.job_kind].add(row)
                self.done_by_kind[row.job_kind][index] += row.done
        for bucket in self.buckets:
            self.total.add(bucket)
