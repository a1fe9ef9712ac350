"""Draws the throughput figures of a run as an SVG bar chart."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from html import escape
from statistics import median
from typing import Final

WIDTH: Final = 760
LABEL_WIDTH: Final = 250
BAR_WIDTH: Final = 430
ROW_HEIGHT: Final = 26
TITLE_HEIGHT: Final = 44


def draw(title: str, bars: Mapping[str, Sequence[float]], highlight: str) -> str:
    """Draw a bar for the median of each system and a line for its range, the fastest first."""
    scale = BAR_WIDTH / max(max(runs) for runs in bars.values())
    height = TITLE_HEIGHT + ROW_HEIGHT * len(bars) + 10
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" role="img"'
        ' font-family="sans-serif" font-size="13">',
        f"<title>{escape(title)}</title>",
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="12" y="24" font-weight="bold">{escape(title)}</text>',
    ]
    for row, (name, runs) in enumerate(sorted(bars.items(), key=lambda bar: -median(bar[1]))):
        top = TITLE_HEIGHT + row * ROW_HEIGHT
        low = LABEL_WIDTH + min(runs) * scale
        high = LABEL_WIDTH + max(runs) * scale
        color = "#4c8fd6" if name.startswith(highlight) else "#b8bec6"
        lines += [
            f'<text x="{LABEL_WIDTH - 8}" y="{top + 14}" text-anchor="end">{escape(name)}</text>',
            f'<rect x="{LABEL_WIDTH}" y="{top}" width="{median(runs) * scale:.1f}" height="18" fill="{color}"/>',
            f'<path d="M{low:.1f} {top + 9}H{high:.1f}" stroke="black"/>',
            f'<text x="{high + 6:.1f}" y="{top + 14}">{median(runs):,.0f}</text>',
        ]
    return "\n".join([*lines, "</svg>", ""])
