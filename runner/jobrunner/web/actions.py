"""The table of all actions, and those on runners, kinds, cool-downs and schedules. confirmations.py runs them."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from math import inf
from typing import Any, Final, LiteralString, NamedTuple
from uuid import UUID

import psycopg

from jobrunner.admin.formatting import pause_effect, process
from jobrunner.admin.queries import confirmed, dashboard, effects, operator, tenants
from jobrunner.db.call import Call
from jobrunner.db.queries import cool_downs
from jobrunner.db.queries.supervisor import recover_runner
from jobrunner.errors import UsageError
from jobrunner.web import endpoint_actions, job_actions, limit_actions, side_effects, signal_actions
from jobrunner.web.formats import plural, timestamp
from jobrunner.web.forms import Fields, Mistake, Preview
from jobrunner.web.logins import Login

NOT_ALLOWED: Final = "This action needs a dashboard started with --changes and a login that has mdm_admin."
NOT_ALLOWED_MOUNTED: Final = "The application must allow you changes, and its dashboard login needs mdm_admin."
NOT_ALLOWED_BOUND: Final = (
    "All tenants share kinds and limits, so this action needs a login that is not bound to tenants."
)
PAUSES: Final = {"1": "for an hour", "24": "for a day", "": "until resumed"}
SAME_END: Final = "same"
SCHEDULE_RESULTS: Final = {
    "pause-schedule": "Schedule {name} is paused.",
    "resume-schedule": "Schedule {name} was resumed.",
    "run-schedule": "Schedule {name} enqueued job {result}.",
}
RUN_REFUSALS: Final = frozendict(
    MJ003="Schedule {name} cannot run, because its kind is disabled. Ask an administrator to enable the kind.",
    MJ004="The last job of schedule {name} has not finished, and runs may not overlap. Wait for it, or cancel it.",
)


@dataclass(frozen=True, slots=True)
class Action:
    """The label of an action, the SQL function that the login must be allowed to call, and its effect.

    `preview` and `perform` get the verb and the fields of the form. `perform` also gets `Preview.shown`, changes
    nothing beyond that, and describes its result.
    """

    label: str
    function: LiteralString
    effect: str
    preview: Callable[[Login, str, Fields], Preview]
    perform: Callable[[Login, str, Fields, Any], str]


class Pause(NamedTuple):
    """A kind's pause, as its form carries it."""

    end: float  # a POSIX timestamp, or infinity
    reason: str | None


def allowed(login: Login) -> set[str]:
    """Return the verbs that the dashboard and the database permit this login."""
    may_confirm = login.may_change and "put_value" in login.who.may
    return {verb for verb, action in ACTIONS.items() if may_confirm and action.function in login.who.may}


def not_allowed(login: Login, verb: str) -> str:
    """Say what an action needs."""
    if verb in ACTIONS and ACTIONS[verb].function in login.who.withheld:
        return NOT_ALLOWED_BOUND
    return NOT_ALLOWED_MOUNTED if login.user else NOT_ALLOWED


def _preview_recovery(login: Login, verb: str, fields: Fields) -> Preview:
    if fields.get("all"):
        runners = login.ask(operator.vanished_runners())
        subject = plural(len(runners), "runner")
    else:
        runners = [operator.vanished_runner(login.ask(operator.job_runners()), fields["runner"])]
        subject = process(runners[0].runner_id)
    facts = [(process(runner.runner_id), plural(runner.running, "job")) for runner in runners]
    runner_ids = [runner.runner_id for runner in runners]
    found = side_effects.find(login, verb, login.ask(effects.jobs_of_runners(runner_ids)))
    shown = {"runner_ids": runner_ids, "effects": effects.grave_effects(found)}
    return Preview(subject, shown, facts=facts, warnings=side_effects.warnings(found), is_empty=not runners)


def _recover(login: Login, verb: str, fields: Fields, shown: Any) -> str:
    runner_ids, notes = operator.still_silent(login.ask(operator.job_runners()), shown["runner_ids"])
    found = side_effects.find_again(login, verb, login.ask(effects.jobs_of_runners(runner_ids)), shown["effects"])
    outcomes = [job.outcome for each in runner_ids for job in login.act(recover_runner(each, crashed=True))]
    pending, dead = outcomes.count("pending"), outcomes.count("dlq")
    said = [f"{plural(pending, 'job')} recovered."]
    if dead:
        said.append(f"{plural(dead, 'job')} had no attempt left, and moved to the dead letter queue.")
    if superseded := len(outcomes) - pending - dead:
        said.append(f"{plural(superseded, 'job')} superseded by a newer job with the same key or schedule.")
    if dead:
        said += side_effects.results(login, [each for each in found if each.reason != "death"])
    return " ".join([*said, *notes])


