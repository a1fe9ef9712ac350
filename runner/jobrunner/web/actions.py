"""Actions on jobs, signals, kinds, tenants, schedules and webhooks. An action is a verb and the fields of a form."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final, LiteralString
from uuid import UUID

import psycopg

from jobrunner.db.call import Call, first_line
from jobrunner.db.queries import cool_downs, dashboard, limits, operator, webhooks
from jobrunner.db.queries.supervisor import recover_runner
from jobrunner.errors import UsageError
from jobrunner.formatting import ABANDONING, CASCADING, import_warning, pause_effect, replay_warnings, signal_value
from jobrunner.web import tenancy
from jobrunner.web.formats import plural
from jobrunner.web.logins import Login
from jobrunner.web.search import PAGE_SIZE, SEARCH_KEYS, filter_of

FILTER_LIMIT: Final = 10_000
SELECTION_LIMIT: Final = 2 * PAGE_SIZE  # a search adds a page of exact key matches
SKIPPED: Final = ("MJ002", "MJ004", "55P03")  # the job is gone, in another state, or locked
LEFT_ALONE: Final = {
    "already_due": "is already due",
    "running": "is running",
    "needs_signal": "needs a signal, which it would miss",
}
NOT_ALLOWED: Final = "This action needs a dashboard started with --changes and a login that has mdm_admin."
NOT_ALLOWED_MOUNTED: Final = "The application must allow you changes, and its dashboard login needs mdm_admin."
NOT_ALLOWED_BOUND: Final = (
    "All tenants share kinds and limits, so this action needs a login that is not bound to tenants."
)
PAUSES: Final = {"1": "for an hour", "24": "for a day", "": "until resumed"}


@dataclass(frozen=True, slots=True)
class Action:
    """The label of an action, the SQL function that the login must be allowed to call, and its effect."""

    label: str
    function: LiteralString
    effect: str


@dataclass(frozen=True, slots=True)
class JobCalls:
    """How to apply an action to one job and to the jobs of a filter."""

    outcome: str
    one: Callable[..., Call[str]]
    many: Callable[..., Call[list[tuple[int, str]]]] | None = None


@dataclass(frozen=True, slots=True)
class Result:
    """The jobs that an action changed, and notes on those that it did not."""

    job_ids: list[int]
    notes: list[str]
    children: int = 0  # of workflows, which are cancelled or replayed with them
    warnings: Sequence[str] = ()  # what a replay does not put right, or a cancellation does not undo


ACTIONS: Final = {
    "replay": Action("Replay", "replay_job", "A replayed job runs again, with its attempts reset."),
    "discard": Action("Discard", "discard_job", "A discarded job is deleted. The audit log keeps its payload."),
    "stop": Action("Cancel", "stop_job", "A cancelled job runs again only if you replay it."),
    "run": Action("Run", "run_job_now", "A delayed or sleeping job becomes due now. Pauses and limits still apply."),
    "retry": Action("Retry", "retry_jobs", "Jobs that are waiting for a retry run now. Other jobs keep their time."),
    "signal": Action("Send", "send_signal", "Every job of this tenant that waits for it gets the value."),
    "correct-signal": Action(
        "Correct",
        "put_signal",
        "A job that has the old value gets the new one at its next retry or replay, unless it has acted on it.",
    ),
    "recover": Action(
        "Recover", "recover_runner", "Other runners take over its jobs. If it is still alive, they may run twice."
    ),
    "pause": Action("Pause", "pause_kind", "No more jobs of this kind will start."),
    "resume": Action("Resume", "resume_kind", "Runners will start jobs of this kind again."),
    "limit": Action("Limit", "set_tenant_limit", "Applies to this tenant's jobs only. Empty means the default."),
    "limit-kind": Action("Limit", "set_job_kind", "Applies across all runners, at once. Empty means no limit."),
    "limit-shared": Action("Limit", "set_shared_limit", "Applies to all its kinds together. Empty means no limit."),
    "end-cool-down": Action(
        "End", "end_cool_down", "Its jobs start again now. If they are throttled again, a new cool-down begins."
    ),
    "pause-schedule": Action("Pause", "pause_schedule", "The schedule enqueues no jobs until you resume it."),
    "resume-schedule": Action("Resume", "resume_schedule", "The schedule continues with its next run."),
    "run-schedule": Action("Run", "run_schedule", "Enqueues one job now. The next regular run is not affected."),
    "enable-endpoint": Action("Enable", "enable_webhook_endpoint", "It gets its waiting deliveries, and new events."),
    "replay-deliveries": Action(
        "Replay", "replay_deliveries", "Dead deliveries are sent again. A disabled endpoint gets them once enabled."
    ),
    "resend-delivery": Action(
        "Resend", "resend_deliveries", "The event keeps its webhook-id, so a consumer that remembers it may ignore it."
    ),
}
ON_JOBS: Final = {
    "replay": JobCalls("replayed", operator.replay_job, operator.replay_jobs),
    "discard": JobCalls("discarded", operator.discard_job, operator.discard_jobs),
    "stop": JobCalls("cancelled", operator.stop_job, operator.stop_jobs),
    "run": JobCalls("made due", dashboard.run_job_now),
    "retry": JobCalls("made due", dashboard.run_job_now, operator.retry_jobs),
}
ON_SCHEDULES: Final = {
    "pause-schedule": "Schedule {name} is paused.",
    "resume-schedule": "Schedule {name} was resumed.",
    "run-schedule": "Schedule {name} enqueued job {result}.",
}
ON_ENDPOINTS: Final = ("enable-endpoint", "replay-deliveries", "resend-delivery")
SIGNAL_STATUSES: Final = {"signal": "waiting", "correct-signal": "done"}  # what the signal has in the job's workflow
LIMIT_FIELDS: Final = {"limit": limits.TENANT_LIMITS, "limit-kind": limits.KIND_LIMITS, "limit-shared": limits.LIMITS}


def allowed(login: Login) -> set[str]:
    """Return the verbs that the dashboard and the database permit this login."""
    return {verb for verb, action in ACTIONS.items() if login.may_change and action.function in login.who.may}


def describe(login: Login, verb: str, fields: Mapping[str, str]) -> Action:
    """Return an action for its confirmation page. What a pause does depends on the kind."""
    action = ACTIONS[verb]
    if verb != "pause":
        return action
    kind = fields.get("job_kind", "")
    stops_jobs = login.ask(operator.pause_stops_jobs(kind))
    return replace(action, effect=f"{action.effect} {pause_effect(kind, stops_jobs=stops_jobs)}")


def not_allowed(login: Login, verb: str) -> str:
    """Say what an action needs."""
    if verb in ACTIONS and ACTIONS[verb].function in login.who.withheld:
        return NOT_ALLOWED_BOUND
    return NOT_ALLOWED_MOUNTED if login.user else NOT_ALLOWED


def perform(login: Login, verb: str, fields: Mapping[str, str]) -> str:
    """Perform an action and describe its result."""
    names = tenancy.names(tenancy.concerned(login, fields))  # first, because a discarded job is gone
    said = _perform(login, verb, fields)
    return f"{names}: {said}" if names else said


def _perform(login: Login, verb: str, fields: Mapping[str, str]) -> str:
    if verb in ON_JOBS:
        result = change_jobs(login, verb, fields, keep=True)
        said = [f"{plural(len(result.job_ids), 'job')} {ON_JOBS[verb].outcome}.", *result.notes, *result.warnings]
        if result.children:
            said.insert(1, f"Children {'replayed' if verb == 'replay' else 'cancelled'}: {result.children:,}.")
        return " ".join(said)
    if verb in ON_SCHEDULES:
        tenant_id = UUID(fields["tenant_id"]) if fields.get("tenant_id") else None
        returned = login.act(dashboard.change_schedule(ACTIONS[verb].function, fields["schedule"], tenant_id))
        return ON_SCHEDULES[verb].format(name=fields["schedule"], result=returned)
    if verb in SIGNAL_STATUSES:
        return _send_signal(login, verb, fields)
    if verb == "recover":
        return _recover(login, runners_to_recover(login, fields))
    if verb == "end-cool-down":
        return _end_cool_down(login, fields["cool_down"], fields["tenant"], fields.get("cooling_key"))
    if verb in ON_ENDPOINTS:
        return _change_endpoint(login, verb, fields)
    if verb in LIMIT_FIELDS:
        return _change_limits(login, verb, fields)
    return _change_kind(login, verb, fields)


def runners_to_recover(login: Login, fields: Mapping[str, str]) -> list[Any]:
    """Return the runner that the fields name, or with `all` every one that has vanished."""
    if fields.get("all"):
        return login.ask(operator.vanished_runners())
    return [operator.vanished_runner(login.ask(operator.job_runners()), fields["runner"])]


def job_of_signal(login: Login, verb: str, fields: Mapping[str, str]) -> Any:
    """Return the job that the fields name. Raises UsageError unless it waits for their signal, or has received it."""
    job_id, key = int(fields["job_id"]), fields["signal"]
    signals = [row for row in login.ask(dashboard.job_workflow(job_id)) if row.type == "signal"]
    jobs = login.ask(dashboard.show_job(job_id))
    if jobs and (job_id, key, SIGNAL_STATUSES[verb]) in [(row.parent_id, row.name, row.status) for row in signals]:
        return jobs[0]
    if verb != "signal":
        raise UsageError(f"Job {job_id} has not received the signal {key}.")
    raise UsageError(f"Job {job_id} is not waiting for the signal {key}. It may have been sent, or the wait has ended.")


def missed_wait(login: Login, verb: str, fields: Mapping[str, str]) -> str | None:
    """Return the name of the wait whose signal "Run now" would make a job miss. A selection skips such jobs instead."""
    if verb != "run" or fields.get("selection") or not fields.get("job_id", "").isdecimal():
        return None
    return next((wait.name for wait in login.ask(dashboard.wait_for_signal(int(fields["job_id"])))), None)


def current_limits(login: Login, verb: str, fields: Mapping[str, str]) -> dict[str, str]:
    """Return the fields of a limit form with their present values. Raises UsageError for an unknown name."""
    stored = _stored_limits(login, verb, fields)
    values: Iterable[object]
    if verb == "limit":
        tenant_id = UUID(fields["tenant"])
        own = [each for each in login.ask(limits.tenant_limits(stored.name)) if each.tenant_id == tenant_id]
        values = (own[0].max_running, limits.format_rate(own[0].rps), own[0].burst) if own else (None, None, None)
    else:
        values = [getattr(stored, name) for name in LIMIT_FIELDS[verb]]
    return {name: "" if value is None else str(value) for name, value in zip(LIMIT_FIELDS[verb], values, strict=True)}


def _stored_limits(login: Login, verb: str, fields: Mapping[str, str]) -> Any:
    """Return the limits of the kind or shared limit that a form is about."""
    is_shared = verb == "limit-shared" or (verb == "limit" and "limit_name" in fields)
    name = fields["limit_name" if is_shared else "job_kind"]
    stored = login.ask(limits.limits_of(name))
    if stored is None or stored.is_shared != is_shared:
        raise UsageError(f"There is no {'shared limit' if is_shared else 'kind'} named {name}.")
    return stored


def change_jobs(login: Login, verb: str, fields: Mapping[str, str], *, keep: bool) -> Result:
    """Apply an action to the selected or matching jobs. Without `keep`, it is rolled back as a preview."""
    calls = ON_JOBS[verb]
    options = {"reason": fields.get("reason") or None, "actor_principal_id": None}
    if fields.get("job_id"):
        job_ids = sorted(set(map(int, fields["job_id"].split(","))))
        if verb == "run" and len(job_ids) == 1:
            options["miss_signal"] = fields.get("miss_signal")
        return _change_each(login, verb, {job_id: calls.one(job_id, **options) for job_id in job_ids}, keep=keep)
    # Bulk functions cannot search, and ignoring the search would change jobs that the user never saw.
    if calls.many is None or any(fields.get(key) for key in ("selection", *SEARCH_KEYS)):
        raise UsageError("No jobs are selected. Go back and select at least one.")
    many = partial(calls.many, filter_of(fields), limit=FILTER_LIMIT, **options)
    planned = login.act(many(dry_run=True), keep=False) if verb in CASCADING else []
    job_ids = [job_id for job_id, outcome in planned if outcome != "superseded"]
    children = _count_children(login, verb, job_ids)
    warnings = _warnings(login, verb, job_ids)
    rows = login.act(many(dry_run=False), keep=keep)
    changed = [job_id for job_id, outcome in rows if outcome != "superseded"]
    superseded = len(rows) - len(changed)
    notes = []
    if superseded:
        notes.append(f"Skipped: {plural(superseded, 'job')} superseded by a newer job with the same key or schedule.")
    if len(rows) == FILTER_LIMIT:
        notes.append(f"An action changes at most {FILTER_LIMIT:,} jobs. Repeat it for the rest.")
    return Result(changed, notes, children, warnings)


def _change_each(login: Login, verb: str, calls: Mapping[int, Call[str]], *, keep: bool) -> Result:
    """Use one transaction per job, so that a job that has finished meanwhile does not block the others."""
    if len(calls) > SELECTION_LIMIT:
        raise UsageError(f"You can select at most {SELECTION_LIMIT} jobs, or use a filter.")
    notes: list[str] = []
    changed: list[int] = []
    children = 0
    warnings = _warnings(login, verb, list(calls))
    for job_id, call in calls.items():
        own_children = _count_children(login, verb, [job_id]) if keep else 0
        try:
            outcome = login.act(call, keep=keep)
        except psycopg.Error as error:
            if len(calls) == 1 or error.sqlstate not in SKIPPED:
                raise
            notes.append(f"Skipped: {first_line(error)}.")
            continue
        if outcome in LEFT_ALONE:
            notes.append(f"Skipped: job {job_id} {LEFT_ALONE[outcome]}.")
        else:
            changed.append(job_id)
            children += own_children
    return Result(changed, notes, children if keep else _count_children(login, verb, changed), warnings)


def _count_children(login: Login, verb: str, job_ids: Sequence[int]) -> int:
    if verb not in CASCADING or not job_ids:
        return 0
    return login.act(operator.count_affected_children(verb, job_ids), keep=False)  # which may take longer than `ask`


def _warnings(login: Login, verb: str, job_ids: Sequence[int]) -> list[str]:
    lines = []
    if verb == "replay" and "explain_replay" in login.who.may:
        lines = replay_warnings(login.act(operator.explain_replay(job_ids), keep=False))
    elif verb in ABANDONING and (imports := login.act(operator.unfinished_imports(job_ids), keep=False)):
        lines = [import_warning(imports)]
    return [f"{line[0].upper()}{line[1:]}." for line in lines]


def _recover(login: Login, runners: Sequence[Any]) -> str:
    outcomes = [job.outcome for each in runners for job in login.act(recover_runner(each.runner_id, crashed=True))]
    pending, dead = outcomes.count("pending"), outcomes.count("dlq")
    said = [f"{plural(pending, 'job')} recovered."]
    if dead:
        said.append(f"{plural(dead, 'job')} had no attempt left, and moved to the dead letter queue.")
    if superseded := len(outcomes) - pending - dead:
        said.append(f"{plural(superseded, 'job')} superseded by a newer job with the same key or schedule.")
    return " ".join(said)


def _change_endpoint(login: Login, verb: str, fields: Mapping[str, str]) -> str:
    endpoint_id, reason = UUID(fields["endpoint"]), fields.get("reason") or None
    if verb == "enable-endpoint":
        return webhooks.describe_enabling(login.act(webhooks.enable_endpoint(endpoint_id, reason)))
    if verb == "resend-delivery":
        resent_id = int(fields["event"])
        resent = login.act(webhooks.resend_deliveries(endpoint_id, reason, event_id=resent_id))
        return webhooks.describe_resending(resent, resent_id)
    event_id = int(fields["event"]) if fields.get("event") else None
    warnings = webhooks.replay_warnings(endpoint_id, login.ask)
    count = login.act(webhooks.replay_deliveries(endpoint_id, event_id, reason))
    return " ".join([webhooks.describe_replay(count, endpoint_id, event_id, login.ask), *warnings])


def _send_signal(login: Login, verb: str, fields: Mapping[str, str]) -> str:
    key, value = fields["signal"], signal_value(fields.get("value", ""))
    options = {"tenant_id": job_of_signal(login, verb, fields).tenant_id, "replace": verb == "correct-signal"}
    is_first = login.act(operator.send_signal(key=key, json_text=value, actor_principal_id=None, **options))
    if options["replace"]:
        return f"Signal {key} was corrected. If the job is dead, replay it."
    return f"Signal {key} was sent." if is_first else f"Signal {key} had been sent already, and keeps its first value."


def _end_cool_down(login: Login, name: str, tenant: str, lock_key: str | None) -> str:
    """`tenant` is an ID, "none" for the jobs without a tenant, or "all" for the cool-down that covers every tenant."""
    tenant_id = None if tenant in ("all", "none") else UUID(tenant)
    if lock_key:
        ended = login.act(cool_downs.end_lock_key_cool_down(name, lock_key, tenant_id=tenant_id or UUID(int=0)))
        name = f"the lock key {lock_key} in {name}"
    else:
        ended = login.act(cool_downs.end_cool_down(name, tenant_id=tenant_id, per_tenant=tenant != "all"))
    return f"The cool-down of {name} was ended." if ended else f"The cool-down of {name} was already over."


def _change_kind(login: Login, verb: str, fields: Mapping[str, str]) -> str:
    kind = fields["job_kind"]
    if verb == "pause":
        hours = int(fields.get("hours") or 0)
        until = datetime.now(UTC) + timedelta(hours=hours) if hours else None
        reason = fields.get("reason") or None
        login.act(operator.pause_kind(job_kind=kind, until=until, reason=reason, actor_principal_id=None))
        return f"{kind} is paused {PAUSES.get(str(hours or ''), f'for {hours} hours')}."
    login.act(operator.resume_kind(job_kind=kind, actor_principal_id=None))
    return f"{kind} was resumed."


def _change_limits(login: Login, verb: str, fields: Mapping[str, str]) -> str:
    stored = _stored_limits(login, verb, fields)
    current = current_limits(login, verb, fields)
    changes = {name: fields[name] for name in current if fields.get(name, current[name]).strip() != current[name]}
    if not changes:
        return "Nothing was changed."
    if verb != "limit":
        notices = login.act_with_notices(limits.set_limits(stored.name, stored, changes))
        said = f"The limits of {stored.name} were changed."
        if joined := changes.get("shared_limit"):
            said += f" Its own limits and those of its tenants still apply, but cannot exceed {joined}."
        return " ".join([said, *notices])
    notices = login.act_with_notices(limits.set_tenant_limits(UUID(fields["tenant"]), stored.name, changes))
    if changes.keys() == {"max_running"}:
        said = f"This tenant's limit for {stored.name} is now {changes['max_running'] or 'the default'}."
    else:
        said = f"This tenant's limits for {stored.name} were changed."
    if stored.shared_limit:
        said += f" The shared limit {stored.shared_limit} applies as well."
    return " ".join([said, *notices])
