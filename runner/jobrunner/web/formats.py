"""Formats numbers, times and JSON for the pages."""

import re
from datetime import UTC, datetime
from typing import Final
from zoneinfo import ZoneInfo

# A string (possibly cut off), an empty container, a bracket or a comma, as PostgreSQL prints jsonb.
JSON_TOKEN: Final = re.compile(r'"(?:[^"\\]|\\.)*"?|\{\}|\[\]|[{}\[\]]|, ')
INDENT_LEVELS: Final = 12
RECOVERY_NOTE: Final = re.compile(r" ?\[stale-claim recovered\]( x[0-9]+)?$")  # as mdm._recovery_note writes it


def number(value: int, estimated: bool = False) -> str:
    """Format a count. An estimate keeps two significant digits: ~480,000."""
    return f"~{round(value, 2 - len(str(value))):,}" if estimated else f"{value:,}"


def compact(value: float) -> str:
    """Format a round number for an axis: 500, 1.5k, 2M."""
    for size, suffix in ((1e6, "M"), (1e3, "k")):
        if value >= size:
            return f"{value / size:g}{suffix}"
    return f"{value:g}"


def plural(count: int, noun: str, estimated: bool = False) -> str:
    """Format a count with its noun: 1 job, 2 jobs."""
    return f"{number(count, estimated)} {noun}{'' if count == 1 else 's'}"


def progress(done: str | None, total: str | None, note: str | None) -> str:
    """Format a job's progress: "1,200 of 5,000: importing", or without a total "importing: 1,200" or just the note."""
    if done == "0" and not total and note:
        return note
    count = " of ".join(f"{int(each):,}" if each.isdecimal() else each for each in (done, total) if each)
    return ": ".join(part for part in ((count, note) if total else (note, count)) if part)


def keep_end(name: str, length: int) -> str:
    """Shorten a dotted name from its start, because the names of one module differ only at their end."""
    return name if len(name) <= length else f"…{name[1 - length :]}"


def timestamp(at: datetime) -> str:
    """Format a time in UTC."""
    return f"{at.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"


def in_zone(at: datetime, zone: str) -> str:
    """Format a time in a time zone, or in UTC if the zone is known only to PostgreSQL."""
    try:
        return f"{at.astimezone(ZoneInfo(zone)):%a %Y-%m-%d %H:%M %Z}"
    except KeyError, ValueError, OSError, OverflowError:
        return timestamp(at)


def indent_json(text: str) -> str:
    """Indent JSON without parsing it, so that truncated text and deep nesting work and numbers keep every digit."""
    depth = 0

    def lay_out(match: re.Match[str]) -> str:
        nonlocal depth
        token = match[0]
        if token in ("}", "]"):
            depth -= 1
            return f"\n{'  ' * depth}{token}" if depth < INDENT_LEVELS else token
        if token in ("{", "["):
            depth += 1
        if token in ("{", "[", ", ") and depth <= INDENT_LEVELS:
            return f"{token[0]}\n{'  ' * depth}"
        return token

    return JSON_TOKEN.sub(lay_out, text)


def without_task(arguments: str) -> str:
    """Remove the task's name from the start of a payload's preview, for a list that shows the name beside it."""
    return re.sub(r'^\{"(django_)?task": "[^"\\]*", ', "{", arguments)


def without_recovery(error: str | None) -> str:
    """Remove the note of a recovery from a job's last error. The note is no error, and pages show it in words."""
    return RECOVERY_NOTE.sub("", error or "")
