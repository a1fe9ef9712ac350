"""The subcommand `dlq`: list, show, replay and discard the jobs in the dead letter queue."""

from collections.abc import Callable
from functools import partial
from typing import Annotated, Any, Final

import typer

from jobrunner.admin.formatting import replay_warnings
from jobrunner.admin.queries import operator
from jobrunner.admin.queries.operator import (
    dead_jobs,
    discard_job,
    discard_jobs,
    group_dead_jobs,
    job_history,
    replay_job,
    replay_jobs,
    show_job,
)
from jobrunner.cli.actions import All, Outcomes, in_bulk, one_by_one
from jobrunner.cli.common import ID_MAX, Actor, AsJson, Dsn, JobId, Reason, Yes, principal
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
from jobrunner.cli.job_output import say_cut, say_none, show_details, show_list
from jobrunner.cli.output import cell, shell_word, show_columns, show_json
from jobrunner.cli.session import open_session
from jobrunner.cli.workflows import replay_notes
from jobrunner.db.call import Call
from jobrunner.db.session import Session
from jobrunner.errors import JobrunnerError, UsageError

NONE: Final = "no dead job matches"
COLUMNS: Final = frozendict(
    id="id",
    kind="job_kind",
    task="task",
    tenant="tenant",
    attempts="attempts",
    died="completed_at",
    last_error="last_error",
)

SomeIds = Annotated[
    list[int] | None,
    typer.Argument(metavar="[ID...]", min=1, max=ID_MAX, help="Job ids. Omit them to select jobs by filter."),
]

group = typer.Typer(rich_markup_mode=None, help="List, replay or discard the jobs in the dead letter queue.")


@group.command("list")
def list_jobs(
    kind: Kind = None,
    task: Task = None,
    tenant: Tenant = None,
    after: After = None,
    before: Before = None,
    error: Error = None,
    like: Like = None,
    grouped: Annotated[
        bool, typer.Option("--group", help="Count jobs by kind, task and error pattern. Pass a pattern to --like.")
    ] = False,
    limit: Limit = 50,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """List dead jobs, newest first."""
    filter = make_filter(kind, tenant, after, before, error, like, task)
    if grouped:
        _list_groups(filter, limit, dsn, as_json)
        return
    with open_session(dsn, "mdm_monitor") as session:
        warn_of_unknown_kind(session, kind)
        found = session.run(dead_jobs(_latest_ids(session, filter, limit)))
    say_none(found, NONE)
    show_list(found, COLUMNS, as_json=as_json)
    say_cut(found, limit)


@group.command("show")
def show_dead(job: JobId, dsn: Dsn = None, as_json: AsJson = False) -> None:
    """Show one dead job with its payload and history."""
    with open_session(dsn, "mdm_monitor") as session:
        found = session.run(show_job(job_id=job))
        if not found or found[0].status != "dlq":
            raise JobrunnerError(f"job {job} is not in the dead letter queue: see `jobrunner jobs show {job}`")
        history = session.run(job_history(job_id=job))
        warnings = replay_warnings(replay_notes(session, [job]))
    show_details(found[0], history, None, as_json=as_json, id=job, replay_warnings=warnings)
    if warnings and not as_json:
        typer.echo("\n".join(["", "before a replay:", *(cell(line, cut=None) for line in warnings)]))


def _add(verb: str, text: str, one: Callable[..., Call[str]], many: Callable[..., Call[Outcomes]]) -> None:
    """Add a subcommand that acts on dead jobs. It calls `one` for each id, or `many` for a filter."""

    @group.command(verb, help=f"{text} Asks for confirmation unless you pass --yes.")
    def act(
        jobs: SomeIds = None,
        kind: Kind = None,
        task: Task = None,
        tenant: Tenant = None,
        after: After = None,
        before: Before = None,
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
        audit = {"reason": reason, "actor_principal_id": principal(actor)}
        chosen = make_filter(kind, tenant, after, before, error, like, task) | ({"all": True} if every else {})
        if jobs and chosen:
            raise UsageError("ids cannot be combined with filters: use one or the other")
        if not jobs and not chosen:
            raise UsageError("no jobs selected: give ids, a filter such as --kind, or --all")
        with open_session(dsn, "mdm_admin") as session:
            if jobs:
                one_by_one(session, jobs, verb, partial(one, **audit), yes=yes, as_json=as_json)
            else:
                in_bulk(session, chosen, verb, partial(many, **audit), limit=limit, none=NONE, yes=yes, as_json=as_json)


_add("replay", "Retry dead jobs, with their attempts reset.", replay_job, replay_jobs)
_add("discard", "Permanently delete jobs. The audit log keeps their payloads.", discard_job, discard_jobs)


def _latest_ids(session: Session, filter: dict[str, Any], limit: int) -> list[int]:
    """Find the latest dead jobs that match, however many others have died since. One call scans only some."""
    job_ids: list[int] = []
    before = None
    while True:
        rows = session.run(operator.list_jobs(filter | {"status": "dlq"}, limit=limit - len(job_ids), before=before))
        job_ids += [row.job_id for row in rows if row.job_id is not None]
        if not rows or rows[-1].job_id is not None:
            return job_ids
        before = rows[-1].key


def _list_groups(filter: dict[str, Any], limit: int, dsn: str | None, as_json: bool) -> None:
    """Show how many dead jobs there are for each kind, task and error pattern."""
    with open_session(dsn, "mdm_monitor") as session:
        warn_of_unknown_kind(session, filter.get("job_kind"))
        groups = session.run(group_dead_jobs(filter))
    say_none(groups, NONE)
    if as_json:
        show_json([each._asdict() for each in groups[:limit]])
    else:
        _show_groups(groups, limit)
    if len(groups) > limit:
        typer.echo(f"only the largest {limit:,} of {len(groups):,} groups are shown: raise --limit", err=True)
    if before := operator.uncounted_before(groups):
        counted = f"only the latest {operator.COUNTED_DEAD_JOBS:,} matching jobs are counted"
        typer.echo(f"{counted}: for older ones, pass --before {before}", err=True)


def _show_groups(groups: list[Any], limit: int) -> None:
    """Print each pattern whole and quoted, because a part of it can be the pattern of another group."""
    shared_kinds = {each.job_kind for each in groups if each.task}
    head = ["jobs", "kind", *(["task"] if shared_kinds else []), "tenants", "last", "error"]
    rows = []
    for each in groups[:limit]:
        # A job that names no task goes by its kind. Without that filter, its group would take the kind's tasks along.
        task = each.task or (each.job_kind if each.job_kind in shared_kinds else None)
        tasks = [task] if shared_kinds else []
        rows.append([each.jobs, each.job_kind, *tasks, each.tenants, each.last_at, shell_word(each.similar_error)])
    show_columns(head, rows, cut=None)
