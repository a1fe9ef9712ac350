"""The subcommand `jobs`: list, show, retry and cancel jobs in any state."""

import json
import time
from contextlib import suppress
from enum import StrEnum
from functools import partial
from typing import Annotated, Any, Final

import typer
from psycopg.errors import InsufficientPrivilege

from jobrunner.admin.queries.operator import (
    explain_job,
    get_result_error,
    is_result_pending,
    job_history,
    list_jobs,
    retry_jobs,
    show_job,
    stop_jobs,
)
from jobrunner.api.polling import Pauses
from jobrunner.cli.actions import All, in_bulk
from jobrunner.cli.common import Actor, AsJson, Dsn, JobId, Reason, Yes, principal, seconds
from jobrunner.cli.filters import (
    After,
    Before,
    Error,
    Kind,
    Like,
    Limit,
    Task,
    Tenant,
    make_filter,
    warn_of_unknown_kind,
)
from jobrunner.cli.job_output import say_none, show_details, show_list
from jobrunner.cli.output import cell
from jobrunner.cli.session import open_session
from jobrunner.cli.workflows import successors, successors_of_done
from jobrunner.errors import JobrunnerError, UsageError

COLUMNS: Final = frozendict(
    id="job_id",
    kind="job_kind",
    task="task",
    tenant="tenant",
    status="status",
    at="at",
    attempts="attempts",
    last_error="last_error",
)

Status = StrEnum("Status", ["PENDING", "RUNNING", "DONE", "FAILED", "DLQ"])
Open = StrEnum("Open", ["PENDING", "RUNNING"])

group = typer.Typer(rich_markup_mode=None, help="Inspect, retry and cancel jobs.")


@group.command("list")
def list_them(
    kind: Kind = None,
    task: Task = None,
    status: Annotated[Status | None, typer.Option(case_sensitive=False, help="Only jobs in this state.")] = None,
    tenant: Tenant = None,
    after: After = None,
    before: Before = None,
    error: Error = None,
    like: Like = None,
    limit: Limit = 50,
    next_key: Annotated[
        str | None,
        typer.Option("--next", metavar="KEY", help="Show the next page, using the key that the previous page printed."),
    ] = None,
    dsn: Dsn = None,
    as_json: AsJson = False,
    needs_signal: Annotated[bool, typer.Option("--needs-signal", help="Only jobs that wait for a signal.")] = False,
) -> None:
    """List jobs, newest first. With --status, pending jobs are in run order and running jobs longest first."""
    filter = make_filter(kind, tenant, after, before, error, like, task) | ({"status": status.value} if status else {})
    filter |= {"needs_signal": True} if needs_signal else {}
    call = list_jobs(filter, limit=limit, before=page_key(next_key))
    with open_session(dsn, "mdm_monitor") as session:
        warn_of_unknown_kind(session, kind)
        found = session.run(call)
        continued = successors_of_done(session, found)
    jobs = [job for job in found if job.job_id is not None]
    show_list(jobs, COLUMNS, as_json=as_json, successors=continued)
    say_none(found, "no job matches")
    if len(found) == limit or len(jobs) < len(found):
        text = "more" if len(jobs) == len(found) else f"{found[-1].last_error.partition(':')[0]}; to continue"
        typer.echo(f"{text}: --next '{json.dumps(found[-1].key)}'", err=True)