def _preview_kind(login: Login, verb: str, fields: Fields) -> Preview:
    kind = fields["job_kind"]
    pause, facts = _present_pause(login.ask, kind)
    if verb == "resume":
        return Preview(kind, pause, facts=facts)
    effect = pause_effect(kind, stops_jobs=login.ask(operator.pause_stops_jobs(kind)))
    choices = {SAME_END: "keep the present end"} | PAUSES if pause else PAUSES
    inputs = {"hours": next(iter(choices)), "reason": (pause and pause.reason) or ""}
    return Preview(kind, pause, effect, facts, inputs=inputs, choices={"hours": choices})


def _present_pause(ask: dashboard.Ask, name: str) -> tuple[Pause | None, list[tuple[str, str]]]:
    """Return a kind's pause, and its description."""
    for kind in ask(dashboard.job_kinds()):
        if kind.job_kind == name and kind.paused:
            until = timestamp(kind.paused_until) if kind.paused_until else "resumed"
            text = f"until {until}: {kind.paused_reason}" if kind.paused_reason else f"until {until}"
            return Pause(_end(kind.paused_until), kind.paused_reason), [("Paused", text)]
    return None, []


def _end(until: datetime | None) -> float:
    return until.timestamp() if until else inf


def _check_pause(ask: dashboard.Ask, kind: str, shown: Pause | None, new_end: float | None) -> None:
    """Raise Mistake unless the pause is the one that was shown. `new_end` is None if the end stays.

    `extend_pause` may keep moving the end, so a later one passes unless the action would cut it short.
    """
    pause, _ = _present_pause(ask, kind)
    if pause is None:
        if new_end is None:
            cause = f"Nothing was changed, because {kind} is no longer paused. Confirm again to pause it."
            raise Mistake({"": cause}, ["reason"])
    elif pause != shown and not (shown and pause.reason == shown.reason and shown.end < pause.end <= (new_end or inf)):
        cause = f"Nothing was changed, because {kind} was paused meanwhile. Confirm again to override that pause."
        raise Mistake({"": cause}, ["hours", "reason"])


def _change_kind(login: Login, verb: str, fields: Fields, shown: Any) -> str:
    kind, reason, now = fields["job_kind"], fields.get("reason") or None, datetime.now(UTC)

    def change(call: Call[None], new_end: float | None) -> None:
        login.change_setting(kind, call, lambda ask: _check_pause(ask, kind, shown and Pause(*shown), new_end))

    if verb == "resume":
        change(operator.resume_kind(job_kind=kind, actor_principal_id=None), _end(now))
        return f"{kind} was resumed."
    if fields.get("hours") == SAME_END:
        change(operator.set_pause_reason(kind, reason), None)
        return f"{kind} stays paused, with the same end."
    hours = int(fields.get("hours") or 0)
    until = now + timedelta(hours=hours) if hours else None
    change(operator.pause_kind(job_kind=kind, until=until, reason=reason, actor_principal_id=None), _end(until))
    return f"{kind} is paused {PAUSES.get(str(hours or ''), f'for {hours} hours')}."


def _preview_cool_down(login: Login, verb: str, fields: Fields) -> Preview:
    return Preview("this cool-down")


def _end_cool_down(login: Login, verb: str, fields: Fields, shown: Any) -> str:
    """`tenant` is an ID, "none" for the jobs without a tenant, or "all" for the cool-down that covers every tenant."""
    name, tenant, lock_key = fields["cool_down"], fields["tenant"], fields.get("cooling_key")
    tenant_id = None if tenant in ("all", "none") else UUID(tenant)
    if lock_key:
        ended = login.act(cool_downs.end_lock_key_cool_down(name, lock_key, tenant_id=tenant_id or UUID(int=0)))
        name = f"the lock key {lock_key} in {name}"
    else:
        ended = login.act(cool_downs.end_cool_down(name, tenant_id=tenant_id, per_tenant=tenant != "all"))
    return f"The cool-down of {name} was ended." if ended else f"The cool-down of {name} was already over."


def _preview_schedule(login: Login, verb: str, fields: Fields) -> Preview:
    name, tenant_id = fields["schedule"], UUID(fields["tenant_id"]) if fields.get("tenant_id") else None
    for each in login.ask(dashboard.job_schedules(name, tenant_id=tenant_id)) if verb == "run-schedule" else ():
        is_open = not each.overlap and each.last_status in ("pending", "running")
        if is_open and (each.name, each.tenant_id) == (name, tenant_id):
            cause = f"Its job {each.last_job_id} has not ended, and runs may not overlap. Wait for it, or cancel it."
            return Preview(name, warnings=[cause], is_empty=True)
    return Preview(name, login.ask(confirmed.server_time()))


