"""Writes a timedelta as an ISO 8601 duration, and reads it back. Seconds in a float would lose microseconds."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Final

# No months or years, because their length varies.
_DURATION: Final = re.compile(r"(-?)P(?!$)(?:(\d+)D)?(?:T(?!$)(?:(\d+)H)?(?:(\d+)M)?(?:(\d+)(?:\.(\d{1,6}))?S)?)?")


def to_iso(value: timedelta) -> str:
    """Return a text such as "P2DT1H30M", "PT0.5S" or "-P1D"."""
    length = abs(value)
    minutes, seconds = divmod(length.seconds, 60)
    hours, minutes = divmod(minutes, 60)
    exact_seconds = f"{seconds}.{length.microseconds:06}".rstrip("0").removesuffix(".")
    days = f"{length.days}D" if length.days else ""
    time = "".join(part for part in (f"{hours}H", f"{minutes}M", f"{exact_seconds}S") if part[:-1] != "0")
    sign = "-" if value < timedelta(0) else ""
    return f"{sign}P{days}T{time}".removesuffix("T") if length else "PT0S"


def from_iso(cls: type[timedelta], text: str) -> timedelta:
    """Read a duration in days, hours, minutes and seconds. Raises ValueError, TypeError or OverflowError."""
    found = _DURATION.fullmatch(text)
    if found is None:
        raise ValueError("not an ISO 8601 duration")
    sign, *whole, fraction = found.groups("")
    days, hours, minutes, seconds = (int(sign + (each or "0")) for each in whole)
    microseconds = int(sign + fraction.ljust(6, "0"))
    return cls(days=days, hours=hours, minutes=minutes, seconds=seconds, microseconds=microseconds)
