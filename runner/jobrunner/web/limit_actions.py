"""The forms for the limits of a kind, a shared limit and a tenant. They store only the fields that were edited."""

from collections.abc import Iterable, Mapping
from typing import Any, Final
from uuid import UUID

import psycopg

from jobrunner.admin.queries import limits
from jobrunner.admin.queries.dashboard import Ask
from jobrunner.admin.queries.limit_gaps import limit_gaps
from jobrunner.db.call import Call
from jobrunner.errors import UsageError
from jobrunner.model.settings import RATE_OF_BURST
from jobrunner.util.durations import parse_rate
from jobrunner.web.forms import Fields, Mistake, Preview, cause_of, sentence
from jobrunner.web.logins import Login

FIELDS: Final = {"limit": limits.TENANT_LIMITS, "limit-kind": limits.KIND_LIMITS, "limit-shared": limits.LIMITS}
DEFAULT_BURST: Final = 20  # of set_tenant_limit
PER_RUNNER: Final = (
    "Each runner counts this rate and burst by itself, so two runners allow twice as much, and only Python runners obey"
    " it. To count across all runners, first give {} a rate for each tenant."
)


def preview(login: Login, verb: str, fields: Fields) -> Preview:
    """Show the present limits. Raises UsageError for an unknown name."""
    stored = _stored(login.ask, verb, fields)
    texts = _texts(login.ask, verb, fields)
    shared = {each.name: each.name for each in login.ask(limits.shared_limits())} if "shared_limit" in texts else {}
    if not shared:
        texts.pop("shared_limit", None)
    bursts = {burst: (rate, "one second's worth of") for burst, rate in RATE_OF_BURST.items()}
    gaps = login.ask(limit_gaps())
    notes = gaps.notes(stored.job_kinds, has_own_limit=verb == "limit")
    if verb == "limit":
        bursts = {"burst": ("max_rate", str(stored.burst_per_tenant or DEFAULT_BURST))}
        is_per_runner = not (stored.is_shared or stored.shared_limit or stored.max_rate_per_tenant)
        if is_per_runner and gaps.runners_count_rate(stored.name):
            notes.append(PER_RUNNER.format(stored.name))
    return Preview(
        stored.name,
        texts,
        notes=notes,
        inputs=texts,
        choices={"shared_limit": {"": "none"} | shared},
        bursts=bursts,
    )


def perform(login: Login, verb: str, fields: Fields, shown: Any) -> str:
    """Store the fields whose text differs from what the form showed, unless a colleague has too. Raises Mistake."""
    stored = _stored(login.ask, verb, fields)
    typed = {name: fields[name].strip() for name in FIELDS[verb] if name in fields}
    changes = {name: text for name, text in typed.items() if text != shown.get(name, "")}
    if not changes:
        return "Nothing was changed."

    def check(ask: Ask) -> None:
        if conflicts := _conflicts(shown, changes, _texts(ask, verb, fields)):
            raise Mistake(conflicts, list(changes))

    try:
        notices = login.change_setting(stored.name, _change(login, verb, fields, stored, changes), check)
    except Mistake:
        raise
    except (UsageError, psycopg.Error) as error:
        whole = {"": cause_of(error)}
        causes = _causes(login, verb, fields, stored, changes) or whole
        # The form that comes back starts from the present values, so it is the last chance to tell.
        for name, conflict in _conflicts(shown, changes, _texts(login.ask, verb, fields)).items():
            causes[name] = f"{causes.get(name, '')} {conflict}".lstrip()
        raise Mistake(causes, list(changes)) from error
    if verb == "limit":
        now = _texts(login.ask, verb, fields)
        gaps = login.ask(limit_gaps())
        notes = gaps.notes(
            stored.job_kinds, has_own_limit=any(now.values()), has_max_running=now["max_running"] not in ("", "0")
        )
        if not gaps.ignore_tenants(stored.job_kinds):  # the notices say how the limit would be enforced
            notes += notices
        return " ".join([_describe_tenant_limits(stored, changes, now), *notes])
    said = f"The limits of {stored.name} were changed."
    if joined := changes.get("shared_limit"):
        said += f" Its own limits and those of its tenants still apply, but cannot exceed {joined}."
    return " ".join([said, *notices])


