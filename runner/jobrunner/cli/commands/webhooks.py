"""The `webhooks` commands, which list and enable endpoints, and list and replay dead deliveries."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Final
from uuid import UUID

import typer
from psycopg.errors import UndefinedFunction, UndefinedTable

from jobrunner.cli.actions import confirmed
from jobrunner.cli.common import ID_MAX, Actor, AsJson, Dsn, Reason, Yes, principal
from jobrunner.cli.job_output import say_cut, say_none, show_list
from jobrunner.cli.output import say
from jobrunner.cli.session import open_session
from jobrunner.db.queries import webhooks
from jobrunner.db.session import Session
from jobrunner.errors import UsageError

ENDPOINT_COLUMNS: Final = {
    "endpoint": "endpoint_id",
    **{name: name for name in ("tenant", "url", "state", "waiting", "dead", "last_error")},
}
DEAD_COLUMNS: Final = {
    "endpoint": "endpoint_id",
    "event": "event_id",
    "type": "event_type",
    "died": "completed_at",
    "last_error": "last_error",
}

Limit = Annotated[int, typer.Option(min=1, max=ID_MAX, help="Maximum number of rows.")]

group = typer.Typer(rich_markup_mode=None, help="List or enable webhook endpoints, and list or replay dead deliveries.")


@group.command("list")
def list_endpoints(limit: Limit = 50, dsn: Dsn = None, as_json: AsJson = False) -> None:
    """List endpoints, those with a problem first. Counts stop at 1,000."""
    with _webhook_session(dsn, "mdm_monitor") as session:
        found = session.run(webhooks.endpoints(limit))
    say_none(found, "there are no webhook endpoints")
    show_list(found, ENDPOINT_COLUMNS, as_json=as_json)
    say_cut(found, limit)
    if any(webhooks.COUNT_LIMIT in (each.waiting, each.dead) for each in found):
        typer.echo(f"counts stop at {webhooks.COUNT_LIMIT:,}: there may be more deliveries", err=True)


@group.command("dead")
def list_dead(
    endpoint: Annotated[UUID | None, typer.Argument(help="Endpoint id. Default: all endpoints.")] = None,
    limit: Limit = 50,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """List dead deliveries, newest first."""
    with _webhook_session(dsn, "mdm_monitor") as session:
        found = session.run(webhooks.dead_deliveries(endpoint, limit))
    say_none(found, "no dead delivery matches")
    show_list(found, DEAD_COLUMNS, as_json=as_json)
    say_cut(found, limit)


@group.command()
def replay(
    endpoint: Annotated[UUID, typer.Argument(help="Endpoint id, as `jobrunner webhooks list` shows it.")],
    event: Annotated[int | None, typer.Option(min=1, max=ID_MAX, help="Replay only this event.")] = None,
    reason: Reason = None,
    actor: Actor = None,
    yes: Yes = False,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Send up to 10,000 dead deliveries of an endpoint again. Asks for confirmation unless you pass --yes."""
    call = webhooks.replay_deliveries(endpoint, event, reason, principal(actor))
    with _webhook_session(dsn, "mdm_admin") as session:
        if yes or confirmed(f"replay {f'event {event}' if event else 'the dead deliveries'} to endpoint {endpoint}?"):
            count = session.run(call)
            say(webhooks.describe_replay(count), {"replayed": count}, as_json=as_json)


@group.command()
def enable(
    endpoint: Annotated[UUID, typer.Argument(help="Endpoint id, as `jobrunner webhooks list` shows it.")],
    reason: Reason = None,
    actor: Actor = None,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Enable an endpoint after a 410 response, or lift its pause, and send its waiting deliveries at once."""
    with _webhook_session(dsn, "mdm_admin") as session:
        changed = session.run(webhooks.enable_endpoint(endpoint, reason, principal(actor)))
    say(webhooks.describe_enabling(changed), {"endpoint": endpoint, "changed": changed}, as_json=as_json)


@contextmanager
def _webhook_session(dsn: str | None, role: str) -> Iterator[Session]:
    with open_session(dsn, role) as session:
        try:
            yield session
        except (UndefinedFunction, UndefinedTable):
            raise UsageError("the built-in kinds are not installed: run `jobrunner migrate` without --engine") from None
