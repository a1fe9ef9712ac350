"""Sends or corrects the signal of a workflow."""

from __future__ import annotations

from typing import Any, Final

import psycopg

from jobrunner.db.queries import dashboard, operator
from jobrunner.errors import UsageError
from jobrunner.formatting import signal_value
from jobrunner.web.formats import plural
from jobrunner.web.forms import Fields, Mistake, Preview, cause_of
from jobrunner.web.logins import Login

STATUSES: Final = {"signal": "waiting", "correct-signal": "done"}  # what the signal has in the job's workflow
MOST_WAITERS: Final = 100  # where find_signal_waiters stops


def preview(login: Login, verb: str, fields: Fields) -> Preview:
    """List the jobs that wait for the signal."""
    job_ids = _waiters(login, verb, fields, _job(login, verb, fields))
    if not job_ids:
        return Preview("this signal", [], inputs={"value": ""})
    jobs = plural(len(job_ids), "job") + (" or more" if len(job_ids) == MOST_WAITERS else "")
    waiters = login.ask(dashboard.search_jobs({"job_ids": job_ids}, limit=len(job_ids), budget_seconds=0))
    return Preview(
        f"this signal to {jobs}" if job_ids[1:] else "this signal", job_ids, waiters=waiters, inputs={"value": ""}
    )


def perform(login: Login, verb: str, fields: Fields, shown: Any) -> str:
    """Send the signal. It cannot leave out a job, so it raises Mistake if more jobs wait than were shown."""
    key, job = fields["signal"], _job(login, verb, fields)
    job_ids = _waiters(login, verb, fields, job)
    if len(shown) < MOST_WAITERS and not set(job_ids) <= set(shown):
        raise Mistake({"": "The signal was not sent, because more jobs wait for it now. Check the list."}, ["value"])
    options = {"tenant_id": job.tenant_id, "replace": verb == "correct-signal"}
    try:
        value = signal_value(fields.get("value", ""))
        is_first = login.act(operator.send_signal(key=key, json_text=value, actor_principal_id=None, **options))
    except (UsageError, psycopg.Error) as error:
        raise Mistake({"value": cause_of(error)}, ["value"]) from error
    if options["replace"]:
        return f"Signal {key} was corrected. If the job is dead, replay it."
    return f"Signal {key} was sent." if is_first else f"Signal {key} had been sent already, and keeps its first value."


def _job(login: Login, verb: str, fields: Fields) -> Any:
    """Return the job that the fields name. Raises UsageError unless it waits for their signal, or has received it."""
    job_id, key = int(fields["job_id"]), fields["signal"]
    signals = [row for row in login.ask(dashboard.job_workflow(job_id)) if row.type == "signal"]
    jobs = login.ask(dashboard.show_job(job_id))
    if jobs and (job_id, key, STATUSES[verb]) in [(row.parent_id, row.name, row.status) for row in signals]:
        return jobs[0]
    if verb != "signal":
        raise UsageError(f"Job {job_id} has not received the signal {key}.")
    raise UsageError(f"Job {job_id} is not waiting for the signal {key}. It may have been sent, or the wait has ended.")


def _waiters(login: Login, verb: str, fields: Fields, job: Any) -> list[int]:
    if verb != "signal" or "find_signal_waiters" not in login.who.may:
        return []
    return login.ask(operator.find_signal_waiters(key=fields["signal"], tenant_id=job.tenant_id)) or []
