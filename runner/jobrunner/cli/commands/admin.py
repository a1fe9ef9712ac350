"""The subcommands pause, resume, explain, stop and signal. Each calls one function of schema mdm."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import partial
from typing import Annotated

import typer

from jobrunner.cli.actions import one_by_one
from jobrunner.cli.common import Actor, AsJson, Dsn, JobId, JobIds, Reason, Yes, principal
from jobrunner.cli.job_output import show_reasons
from jobrunner.cli.output import cell, say
from jobrunner.cli.session import open_session
from jobrunner.cli.tenants import tenant_ids
from jobrunner.db.queries.operator import explain_job, pause_kind, resume_kind, send_signal, stop_job
from jobrunner.errors import UsageError
from jobrunner.formatting import instant, signal_value


def pause(
    kind: str,
    until: Annotated[
        str | None, typer.Option(help="When to resume: 2h (from now), or ISO 8601 with an offset. Default: never.")
    ] = None,
    reason: Reason = None,
    actor: Actor = None,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Pause a kind. Running jobs continue, and new jobs can still be enqueued."""
    when = instant(until) if until is not None else None
    if when is not None and when <= datetime.now(UTC):
        raise UsageError(f"{until} has passed: use a time in the future, or run `jobrunner resume {kind}`")
    call = pause_kind(job_kind=kind, until=when, reason=reason, actor_principal_id=principal(actor))
    with open_session(dsn, "mdm_admin") as session:
        session.run(call)
    said = f"{kind} is paused until {cell(when) if when else f'`jobrunner resume {kind}`'}"
    say(said, {"kind": kind, "state": "paused", "until": when}, as_json=as_json)


def resume(kind: str, actor: Actor = None, dsn: Dsn = None, as_json: AsJson = False) -> None:
    """Resume a paused kind."""
    with open_session(dsn, "mdm_admin") as session:
        session.run(resume_kind(job_kind=kind, actor_principal_id=principal(actor)))
    say(f"{kind} is open", {"kind": kind, "state": "open"}, as_json=as_json)


def explain(job: JobId, dsn: Dsn = None, as_json: AsJson = False) -> None:
    """Show every reason why a job is not running."""
    with open_session(dsn, "mdm_monitor") as session:
        reasons = session.run(explain_job(job_id=job))
    show_reasons(reasons, as_json=as_json)


def stop(
    jobs: JobIds,
    reason: Reason = None,
    actor: Actor = None,
    yes: Yes = False,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Cancel jobs by id. Their status becomes failed, and a running job's transaction is rolled back."""
    act = partial(stop_job, reason=reason, actor_principal_id=principal(actor))
    with open_session(dsn, "mdm_admin") as session:
        one_by_one(session, jobs, "stop", act, yes=yes, as_json=as_json)


def signal(
    key: str,
    value: Annotated[str | None, typer.Option(help="The JSON that the wait returns. Default: null.")] = None,
    tenant: Annotated[str | None, typer.Option(help="Tenant of the waiting jobs (name or id). Default: none.")] = None,
    actor: Actor = None,
    dsn: Dsn = None,
    as_json: AsJson = False,
    job: Annotated[int | None, typer.Option(min=1, max=2**63 - 1, help="The job whose own signal this is.")] = None,
    replace: Annotated[bool, typer.Option("--replace", help="Correct a value that has been sent.")] = False,
) -> None:
    """Send a signal to the jobs that wait for it, now or within 30 days. The first value wins."""
    send = partial(send_signal, key=key, json_text=signal_value(value or ""), actor_principal_id=principal(actor))
    with open_session(dsn, "mdm_producer") as session:
        tenant_id = None if tenant is None else tenant_ids(session, [tenant])[0]
        is_first = session.run(send(tenant_id=tenant_id, job_id=job, replace=replace))
    said = "was sent" if is_first else "had been sent already, and keeps its first value"
    if job is not None and not is_first:
        said = f"was not sent: job {job} has it already, is done or does not exist"
    say(f"signal {cell(key, cut=None)} {said}", {"key": key, "sent": is_first}, as_json=as_json)
