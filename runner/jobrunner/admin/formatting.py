"""Formats times and runner names for the command line and the dashboard, and parses what users type."""

import json
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NoReturn

from jobrunner.errors import UsageError
from jobrunner.util.durations import parse_time
from jobrunner.util.json_depth import check_depth

UNITS: Final = ((86400, "d"), (3600, "h"), (60, "min"), (1, "s"))
SHOWN_WARNINGS: Final = 3
ABANDONING: Final = ("stop", "discard")  # the actions that leave a job's work unfinished
CASCADING: Final = ("stop", "discard", "replay")  # the actions that also change the children of a workflow


def span(length: timedelta | float | None) -> str:
    """Write a duration (seconds, if it is a number) in its largest unit: 45 s, 12 min, 3 h, 9 d."""
    if length is None:
        return "-"
    seconds = abs(length.total_seconds() if isinstance(length, timedelta) else length)
    size, unit = next((each for each in UNITS if seconds >= 2 * each[0]), UNITS[-1])
    return f"{seconds / size:.0f} {unit}"


def duration(seconds: float | None) -> str:
    """Write a measured time, which may be short: 12 ms, 1.5 s, 12 min."""
    if seconds is None or seconds >= 10:
        return span(seconds)
    return f"{seconds:.1f} s" if seconds >= 1 else f"{seconds * 1000:.0f} ms"


def ago(at: datetime | None, now: datetime | None = None) -> str:
    """Write a time relative to now: 2 min ago, in 3 h."""
    if at is None:
        return "-"
    away = at - (now or datetime.now(UTC))
    return f"in {span(away)}" if away > timedelta(seconds=1) else f"{span(away)} ago"


def process(runner_id: str) -> str:
    """Return the host and pid of a runner."""
    return "/".join(runner_id.split("/")[:2])


def instant(text: str, *, past: bool = False) -> datetime:
    """Parse a time that a user typed, as `parse_time` does. Raises UsageError."""
    try:
        return parse_time(text, past=past)
    except ValueError as error:
        raise UsageError(str(error)) from None


def signal_value(text: str) -> str:
    """Check the JSON that a user typed, and return it as text so that numbers keep every digit. Raises UsageError."""
    text = text.strip() or "null"
    try:
        json.loads(text, parse_int=str, parse_constant=_refuse_constant)
        check_depth(text)
    except RecursionError:
        raise UsageError("the signal's value is nested too deeply: send a flatter one") from None
    except ValueError as error:
        raise UsageError(
            f'the signal\'s value is not valid JSON ({error}): put text in double quotes, as in {{"by": "Ada"}}'
        ) from None
    return text


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"JSON has no {name}")


def replay_warnings(notes: Sequence[Any]) -> list[str]:
    """Write the rows of `explain_replay`. Of many with the same reason, the first few stand for the others."""
    lines = []
    for reason in dict.fromkeys(note.reason for note in notes):
        alike = [note for note in notes if note.reason == reason]
        lines += [f"job {note.job_id}: {note.detail}" for note in alike[:SHOWN_WARNINGS]]
        if len(alike) > SHOWN_WARNINGS:
            lines[-1] += f" (and {len(alike) - SHOWN_WARNINGS:,} more like this)"
    return lines


def import_warning(job_ids: Sequence[int]) -> str:
    """Say what cancelling or discarding these import jobs does not undo."""
    subject = f"job {job_ids[0]} is an import" if len(job_ids) == 1 else f"{len(job_ids):,} of these jobs are imports"
    return f"{subject}: rows that were already stored stay, and their old values are not restored"


def with_children(verb: str, children: int) -> str:
    """Write the end of a confirmation that also changes children, such as " and cancel 80 children"."""
    if not children:
        return ""
    return f" and {'cancel ' if verb == 'discard' else ''}{children:,} {'child' if children == 1 else 'children'}"


def pause_effect(kind: str, *, stops_jobs: bool) -> str:
    """Say what a pause does to the running jobs of its kind."""
    if not stops_jobs:
        return "Running jobs continue, unless they take a token in each step or chunk."
    if kind == "email_send":
        return "Running jobs stop before their next recipient, and resume when the pause ends."
    if kind == "outbox_dispatch":
        return "Posting stops within about two seconds. The rest follow when the pause ends."
    return "Running jobs stop after their current chunk, and resume when the pause ends."
