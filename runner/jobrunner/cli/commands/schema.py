"""The commands that change the schema."""

from __future__ import annotations

import os
import textwrap
from collections import Counter
from typing import Annotated

import typer

from jobrunner import schema
from jobrunner.cli.actions import confirmed
from jobrunner.cli.common import AsJson, Dsn
from jobrunner.cli.output import show_json
from jobrunner.db.dsn import resolve_dsn
from jobrunner.errors import SchemaError


def migrate(
    dsn: Dsn = None,
    check: Annotated[bool, typer.Option("--check", help="Change nothing, and show what is pending.")] = False,
    engine: Annotated[
        bool, typer.Option("--engine", help="Install the engine alone, without the kinds of a master data platform.")
    ] = False,
    no_roles: Annotated[
        bool,
        typer.Option(
            "--no-roles", help="Install the engine without creating roles: this login owns it. Upgrades remember this."
        ),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Install or upgrade schema mdm. Needs a direct connection, not a pooler."""
    where = resolve_dsn(dsn, os.environ)
    report = (schema.check if check else schema.migrate)(where, engine_only=engine, no_roles=no_roles)
    found = f"{len(report.migrations)} migrations, {len(report.changed)} changed files"
    if as_json:
        show_json({"version": schema.SCHEMA_VERSION, "migrations": report.migrations, "changed": report.changed})
    elif report.current:
        typer.echo(f"schema mdm is up to date (version {schema.SCHEMA_VERSION}, {report.files} files)")
    elif not check:
        typer.echo(f"schema mdm is at version {schema.SCHEMA_VERSION}: applied {found}")
    if check and not report.current:
        flags = (" --engine" if engine else "") + (" --no-roles" if no_roles else "")
        raise SchemaError(f"pending: {found}: run `jobrunner migrate{flags}`")


def uninstall(
    dsn: Dsn = None,
    yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.", allow_from_autoenv=False)
    ] = False,
) -> None:
    """Remove mdm jobs and its job history from the database. Refuses while jobs are pending or running."""
    where = resolve_dsn(dsn, os.environ)
    _show_removal(schema.uninstall(where, dry_run=True))
    if yes or confirmed("Remove all of this?"):
        schema.uninstall(where)
        typer.echo("mdm jobs was removed from this database")


def _show_removal(plan: schema.Removal) -> None:
    kinds = Counter(item.kind for item in plan.removed if item.kind != "table")
    sections = {
        "jobs to delete": [f"{count} {status}" for status, count in plan.jobs.items()],
        "tables to drop": [item.name for item in plan.removed if item.kind == "table"],
        "also to drop": [f"{count} {kind}s" for kind, count in kinds.items()],
        "platform tables to keep": [item.name for item in plan.kept if item.kind == "table"],
    }
    for title, items in sections.items():
        typer.echo(textwrap.fill(f"{title}: {', '.join(items) or 'none'}", width=100, subsequent_indent="  "))
