"""Sends or corrects the signal of a workflow."""

from hashlib import sha256
from typing import Any, Final

import psycopg

from jobrunner.admin.formatting import signal_value
from jobrunner.admin.queries import dashboard, operator
from jobrunner.admin.queries.effects import name_jobs
from jobrunner.errors import UsageError
from jobrunner.util.redaction import REDACTED
from jobrunner.web import links, side_effects
from jobrunner.web.formats import plural
from jobrunner.web.forms import Fields, Mistake, Preview, cause_of, sentence
from jobrunner.web.logins import Login

MOST_WAITERS: Final = 100  # where find_signal_waiters and explain_correction stop
SHOWN_CHARACTERS: Final = 300  # of the present value


def preview(login: Login, verb: str, fields: Fields) -> Preview:
    """List the jobs that wait for the signal."""
    job_ids = _waiters(login, fields, _waiting_job(login, fields))
    subject = f"this signal to {_counted(job_ids)}" if job_ids[1:] else "this signal"
    shared = [] if fields["signal"].startswith("job/") else side_effects.find(login, verb, [int(fields["job_id"])])
    warnings = [sentence(each.detail) for each in shared]
    return Preview(subject, job_ids, waiters=_summaries(login, job_ids), warnings=warnings, inputs={"value": ""})


def perform(login: Login, verb: str, fields: Fields, shown: Any) -> str:
    """Send the signal. It cannot leave out a job, so it raises Mistake if more jobs wait than were shown."""
    key, job = fields["signal"], _waiting_job(login, fields)
    if _has_more(_waiters(login, fields, job), shown):
        raise Mistake({"": "The signal was not sent, because more jobs wait for it now. Check the list."}, ["value"])
    is_first = _send(login, fields, tenant_id=job.tenant_id)
    return f"Signal {key} was sent." if is_first else f"Signal {key} had been sent already, and keeps its first value."


def preview_correction(login: Login, verb: str, fields: Fields) -> Preview:
    """Show the signal's present value, the jobs that would get a new one, and those that would not."""
    value, reached, others = _holders(login, fields)
    unreached = f"{name_jobs(others, links.job)}: already past this signal, and so not corrected"
    return Preview(
        f"this signal for {_counted(reached)}" if reached[1:] else "this signal",
        {"job_ids": reached, "value": _digest(value)},
        facts=[("Present value", value if len(value) <= SHOWN_CHARACTERS else f"{value[:SHOWN_CHARACTERS]}…")],
        waiters=_summaries(login, reached),
        warnings=[sentence(unreached)] if others else [],
        inputs={"value": "" if '"[redacted]"' in value else value},  # the mark would replace the secret
    )


def correct(login: Login, verb: str, fields: Fields, shown: Any) -> str:
    """Replace the value. Raises Mistake if that has changed since it was shown, or more jobs have it."""
    value, reached, _ = _holders(login, fields)
    if _digest(value) != shown["value"]:
        raise Mistake({"": "Nothing was changed, because the signal was corrected meanwhile. Check it."}, ["value"])
    if _has_more(reached, shown["job_ids"]):
        raise Mistake({"": "Nothing was changed, because more jobs have the signal now. Check the list."}, ["value"])
    jobs = _summaries(login, reached)
    _send(login, fields, tenant_id=jobs[0].tenant_id, replace=True)
    dead = sorted(job.job_id for job in jobs if job.status == "dlq")
    advice = f" Now replay {name_jobs(dead, links.job)}." if dead else ""
    return f"Signal {fields['signal']} was corrected.{advice}"


def _send(login: Login, fields: Fields, **options: Any) -> bool:
    try:
        text = signal_value(fields.get("value", ""))
        if REDACTED in fields["signal"]:
            by_job: dict[str, Any] = {"key": fields["signal"], "replace": options.get("replace")}
            return bool(login.act(operator.signal_job(int(fields["job_id"]), json_text=text, **by_job))["sent"])
        return login.act(operator.send_signal(key=fields["signal"], json_text=text, actor_principal_id=None, **options))
    except (UsageError, psycopg.Error) as error:
        raise Mistake({"value": cause_of(error)}, ["value"]) from error


def _waiting_job(login: Login, fields: Fields) -> Any:
    """Return the job that the fields name. Raises UsageError unless it waits for their signal."""
    job_id, key = int(fields["job_id"]), fields["signal"]
    signals = [row for row in login.ask(dashboard.job_workflow(job_id)) if row.type == "signal"]
    jobs = login.ask(dashboard.show_job(job_id))
    if jobs and (job_id, key, "waiting") in [(row.parent_id, row.name, row.status) for row in signals]:
        return jobs[0]
    raise UsageError(f"Job {job_id} is not waiting for the signal {key}. It may have been sent, or the wait has ended.")


def _waiters(login: Login, fields: Fields, job: Any) -> list[int]:
    if "find_signal_waiters" not in login.who.may:
        return []
    if REDACTED in fields["signal"]:
        return list(login.ask(operator.signal_job(job.job_id, key=fields["signal"], dry_run=True))["waiting"])
    return login.ask(operator.find_signal_waiters(key=fields["signal"], tenant_id=job.tenant_id)) or []


def _holders(login: Login, fields: Fields) -> tuple[str, list[int], list[int]]:
    """Return the value, the jobs that a correction reaches, and the others. Raises UsageError if it misses ours."""
    job_id, key = int(fields["job_id"]), fields["signal"]
    found = login.ask(operator.explain_correction(job_id=job_id, key=key, limit=MOST_WAITERS))
    if not found:
        raise UsageError(f"Job {job_id} has not received the signal {key}.")
    if not found[0].is_reached:
        raise UsageError(f"Job {job_id} is already past the signal {key}, so a correction would not reach it.")
    reached = [each.job_id for each in found if each.is_reached]
    return found[0].value, reached, [each.job_id for each in found if not each.is_reached]


def _summaries(login: Login, job_ids: list[int]) -> list[Any]:
    return (
        login.ask(dashboard.search_jobs({"job_ids": job_ids}, limit=len(job_ids), budget_seconds=0)) if job_ids else []
    )


def _counted(job_ids: list[int]) -> str:
    return plural(len(job_ids), "job") + (" or more" if len(job_ids) == MOST_WAITERS else "")


def _has_more(job_ids: list[int], shown: list[int]) -> bool:
    return len(shown) < MOST_WAITERS and not set(job_ids) <= set(shown)


def _digest(value: str) -> str:
    """A value may have 64 KiB, which is too much for a hidden field beside the new one."""
    return sha256(value.encode()).hexdigest()
