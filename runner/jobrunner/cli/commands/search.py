"""The `jobs search` command, which finds jobs by key or payload."""

import json
from typing import Annotated, Final

import typer

from jobrunner.admin.queries.dashboard import search_jobs
from jobrunner.cli.commands.jobs import Status, group, page_key
from jobrunner.cli.common import AsJson, Dsn
from jobrunner.cli.filters import Kind, Limit, Task, Tenant, make_filter, warn_of_unknown_kind
from jobrunner.cli.job_output import say_none, show_list
from jobrunner.cli.session import open_session
from jobrunner.cli.workflows import successors_of_done
from jobrunner.errors import UsageError

BUDGET_SECONDS: Final = 10.0
COLUMNS: Final = frozendict(
    id="job_id",
    kind="job_kind",
    task="task",
    tenant="tenant",
    status="status",
    at="at",
    duration="duration_seconds",
    arguments="arguments",
)


@group.command()
def search(
    text: Annotated[
        str | None, typer.Argument(help="Part of an idempotency key, lock key or task name, or a whole payload value.")
    ] = None,
    key: Annotated[
        str | None, typer.Option("--key", metavar="KEY", help="Only jobs with this idempotency key.")
    ] = None,
    lock_key: Annotated[str | None, typer.Option(metavar="KEY", help="Only jobs with this lock key.")] = None,
    field: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME=VALUE", help="Only jobs with this payload field, such as order.id=7. Repeatable."),
    ] = None,
    kind: Kind = None,
    task: Task = None,
    status: Annotated[Status | None, typer.Option(help="Only jobs in this state.")] = None,
    tenant: Tenant = None,
    limit: Limit = 50,
    next_key: Annotated[
        str | None, typer.Option("--next", metavar="KEY", help="Continue from the key that a search printed.")
    ] = None,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Find jobs by idempotency key, lock key, task or payload. Redacted values never match.

    A search stops after 10 seconds and prints how to continue.
    """
    terms = {"text": text, "idempotency_key": key, "lock_key": lock_key, "payload": _payload(field), "status": status}
    filter = make_filter(kind, tenant, task=task)
    filter |= {name: term for name, term in terms.items() if term is not None}
    call = search_jobs(filter, limit=limit, before=page_key(next_key), budget_seconds=BUDGET_SECONDS)
    with open_session(dsn, "mdm_monitor") as session:
        warn_of_unknown_kind(session, kind)
        rows = session.run(call)
        continued = successors_of_done(session, rows)
    jobs = [row for row in rows if row.job_id is not None]
    show_list(jobs, COLUMNS, as_json=as_json, successors=continued)
    say_none(rows, "no job matches")
    if len(jobs) == limit or len(jobs) < len(rows):
        typer.echo(f"there may be more: --next '{json.dumps(rows[-1].key)}'", err=True)


def _payload(fields: list[str] | None) -> dict[str, str] | None:
    payload = {}
    for field in fields or ():
        name, equals, value = field.partition("=")
        if not name or not equals:
            raise UsageError(f"--field must be NAME=VALUE, such as order_id=4711, got {field!r}")
        payload[name] = value
    return payload or None
