"""The subcommands pause, resume, explain and stop. Each calls one function of schema mdm."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Annotated, Final, NamedTuple
from uuid import UUID

import psycopg
import typer

from jobrunner.cli.common import AsJson, Dsn, open_session
from jobrunner.cli.output import cell, say, show
from jobrunner.db.call import Call
from jobrunner.db.queries.operator import explain_job, get_job, pause_kind, resume_kind, stop_job
from jobrunner.db.session import Session
from jobrunner.errors import JobrunnerError, UsageError
from jobrunner.words import instant

ID_MAX: Final = 2**63 - 1
OURS: Final = "MJ"  # class of the SQLSTATEs that refuse a single job

JobId = Annotated[int, typer.Argument(metavar="ID", min=1, max=ID_MAX, help="Job id.")]
JobIds = Annotated[list[int], typer.Argument(metavar="ID...", min=1, max=ID_MAX, help="Job ids.")]
Reason = Annotated[str | None, typer.Option(help="Reason for the audit log.")]
Actor = Annotated[
    str | None, typer.Option(help="Principal id to record in the audit log. Default: the login's principal.")
]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]


class Outcome(NamedTuple):
    """What happened to a job; with a remedy if it was refused."""

    job_id: int
    outcome: str
    remedy: str | None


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
    show(["reason", "detail", "until"], reasons, as_json=as_json)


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


def one_by_one(
    session: Session, jobs: Sequence[int], verb: str, act: Callable[[int], Call[str]], *, yes: bool, as_json: bool
) -> None:
    """Show the jobs, ask, then act on each of them. Raises JobrunnerError if any is refused, or would be."""
    jobs = list(dict.fromkeys(jobs))
    if not yes:
        rehearsed = [_outcome(session.dry_run, job_id, act(job_id)) for job_id in jobs]
        if any(found.remedy for found in rehearsed):
            show(Outcome._fields, [found for found in rehearsed if found.remedy], as_json=as_json)
            raise JobrunnerError(f"nothing was changed: {_refused(rehearsed)}")
        gone = (None, None, "gone", None, None)
        states = [row for job_id in jobs for row in session.run(get_job(job_id=job_id)) or [(job_id, *gone)]]
        show(["job_id", "kind", "tenant", "status", "attempts", "last_error"], states, as_json=as_json)
        if not confirmed(f"{verb} {jobs_text(len(jobs))}?"):
            return
    outcomes = [_outcome(session.run, job_id, act(job_id)) for job_id in jobs]
    show(Outcome._fields, outcomes, as_json=as_json)
    if any(found.remedy for found in outcomes):
        raise JobrunnerError(_refused(outcomes))


def confirmed(question: str) -> bool:
    """Ask on a terminal; elsewhere say that --yes is needed."""
    if sys.stdin.isatty() and sys.stderr.isatty():
        return typer.confirm(question, err=True)
    typer.echo("nothing was changed: add --yes to confirm", err=True)
    return False


def principal(text: str | None) -> UUID | None:
    """Parse the id of a principal; raises UsageError."""
    try:
        return UUID(text) if text is not None else None
    except ValueError:
        raise UsageError(f"{text!r} is not the id of a principal: use a UUID, or leave --actor out") from None


def _outcome(run: Callable[[Call[str]], str], job_id: int, call: Call[str]) -> Outcome:
    """Act on one job; returns the outcome, or why the job was refused and the remedy."""
    try:
        return Outcome(job_id, run(call), None)
    except psycopg.Error as error:
        if not (error.sqlstate or "").startswith(OURS):
            raise
        said, hint = f"{error.diag.message_primary} [{error.sqlstate}]", error.diag.message_hint
        return Outcome(job_id, said, hint or "see `jobrunner explain`")


def _refused(outcomes: Sequence[Outcome]) -> str:
    """Say how many jobs were refused."""
    refused = sum(found.remedy is not None for found in outcomes)
    return f"{refused} of {jobs_text(len(outcomes))} refused: see the remedies above"


def jobs_text(count: int) -> str:
    """Write a number of jobs."""
    return f"{count} job" if count == 1 else f"{count} jobs"