@group.command("show")
def show_it(
    job: JobId,
    wait: Annotated[
        float | None,
        typer.Option(
            parser=seconds,
            metavar="DURATION",
            help="First wait up to this long for its end. Exit with 1 unless it is done.",
        ),
    ] = None,
    dsn: Dsn = None,
    as_json: AsJson = False,
    follow: Annotated[
        bool, typer.Option("--follow", help="Show or wait for the latest job of a workflow that continues.")
    ] = False,
) -> None:
    """Show one job with its payload, its history, and why it is not running."""
    pauses = Pauses(wait or 0)
    with open_session(dsn, "mdm_monitor") as session:
        while True:
            found = session.run(show_job(job_id=job))
            is_open = bool(found) and found[0].status in tuple(Open)
            continued_as = None if is_open else successors(session, [job]).get(job)
            if follow and continued_as is not None:
                job = continued_as
            elif is_open and (pause := pauses.next()):
                time.sleep(pause)
            else:
                break
        if wait is not None and found and found[0].status == "done":
            with suppress(InsufficientPrivilege):
                while session.run(is_result_pending(job_id=job)) and (pause := pauses.next()):
                    time.sleep(pause)
            found = session.run(show_job(job_id=job)) or found
        if not found:
            raise JobrunnerError(f"no job {job}: it never existed, was discarded, or was purged after its retention")
        reasons = session.run(explain_job(job_id=job))
        history = session.run(job_history(job_id=job))
        result_error = None
        with suppress(InsufficientPrivilege):  # a login with single grants still finds it among the reasons
            result_error = session.run(get_result_error(job_id=job))
    show_details(found[0], history, reasons, as_json=as_json, continued_as=continued_as, result_error=result_error)
    if wait is not None and result_error is not None:
        typer.echo(f"job {job} is done, but its result was not stored: {cell(result_error, cut=None)}", err=True)
    if wait is not None and continued_as is not None:
        typer.echo(f"job {job} continued as #{continued_as}: add --follow to wait for the final result", err=True)
    if wait is not None and found[0].status != "done":
        state = {"dlq": "is dead", "failed": "was cancelled"}.get(found[0].status, f"has not ended within {wait:g} s")
        raise JobrunnerError(f"job {job} {state}")


@group.command("stop", help="Another name for `jobrunner jobs cancel`.")
@group.command("cancel")
def cancel_them(
    kind: Kind = None,
    task: Task = None,
    status: Annotated[
        Open | None, typer.Option(case_sensitive=False, help="Only jobs in this state. Default: both.")
    ] = None,
    tenant: Tenant = None,
    error: Error = None,
    like: Like = None,
    every: All = False,
    limit: Limit = 1000,
    reason: Reason = None,
    actor: Actor = None,
    yes: Yes = False,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Cancel pending and running jobs by filter, after confirmation. To cancel by id, use `jobrunner cancel`."""
    filter = _selection(make_filter(kind, tenant, error=error, like=like, task=task), every=every)
    filter |= {"status": status.value} if status else {}
    act = partial(stop_jobs, reason=reason, actor_principal_id=principal(actor))
    with open_session(dsn, "mdm_admin") as session:
        in_bulk(session, filter, "stop", act, limit=limit, none="no unfinished job matches", yes=yes, as_json=as_json)


@group.command("retry")
def retry_them(
    kind: Kind = None,
    task: Task = None,
    tenant: Tenant = None,
    error: Error = None,
    like: Like = None,
    every: All = False,
    limit: Limit = 1000,
    reason: Reason = None,
    actor: Actor = None,
    yes: Yes = False,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """End the backoff of retrying jobs by filter, after confirmation. Other delayed jobs keep their time."""
    filter = _selection(make_filter(kind, tenant, error=error, like=like, task=task), every=every)
    act = partial(retry_jobs, reason=reason, actor_principal_id=principal(actor))
    with open_session(dsn, "mdm_admin") as session:
        in_bulk(session, filter, "retry", act, limit=limit, none="no retrying job matches", yes=yes, as_json=as_json)


def _selection(filter: dict[str, Any], *, every: bool) -> dict[str, Any]:
    """Return the filter of a bulk action. An empty one needs --all."""
    if not filter and not every:
        raise UsageError("no jobs selected: give a filter such as --kind, or --all")
    return filter | ({"all": True} if every else {})


def page_key(text: str | None) -> Any:
    """Read --next; raises UsageError."""
    try:
        return json.loads(text) if text is not None else None
    except ValueError:
        raise UsageError(f"--next {text!r} is not a key: copy it from the previous page, with its quotes") from None
