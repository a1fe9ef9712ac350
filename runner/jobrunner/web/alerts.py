"""Turns the warnings of v_job_checks into short lines, each with a button that leads to its remedy."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, Final

from jobrunner.web.formats import plural
from jobrunner.web.render import link

UNFOLDED: Final = 5
BACKLOGS: Final = ("oldest due", "no runner")


@dataclass(frozen=True, slots=True)
class Alert:
    """A problem. `facts` and `advice` have the IDs and commands, and open with a click."""

    text: str
    since: datetime | None
    is_critical: bool
    facts: str
    advice: str
    label: str
    path: str  # empty if the remedy lies outside the dashboard


def alerts(checks: Iterable[Any], backlog: Iterable[Any]) -> list[Alert]:
    """Return the problems in the order of their checks, the most serious first."""
    kinds = {kind.job_kind: kind for kind in backlog}
    checks = list(checks)
    # A backlog makes its kind's schedules skip their runs, so one warning tells of both.
    backlogged = {check.subject for check in checks if check.item in BACKLOGS}
    effects = {c.subject: c for c in checks if c.cause == "schedule" and c.subject in backlogged}
    distinct: dict[str, Alert] = {}
    for check in [check for check in checks if check not in effects.values()]:
        text = check.summary or _summary(check, kinds.get(check.subject))
        alert = Alert(text, check.since, check.is_critical, check.value, check.warning, *_button(check))
        if check.item in BACKLOGS and check.subject in effects:
            alert = replace(alert, text=f"{text}. {effects.pop(check.subject).summary}")
        distinct.setdefault(text, alert)
    return list(distinct.values())


def unfolded(found: list[Alert]) -> int:
    """Return how many of the first alerts are always visible. Critical ones are never folded."""
    return max(UNFOLDED, sum(alert.is_critical for alert in found))


def _summary(check: Any, kind: Any) -> str:
    name = check.subject
    if kind and check.item == "dlq":
        return f"{plural(kind.dlq, f'{name} job', 'dlq' in kind.estimated)} failed permanently"
    if kind and check.item == "state":
        return f"{name} is paused with {plural(kind.due, 'job', 'due' in kind.estimated)} due"
    if name == "(schedules)":
        return f"Schedule {check.item} is not enqueueing jobs: {check.value}"
    problem = str(check.warning).partition(". ")[0]
    return f"{name}: {problem}" if kind else problem


def _button(check: Any) -> tuple[str, str]:
    name = check.subject
    match check.cause or check.item:
        case "vanished runner":
            return "Recover", "/runners"
        case "no connections" | "stalled runner" | "stuck handler" | "workers busy":
            return "Show runners", "/runners"
        case "limit reached" | "rate limited" | "held deliveries" | "paced deliveries" if check.tenant_id:
            return "Show limits", link("/jobs", tenant=check.tenant_id, job_kind=name, status="pending")
        case "retrying":
            return "Show retries", link("/jobs", job_kind=name, status="pending", retrying=1, tenant=check.tenant_id)
        case "dlq":
            return "Review", link("/dead", job_kind=name)
        case "failing endpoint" | "paused endpoint" | "disabled endpoint" | "dead deliveries":
            return "Show webhooks", link("/webhooks", tenant_id=check.tenant_id)
    if check.job_id:
        return f"Show job {check.job_id}", f"/jobs/{check.job_id}"
    if name in ("(runners)", "(upkeep)"):
        return "Show runners", "/runners"
    if name == "(schedules)":
        return "Show schedules", "/schedules"
    return ("", "") if name.startswith("(") else ("Show kind", f"/kinds/{name}")
