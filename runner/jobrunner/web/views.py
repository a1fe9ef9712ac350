"""What each page shows: a view reads it with a login and names the template."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, Final

from jobrunner.db.queries import desk, operator
from jobrunner.errors import JobrunnerError
from jobrunner.web import acts
from jobrunner.web.logins import Login
from jobrunner.web.render import charts

PAGE: Final = 50
NEEDS: Final = {"pause": "pause_kind", "resume": "resume_kind", "limit": "set_tenant_limit"}  # else <verb>_job

Fields = Mapping[str, Any]
View = Callable[[Login, Fields], tuple[str, dict[str, Any]]]


class Missing(JobrunnerError):
    """What the address names does not exist."""


def may(login: Login, verb: str) -> bool:
    """Whether the database lets this login do it."""
    return NEEDS.get(verb, f"{verb}_job") in login.who.may


def health(login: Login, fields: Fields) -> tuple[str, dict[str, Any]]:
    """What is wrong, then what there is to do and what was done in the last hour."""
    hour = charts(login.ask_seldom(desk.job_minutes()))
    kinds = [
        kind
        for kind in login.ask(operator.job_overview(limit=1000))
        if kind.due or kind.later or kind.running or kind.dlq or kind.job_kind in hour or kind.state != "open"
    ]
    warnings = [line for line in login.ask_seldom(operator.job_health()) if line.warning]
    return "health.html", {
        "warnings": warnings,
        "kinds": kinds,
        "hour": hour,
        "runners": login.ask(operator.job_runners()),
    }


def jobs(login: Login, fields: Fields) -> tuple[str, dict[str, Any]]:
    """A page of jobs, or the one whose id somebody has typed."""
    if fields.get("job_id"):
        return job(login, fields)
    filter = acts.filter_of(fields)
    before = json.loads(fields["before"]) if fields.get("before") else None
    found = login.ask(operator.list_jobs(filter, limit=PAGE, before=before))
    rows = [job for job in found if job.job_id is not None]
    more = json.dumps(found[-1].key) if len(found) == PAGE or len(rows) < len(found) else None
    kinds = [kind.job_kind for kind in login.ask_seldom(desk.job_kinds())]
    return "jobs.html", {
        "jobs": rows,
        "filter": filter,
        "more": more,
        "all_kinds": kinds,
        "cut": len(rows) < len(found),
    }


def job(login: Login, fields: Fields) -> tuple[str, dict[str, Any]]:
    """All about one job, and first of all why it is not running."""
    job_id = int(fields["job_id"])
    found = login.ask(operator.show_job(job_id=job_id))
    if not found:
        raise Missing(f"there is no job {job_id}: it never existed, was discarded, or was purged after its retention")
    reasons, history = login.ask(operator.explain_job(job_id=job_id)), login.ask(operator.job_history(job_id=job_id))
    return "job.html", {"job": found[0], "reasons": reasons, "history": history}


def dead(login: Login, fields: Fields) -> tuple[str, dict[str, Any]]:
    """The dead jobs as decisions: one for each kind and sort of error."""
    filter = acts.filter_of(fields)
    return "dead.html", {"groups": login.ask(operator.group_dead_jobs(filter)), "filter": filter}


def kinds(login: Login, fields: Fields) -> tuple[str, dict[str, Any]]:
    """The settings of all kinds."""
    return "kinds.html", {"kinds": login.ask(desk.job_kinds())}


def tenants(login: Login, fields: Fields) -> tuple[str, dict[str, Any]]:
    """Who fills the queue."""
    return "tenants.html", {"tenants": login.ask_seldom(desk.job_tenants())}


def schedules(login: Login, fields: Fields) -> tuple[str, dict[str, Any]]:
    """What comes when."""
    return "schedules.html", {"schedules": login.ask(desk.job_schedules())}


def runners(login: Login, fields: Fields) -> tuple[str, dict[str, Any]]:
    """Who works, and on what for how long."""
    running = login.ask(operator.list_jobs({"status": "running"}, limit=PAGE))
    return "runners.html", {"runners": login.ask(operator.job_runners()), "jobs": running}


def act(login: Login, fields: Fields) -> tuple[str, dict[str, Any]]:
    """What an act would do, and the form that does it."""
    verb = fields["verb"]
    if verb not in (*acts.ACTS, *NEEDS):
        raise Missing(f"nothing here is called {verb}")
    hidden = {key: fields[key] for key in ("job_id", "job_kind", "tenant") if fields.get(key)} | acts.filter_of(fields)
    plan = acts.plan(login, verb, fields) if verb in acts.ACTS else None
    return "act.html", {
        "verb": verb,
        "fields": hidden,
        "plan": plan,
        "warning": acts.ACTS[verb].warning if plan else None,
        "pauses": acts.PAUSES,
        "back": fields.get("back", "/"),
    }
