"""Draws the throughput figures of a run as an SVG bar chart."""

from collections.abc import Mapping, Sequence
from html import escape
from statistics import geometric_mean
from typing import Final

from figures import ratio_interval

WIDTH: Final = 760
LABEL_WIDTH: Final = 250
BAR_WIDTH: Final = 430
ROW_HEIGHT: Final = 26
TITLE_HEIGHT: Final = 44


def draw(title: str, bars: Mapping[str, Sequence[float]], baseline: Sequence[float], highlight: str) -> str:
    """Draw a bar for the mean rate of each system, the fastest first, and a line for the interval of its ratio."""
    means = {name: geometric_mean(rates) for name, rates in bars.items()}
    intervals = {
        name: [ratio * geometric_mean(baseline) for ratio in ratio_interval(rates, baseline)]
        for name, rates in bars.items()
    }
    scale = BAR_WIDTH / max(high for _, high in intervals.values())
    height = TITLE_HEIGHT + ROW_HEIGHT * len(bars) + 10
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" role="img"'
        ' font-family="sans-serif" font-size="13">',
        f"<title>{escape(title)}</title>",
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="12" y="24" font-weight="bold">{escape(title)}</text>',
    ]
    for row, (name, mean) in enumerate(sorted(means.items(), key=lambda bar: -bar[1])):
        top = TITLE_HEIGHT + row * ROW_HEIGHT
        low, high = (LABEL_WIDTH + rate * scale for rate in intervals[name])
        color = "#4c8fd6" if name.startswith(highlight) else "#b8bec6"
        lines += [
            f'<text x="{LABEL_WIDTH - 8}" y="{top + 14}" text-anchor="end">{escape(name)}</text>',
            f'<rect x="{LABEL_WIDTH}" y="{top}" width="{mean * scale:.1f}" height="18" fill="{color}"/>',
            f'<path d="M{low:.1f} {top + 9}H{high:.1f}" stroke="black"/>',
            f'<text x="{high + 6:.1f}" y="{top + 14}">{mean:,.0f}</text>',
        ]
    return "\n".join([*lines, "</svg>", ""])