def _conflicts(shown: Mapping[str, str], changes: Fields, now: Fields) -> dict[str, str]:
    """Return a sentence for each edited field that somebody else has given another value meanwhile."""
    return {
        name: f"Somebody has changed this from {shown.get(name) or 'none'} to {now[name] or 'none'} meanwhile."
        " Nothing was saved: confirm again to replace their value."
        for name, text in changes.items()
        if now[name] not in (shown.get(name, ""), text)
    }


def _stored(ask: Ask, verb: str, fields: Fields) -> Any:
    """Return the limits of the kind or shared limit that a form is about."""
    is_shared = verb == "limit-shared" or (verb == "limit" and "limit_name" in fields)
    name = fields["limit_name" if is_shared else "job_kind"]
    stored = ask(limits.limits_of(name))
    if stored is None or stored.is_shared != is_shared:
        raise UsageError(f"There is no {'shared limit' if is_shared else 'kind'} named {name}.")
    return stored


def _texts(ask: Ask, verb: str, fields: Fields) -> dict[str, str]:
    """Return the fields of the form with their present values."""
    stored = _stored(ask, verb, fields)
    values: Iterable[object]
    if verb == "limit":
        tenant_id = UUID(fields["tenant"])
        own = [each for each in ask(limits.tenant_limits(stored.name)) if each.tenant_id == tenant_id]
        values = (own[0].max_running, limits.format_rate(own[0].rps), own[0].burst) if own else (None, None, None)
    else:
        values = [getattr(stored, name) for name in FIELDS[verb]]
    return {name: "" if value is None else str(value) for name, value in zip(FIELDS[verb], values, strict=True)}


def _change(login: Login, verb: str, fields: Fields, stored: Any, changes: Fields) -> Call[None]:
    if verb != "limit":
        return limits.set_limits(stored.name, stored, changes)
    texts = dict(changes)
    if "burst" in texts:
        texts.setdefault("max_rate", _texts(login.ask, verb, fields)["max_rate"])
        has_rate, has_burst = (texts[name].lower() not in limits.NO_LIMIT for name in ("max_rate", "burst"))
        if has_burst and not has_rate:
            raise UsageError("a burst needs a rate: fill in both, or leave both empty")
        if has_rate and not has_burst:
            texts["burst"] = str(stored.burst_per_tenant or DEFAULT_BURST)
        if has_rate and "max_rate" not in changes:
            del texts["max_rate"]
    return limits.set_tenant_limits(UUID(fields["tenant"]), stored.name, texts)


def _causes(login: Login, verb: str, fields: Fields, stored: Any, changes: Fields) -> dict[str, str]:
    """Find the fields that are refused, by trying one more at a time. A rate comes before its burst."""
    accepted: dict[str, str] = {}
    causes: dict[str, str] = {}
    for name, text in changes.items():
        if RATE_OF_BURST.get(name) in causes:
            continue
        try:
            login.act(_change(login, verb, fields, stored, accepted | {name: text}), keep=False)
        except (UsageError, psycopg.Error) as error:
            causes[name] = _rate_problem(name, text) or cause_of(error)
        else:
            accepted[name] = text
    return causes


def _rate_problem(name: str, text: str) -> str | None:
    """Say that a refused text is no rate at all, or 0. The database's words for that are meant for callers of SQL."""
    try:
        if name in RATE_OF_BURST.values() and not parse_rate(text):
            return "This rate must be above 0. To stop the jobs of a kind, use Pause on its page."
    except ValueError as error:
        return sentence(str(error))
    return None


def _describe_tenant_limits(stored: Any, changes: Fields, now: Fields) -> str:
    said = []
    if "max_running" in changes:
        said.append(f"This tenant's limit for {stored.name} is now {now['max_running'] or 'the default'}.")
    if changes.keys() != {"max_running"}:
        rate = f"{now['max_rate']}, with a burst of {now['burst']}" if now["max_rate"] else "the default"
        said.append(f"This tenant's rate for {stored.name} is now {rate}.")
    if "max_running" not in changes and now["max_running"] == "0":
        said.append("Its jobs are still held, because its limit is 0.")
    if stored.shared_limit:
        said.append(f"The shared limit {stored.shared_limit} applies as well.")
    return " ".join(said)
