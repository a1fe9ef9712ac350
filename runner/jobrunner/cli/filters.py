"""The options that select jobs, as `jobs` and `dlq` have them."""

from difflib import get_close_matches
from typing import Annotated, Any, Final

import psycopg
import typer

from jobrunner.admin.formatting import instant
from jobrunner.db.queries.producer import kind_states
from jobrunner.db.session import Session
from jobrunner.errors import UsageError

PLATFORM: Final = "platform"
LIMIT_MAX: Final = 10_000  # jobs per call

Kind = Annotated[str | None, typer.Option("--kind", metavar="KIND", help="Only jobs of this kind.")]
Task = Annotated[
    str | None, typer.Option(metavar="NAME", help="Only jobs of the Django or Celery task with this full name.")
]
Tenant = Annotated[
    str | None,
    typer.Option(
        "--tenant", metavar="TENANT", help="Only jobs of this tenant (name or id), or `platform` for jobs without one."
    ),
]
After = Annotated[
    str | None,
    typer.Option(
        metavar="TIME", help="Only jobs finished at or after this time: 2h (ago), or ISO 8601 with an offset."
    ),
]
Before = Annotated[
    str | None,
    typer.Option(metavar="TIME", help="Only jobs finished before this time: 2h (ago), or ISO 8601 with an offset."),
]
Error = Annotated[str | None, typer.Option(metavar="TEXT", help="Only jobs whose last error contains this text.")]
Like = Annotated[
    str | None, typer.Option(metavar="TEXT", help="Only jobs with this error, ignoring addresses, ids and numbers.")
]
Limit = Annotated[int, typer.Option(metavar="N", min=1, max=LIMIT_MAX, help="Maximum number of jobs.")]


def make_filter(
    kind: str | None = None,
    tenant: str | None = None,
    after: str | None = None,
    before: str | None = None,
    error: str | None = None,
    like: str | None = None,
    task: str | None = None,
) -> dict[str, Any]:
    """Turn the options into a filter for the SQL functions; raises UsageError."""
    if error == "":
        raise UsageError("--error is empty, which would match every job: give a part of the error, or leave it out")
    given = {
        "job_kind": kind,
        "task": task,
        "tenant": tenant if tenant != PLATFORM else None,
        "completed_after": instant(after, past=True).isoformat() if after is not None else None,
        "completed_before": instant(before, past=True).isoformat() if before is not None else None,
        "last_error": error,
        "similar_error": like,
    }
    filter = {key: value for key, value in given.items() if value is not None}
    for value in filter.values():
        value.encode()  # reports undecodable arguments, which JSON would escape and pass on
    return filter | ({"tenant_id": None} if tenant == PLATFORM else {})


def warn_of_unknown_kind(session: Session, kind: str | None) -> None:
    """Warn if --kind names no registered kind: an empty result would hide the typo."""
    if kind is None:
        return
    try:
        known = session.run(kind_states())
    except psycopg.errors.InsufficientPrivilege:  # the login may have been granted single functions only
        return
    if kind in known:
        return
    by_lowercase = {name.lower(): name for name in known}
    similar = get_close_matches(kind.lower(), by_lowercase, 1)
    remedy = f"did you mean {by_lowercase[similar[0]]}?" if similar else "`jobrunner status --all` lists the kinds"
    typer.echo(f"unknown job kind {kind!r}: {'--kind takes one kind' if ',' in kind else remedy}", err=True)
