"""Turns the warnings of v_job_health into sentences, each with a link to its remedy."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from jobrunner.formatting import span
from jobrunner.web.formats import plural
from jobrunner.web.render import link


@dataclass(frozen=True, slots=True)
class Alert:
    """A problem. It has no link if the remedy lies outside the dashboard."""

    text: str
    label: str = ""
    path: str = ""


def alerts(health: Iterable[Any], backlog: Iterable[Any]) -> list[Alert]:
    """Return each distinct problem once."""
    kinds = {kind.job_kind: kind for kind in backlog}
    found = (
        _about_kind(check, kinds[check.subject]) if check.subject in kinds else _about_system(check)
        for check in health
        if check.warning
    )
    return list(dict.fromkeys(found))


def _about_kind(check: Any, kind: Any) -> Alert:
    name = kind.job_kind
    pending = link("/jobs", job_kind=name, status="pending")
    match check.item:
        case "dlq":
            jobs = plural(kind.dlq, f"{name} job", "dlq" in kind.estimated)
            return Alert(f"{jobs} failed permanently.", "Review and replay", link("/dead", job_kind=name))
        case "oldest due" if kind.oldest_due:
            waited = span(datetime.now(UTC) - kind.oldest_due)
            return Alert(f"The oldest {name} job has been waiting for {waited}.", "Find out why", f"/kinds/{name}")
        case "state":
            jobs = plural(kind.due, "job", "due" in kind.estimated)
            return Alert(f"{name} is paused with {jobs} due.", "Review and resume", f"/kinds/{name}")
        case "no runner":
            return Alert(f"{name}: {check.warning} ({check.value})", "Find out why", f"/kinds/{name}")
        case "blocked key":
            text = f"Later jobs are waiting for dead {name} jobs: {check.value}."
            return Alert(text, "Replay or discard", link("/jobs", job_kind=name, status="dlq"))
        case "retrying":
            delayed = link("/jobs", job_kind=name, status="pending", delayed=1)
            return Alert(f"{name}: {check.warning} ({check.value})", "Review and retry", delayed)
        case "failing endpoint" | "disabled endpoint" | "dead deliveries":
            return Alert(f"{check.warning} ({check.value})", "Review webhooks", "/webhooks")
        case _:
            return Alert(f"{name}: {check.warning} ({check.value})", "Show pending jobs", pending)


def _about_system(check: Any) -> Alert:
    match check.subject:
        case "(runners)" if check.item == "vanished runner":
            return Alert(f"{check.warning} ({check.value})", "Review and recover", "/runners")
        case "(runners)" | "(upkeep)":
            return Alert(check.warning, "Check the runners", "/runners")
        case "(schedules)":
            return Alert(f"Schedule {check.item} is not enqueueing jobs: {check.value}.", "Check it", "/schedules")
        case _:
            return Alert(f"{check.warning} ({check.item}: {check.value})")
