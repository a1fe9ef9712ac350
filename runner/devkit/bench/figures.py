"""What is measured: a number with its unit, and where there is one the limit beside which it stands."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from math import exp, log, sqrt
from statistics import fmean, geometric_mean, median, stdev
from typing import Final

# Student's t for a two-sided 95% interval, by degrees of freedom. Beyond these, a short series is exact to 0.01.
STUDENT_T: Final = {1: 12.71, 2: 4.30, 3: 3.18, 4: 2.78}


@dataclass(frozen=True, slots=True)
class Figure:
    """One number. `of` is what `limit` reached in the same run, in the same unit."""

    scenario: str
    measure: str
    value: float
    unit: str
    of: float | None = None
    limit: str = ""
    runs: Sequence[float] = ()  # the measurements, if `value` is the median or mean of several
    interval: tuple[float, float] | None = None  # of the ratio, at 95%

    @property
    def ratio(self) -> float | None:
        """The value as a part of the limit."""
        return self.value / self.of if self.of else None

    def json(self) -> str:
        """Return one line for machines."""
        fields: dict[str, str | float] = {
            "scenario": self.scenario,
            "measure": self.measure,
            "value": round(self.value, 4),
            "unit": self.unit,
        }
        if self.of is not None and self.ratio is not None:
            fields |= {"of": round(self.of, 4), "ratio": round(self.ratio, 4), "limit": self.limit}
        if self.interval:
            fields |= {"ratio_low": round(self.interval[0], 4), "ratio_high": round(self.interval[1], 4)}
        if len(self.runs) > 1:
            fields |= {"runs": len(self.runs), "min": round(min(self.runs), 4), "max": round(max(self.runs), 4)}
        return json.dumps(fields, ensure_ascii=False)

    def text(self) -> str:
        """Return one row of the table."""
        row = f"{self.scenario:<13} {self.measure:<66} {number(self.value):>10} {self.unit:<9}"
        if len(self.runs) > 1:
            row += f" ({number(min(self.runs))} to {number(max(self.runs))})".ljust(22)
        if self.of is None or self.ratio is None:
            return row.rstrip()
        interval = f" ({self.interval[0]:.2f} to {self.interval[1]:.2f})" if self.interval else ""
        return f"{row} {self.ratio:>7.2f}{interval} x {number(self.of)}, {self.limit}"


def number(value: float) -> str:
    """Return a number with about three digits that mean something."""
    digits = 0 if isinstance(value, int) or abs(value) >= 100 else 1 if abs(value) >= 10 else 2
    return f"{value:,.{digits}f}"


def spread(runs: Sequence[float]) -> str:
    """Format the median of some runs, with their range if there are several."""
    middle = number(median(runs))
    return f"{middle} ({number(min(runs))} to {number(max(runs))})" if len(runs) > 1 else middle


def ratio_spread(runs: Sequence[float], baseline: Sequence[float] | None) -> str:
    """Format the ratio of two medians, with the range of the ratios within each round. Empty without a baseline."""
    if not baseline or runs is baseline:
        return ""
    middle = f"{median(runs) / median(baseline):.2f}"
    ratios = [run / other for run, other in zip(runs, baseline, strict=True)]
    return f"{middle} ({min(ratios):.2f} to {max(ratios):.2f})" if len(runs) > 1 else middle


def common_rounds(values: Sequence[float], baseline: Sequence[float]) -> tuple[Sequence[float], Sequence[float]]:
    """Return the slices of the rounds in which both systems took part. A slow peer may have left early."""
    return values[: len(baseline)], baseline[: len(values)]


def ratio_interval(values: Sequence[float], baseline: Sequence[float]) -> tuple[float, float]:
    """Return the 95% confidence interval of the geometric mean of the ratios within each round. Needs two rounds."""
    logs = [log(value / other) for value, other in zip(values, baseline, strict=True)]
    degrees = len(logs) - 1
    t = STUDENT_T.get(degrees, 1.96 + 2.37 / degrees + 3.3 / degrees**2)
    margin = t * stdev(logs) / sqrt(len(logs))
    return exp(fmean(logs) - margin), exp(fmean(logs) + margin)


def mean_text(values: Sequence[float]) -> str:
    """Format the geometric mean of some slices as a whole number."""
    return number(round(geometric_mean(values)))


def ratio_text(values: Sequence[float], baseline: Sequence[float] | None) -> str:
    """Format the ratio of some slices to those of a baseline, with its interval. Empty without a baseline."""
    if not baseline:
        return ""
    values, baseline = common_rounds(values, baseline)
    low, high = ratio_interval(values, baseline)
    return f"{geometric_mean(values) / geometric_mean(baseline):.2f} ({low:.2f} to {high:.2f})"


def percentile(values: Sequence[float], percent: float) -> float:
    """Return a percentile of some values."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, round(percent / 100 * (len(ordered) - 1)))]