def _change_schedule(login: Login, verb: str, fields: Fields, shown: Any) -> str:
    tenant_id = UUID(fields["tenant_id"]) if fields.get("tenant_id") else None
    name, shown_at = fields["schedule"], shown and datetime.fromisoformat(shown)
    if verb == "resume-schedule" and shown_at and login.ask(tenants.last_pause(name, tenant_id, shown_at)):
        cause = f"Nothing was changed, because {name} was paused meanwhile. Confirm again to end that pause."
        raise Mistake({"": cause}, [])
    try:
        returned = login.act(dashboard.change_schedule(ACTIONS[verb].function, name, tenant_id))
    except psycopg.Error as error:
        if verb == "run-schedule" and error.sqlstate in RUN_REFUSALS:
            raise UsageError(RUN_REFUSALS[error.sqlstate].format(name=name)) from error
        raise
    return SCHEDULE_RESULTS[verb].format(name=name, result=returned)


ON_JOBS: Final = (job_actions.preview, job_actions.perform)
ON_SIGNAL: Final = (signal_actions.preview, signal_actions.perform)
ON_LIMITS: Final = (limit_actions.preview, limit_actions.perform)
ON_ENDPOINT: Final = (endpoint_actions.preview, endpoint_actions.perform)
ON_RUNNERS: Final = (_preview_recovery, _recover)
ON_KIND: Final = (_preview_kind, _change_kind)
ON_COOL_DOWN: Final = (_preview_cool_down, _end_cool_down)
ON_SCHEDULE: Final = (_preview_schedule, _change_schedule)
ACTIONS: Final[dict[str, Action]] = {
    "replay": Action(
        "Replay",
        "replay_job",
        "A replayed job runs with its attempts reset, and does not repeat its own saved steps.",
        *ON_JOBS,
    ),
    "discard": Action(
        "Discard", "discard_job", "A discarded job is deleted. The audit log keeps its payload.", *ON_JOBS
    ),
    "stop": Action("Cancel", "stop_job", "A cancelled job runs again only if you replay it.", *ON_JOBS),
    "run": Action(
        "Run", "run_job_now", "A delayed or sleeping job becomes due now. Pauses and limits still apply.", *ON_JOBS
    ),
    "retry": Action(
        "Retry", "retry_jobs", "Jobs that are waiting for a retry run now. Other jobs keep their time.", *ON_JOBS
    ),
    "signal": Action("Send", "send_signal", "Every job of this tenant that waits for it gets the value.", *ON_SIGNAL),
    "correct-signal": Action(
        "Correct",
        "put_signal",
        "The jobs below get the new value at their next retry or replay. A running job gets it only at a replay.",
        signal_actions.preview_correction,
        signal_actions.correct,
    ),
    "recover": Action(
        "Recover",
        "recover_runner",
        "Other runners take over its jobs. If it is still alive, they may run twice.",
        *ON_RUNNERS,
    ),
    "pause": Action("Pause", "pause_kind", "No more jobs of this kind will start.", *ON_KIND),
    "resume": Action("Resume", "resume_kind", "Runners will start jobs of this kind again.", *ON_KIND),
    "limit": Action(
        "Limit", "set_tenant_limit", "Applies to this tenant's jobs only. Empty means the default.", *ON_LIMITS
    ),
    "limit-kind": Action(
        "Limit", "set_job_kind", "Applies across all runners, at once. Empty means no limit.", *ON_LIMITS
    ),
    "limit-shared": Action(
        "Limit", "set_shared_limit", "Applies to all its kinds together. Empty means no limit.", *ON_LIMITS
    ),
    "end-cool-down": Action(
        "End",
        "end_cool_down",
        "Its jobs start again now. If they are throttled again, a new cool-down begins.",
        *ON_COOL_DOWN,
    ),
    "pause-schedule": Action(
        "Pause", "pause_schedule", "The schedule enqueues no jobs until you resume it.", *ON_SCHEDULE
    ),
    "resume-schedule": Action("Resume", "resume_schedule", "The schedule continues with its next run.", *ON_SCHEDULE),
    "run-schedule": Action(
        "Run", "run_schedule", "Enqueues one job now. The next regular run is not affected.", *ON_SCHEDULE
    ),
    "enable-endpoint": Action(
        "Enable",
        "enable_webhook_endpoint",
        "The endpoint's own pause ends, and its waiting deliveries become due.",
        *ON_ENDPOINT,
    ),
    "replay-deliveries": Action(
        "Replay",
        "resend_deliveries",
        "Dead deliveries are queued again, with a new set of attempts.",
        *ON_ENDPOINT,
    ),
    "resend-delivery": Action(
        "Resend",
        "resend_deliveries",
        "The event keeps its webhook-id, so a consumer that remembers it may ignore it.",
        *ON_ENDPOINT,
    ),
}
