"""The `status` command, which shows job counts and health warnings."""

import sys
from contextlib import suppress
from typing import Annotated, Final

import psycopg
import typer

from jobrunner.admin.queries.operator import job_health
from jobrunner.cli.common import AsJson, Dsn
from jobrunner.cli.output import show, show_json
from jobrunner.cli.session import open_session
from jobrunner.db.queries.cool_downs import list_cool_downs
from jobrunner.db.queries.producer import job_counts

COUNTED: Final = 10_000  # counting a large backlog exactly is slow


def status(
    every: Annotated[bool, typer.Option("--all", help="Include kinds without jobs on a terminal too.")] = False,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Show job counts and health warnings. Counts are capped at 10,000 unless you pass --json."""
    head = ["kind", "due", "later", "running", "done", "failed", "dlq", "state"]
    with open_session(dsn, "mdm_monitor") as session:
        counts, health = session.run(job_counts(limit=None if as_json else COUNTED)), None
        cooling = []
        with suppress(psycopg.errors.InsufficientPrivilege):  # a login that may count need not be a monitor
            health = session.run(job_health())
            cooling = session.run(list_cool_downs(limit=1))
    if as_json:
        kinds = [dict(zip(head, count, strict=True)) for count in counts]
        show_json({"kinds": kinds, "health": None if health is None else [line._asdict() for line in health]})
        return
    every = every or not sys.stdout.isatty()  # scripts look for the row of their kind
    shown = [count for count in counts if every or any(count[1:-1]) or count.state != "open"]
    if sys.stdout.isatty():  # scripts know the column by the name of the status
        head[head.index("failed")] = "cancelled"
    show(head, [[f"{cell}+" if cell == COUNTED else cell for cell in count] for count in shown])
    if not any(any(count[1:-1]) for count in counts):
        typer.echo("there are no jobs")
    warnings = [line for line in health or () if line.warning]
    if sys.stdout.isatty():
        typer.echo("")
    for line in health or ():
        if line.item == "workers" or (line.subject, line.item) == ("(server)", "standby"):
            typer.echo(f"{line.item}: {line.value}")
    if cooling:
        typer.echo(f"cool-downs: {cooling[0].total}, see `jobrunner cool-downs`")
    if warnings:
        show(["subject", "item", "value", "warning"], warnings)
    else:
        found = "not shown, the login is not a member of mdm_monitor" if health is None else "no warnings"
        typer.echo(f"health: {found}")
