"""Lays out charts as SVG paths. A bucket is one unit wide, and the plot is 100 units high."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from jobrunner.admin.formatting import duration
from jobrunner.web.formats import compact, plural
from jobrunner.web.stats import Stats

TIME_UNITS: Final = ((86400, "d"), (3600, "h"), (60, "min"), (1, "s"), (0.001, "ms"))
MIN_BAR_HEIGHT: Final = 1.5  # keeps one dead job visible beside thousands


@dataclass(frozen=True, slots=True)
class Series:
    """One line or one set of bars."""

    name: str
    css_class: str
    path: str


@dataclass(frozen=True, slots=True)
class Chart:
    """A chart with its axis labels, from top to bottom, and a description of each bucket."""

    title: str
    summary: str
    series: list[Series]
    ticks: list[str]
    readouts: list[str]


def charts(stats: Stats) -> list[Chart]:
    """Lay out throughput, failures, waiting time and run time."""
    total = stats.total
    buckets = stats.buckets
    return [
        _bar_chart(
            "Throughput",
            f"{plural(total.done, 'job')} done",
            stats.period.step_name,
            {"done": [bucket.done for bucket in buckets]},
        ),
        _bar_chart(
            "Failures",
            f"{plural(total.errors, 'failed attempt')}, {total.dead:,} dead",
            stats.period.step_name,
            {"failed": [bucket.errors for bucket in buckets], "dead": [bucket.dead for bucket in buckets]},
        ),
        _time_chart(
            "Waiting time",
            _describe_time(total.mean_wait_seconds, total.max_wait_seconds),
            [(bucket.mean_wait_seconds, bucket.max_wait_seconds) for bucket in buckets],
        ),
        _time_chart(
            "Run time",
            _describe_time(total.mean_run_seconds, total.max_run_seconds),
            [(bucket.mean_run_seconds, bucket.max_run_seconds) for bucket in buckets],
        ),
    ]


def sparkline(counts: Sequence[int]) -> str:
    """Return the path of bars that are scaled to the largest count."""
    return _bars(counts, max(counts))


def _bar_chart(title: str, summary: str, step_name: str, counts: dict[str, list[int]]) -> Chart:
    ticks = _ticks(max(map(max, counts.values())))
    series = [Series(f"{name} per {step_name}", name, _bars(values, ticks[0])) for name, values in counts.items()]
    parts = ([f"{value:,} {name}" for value in values] for name, values in counts.items())
    readouts = [", ".join(bucket) for bucket in zip(*parts, strict=True)]
    return Chart(title, summary, series, [compact(tick) for tick in ticks], readouts)


def _time_chart(title: str, summary: str, times: list[tuple[float | None, float]]) -> Chart:
    means = [mean for mean, _ in times]
    peak = max(mean or 0 for mean in means)
    size, unit = next((each for each in TIME_UNITS if peak >= 2 * each[0]), TIME_UNITS[-1])
    ticks = _ticks(peak / size)
    series = [Series("average of successful attempts", "line", _line(means, ticks[0] * size))]
    labels = [f"{tick} {unit}" if tick else "0" for tick in ticks]
    return Chart(title, summary, series, labels, [_describe_time(*each) for each in times])


def _describe_time(mean: float | None, longest: float) -> str:
    return "no data" if mean is None else f"avg {duration(mean)}, max {duration(longest)}"


def _ticks(peak: float) -> list[int]:
    """Return up to five round values that cover 0 to `peak`, the highest first."""
    magnitude = 10 ** int(math.log10(max(peak / 4, 1)))
    step = next(factor * magnitude for factor in (1, 2, 5, 10) if 4 * factor * magnitude >= peak)
    return list(range(max(math.ceil(peak / step), 1) * step, -1, -step))


def _bars(counts: Sequence[int], top: int) -> str:
    return "".join(
        f"M{x}.1 100v-{max(100 * count / top, MIN_BAR_HEIGHT):.1f}h.8V100z" for x, count in enumerate(counts) if count
    )


def _line(values: Sequence[float | None], top: float) -> str:
    """Leave gaps where there is no value. A lone value becomes a short dash."""
    parts = []
    for x, value in enumerate(values):
        if value is not None:
            y = 100 - 100 * value / top
            connected = x > 0 and values[x - 1] is not None
            parts.append(f"L{x}.5 {y:.1f}" if connected else f"M{x}.2 {y:.1f}h.5")
    return "".join(parts)
