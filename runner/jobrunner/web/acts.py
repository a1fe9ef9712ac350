"""What people can do at the desk. An act is a verb and the fields of a form: a job, or a filter, or a kind."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from jobrunner.db.call import Call
from jobrunner.db.queries import desk, operator
from jobrunner.web.logins import Login
from jobrunner.words import instant

LIMIT: Final = 10_000  # of one call (D13)
FILTER: Final = (
    "job_kind",
    "status",
    "tenant",
    "tenant_id",
    "last_error",
    "similar_error",
    "completed_after",
    "completed_before",
)
TIMES: Final = {"completed_after", "completed_before"}


class Act(NamedTuple):
    """The functions that do it to one job and to many, and what has happened then."""

    one: Callable[..., Call[str]]
    many: Callable[..., Call[list[tuple[int, str]]]]
    warning: str


ACTS: Final = {
    "replay": Act(operator.replay_job, operator.replay_jobs, "They run again, with all their attempts."),
    "discard": Act(
        operator.discard_job, operator.discard_jobs, "They are deleted. The audit log keeps their payloads."
    ),
    "stop": Act(operator.stop_job, operator.stop_jobs, "They do not run again unless they are replayed."),
}
PAUSES: Final = {"1": "for an hour", "24": "for a day", "": "until resumed"}


class Plan(NamedTuple):
    """What would happen: how many jobs have which outcome, and how many of them the act changes."""

    outcomes: Mapping[str, int]
    changed: int


def filter_of(fields: Mapping[str, str]) -> dict[str, Any]:
    """Return the filter that a query string or a form has; an empty field asks for nothing. Raises UsageError."""
    filter = {key: fields[key] for key in FILTER if fields.get(key) or (key == "similar_error" and key in fields)}
    return filter | {key: instant(filter[key], past=True).isoformat() for key in TIMES & filter.keys()}


def plan(login: Login, verb: str, fields: Mapping[str, str]) -> Plan:
    """Try an act and undo it. Raises psycopg.Error as the act would."""
    found = _run(login, verb, fields, None, keep=False)
    outcomes = Counter(outcome for _, outcome in found)
    return Plan(outcomes, sum(count for outcome, count in outcomes.items() if outcome != "superseded"))


def perform(login: Login, verb: str, fields: Mapping[str, str]) -> str:
    """Do it, and say what has happened."""
    reason = fields.get("reason") or None
    if verb == "pause":
        hours = int(fields.get("hours") or 0)
        until = datetime.now(UTC) + timedelta(hours=hours) if hours else None
        login.act(operator.pause_kind(job_kind=fields["job_kind"], until=until, reason=reason, actor_principal_id=None))
        return f"{fields['job_kind']} is paused {PAUSES.get(str(hours or ''), '')}"
    if verb == "resume":
        login.act(operator.resume_kind(job_kind=fields["job_kind"], actor_principal_id=None))
        return f"{fields['job_kind']} is open"
    if verb == "limit":
        login.act(desk.set_tenant_limit(fields["tenant"], fields["job_kind"], fields.get("max_running", "")))
        return f"{fields['job_kind']} runs {fields.get('max_running') or 'without a limit'} at once for this tenant"
    found = _run(login, verb, fields, reason, keep=True)
    text = ", ".join(f"{count:,} {outcome}" for outcome, count in Counter(outcome for _, outcome in found).items())
    more = ": there may be more, repeat it" if len(found) == LIMIT else ""
    return f"{text or 'nothing was left to do'}{more}"


def _run(
    login: Login, verb: str, fields: Mapping[str, str], reason: str | None, *, keep: bool
) -> list[tuple[int, str]]:
    options = {"reason": reason, "actor_principal_id": None}
    if fields.get("job_id"):
        job_id = int(fields["job_id"])
        return [(job_id, login.act(ACTS[verb].one(job_id, **options), keep=keep))]
    call = ACTS[verb].many(filter_of(fields), limit=LIMIT, dry_run=False, **options)
    return login.act(call, keep=keep)
