"""The `cool-downs` command, which lists and ends cool-downs."""

from typing import Annotated, Any

import typer

from jobrunner.cli.common import Actor, AsJson, Dsn, principal
from jobrunner.cli.output import say, show, show_json
from jobrunner.cli.session import open_session
from jobrunner.cli.tenants import tenant_ids
from jobrunner.db.queries.cool_downs import end_cool_down, end_lock_key_cool_down, list_cool_downs
from jobrunner.errors import UsageError


def cool_downs(
    name: Annotated[str | None, typer.Argument(help="A kind or shared limit. Default: all.")] = None,
    tenant: Annotated[
        str | None, typer.Option("--tenant", metavar="TENANT", help="Only for this tenant (name or id).")
    ] = None,
    lock_key: Annotated[str | None, typer.Option(metavar="KEY", help="Only for this lock key.")] = None,
    end: Annotated[bool, typer.Option("--end", help="Let the jobs start now, even repeatedly throttled ones.")] = False,
    actor: Actor = None,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """List or end the cool-downs that handlers have started with RateLimited."""
    if end and name is None:
        raise UsageError("--end needs the name of a kind or shared limit: `jobrunner cool-downs` lists them")
    names = None if name is None else [name]
    with open_session(dsn, "mdm_admin" if end else "mdm_monitor") as session:
        tenant_id = None if tenant is None else tenant_ids(session, [tenant])[0]
        ended = 0
        if end and name is not None and lock_key is not None:
            call = end_lock_key_cool_down(name, lock_key, tenant_id=tenant_id, actor_principal_id=principal(actor))
            ended = session.run(call)
        elif end and name is not None:
            ended = session.run(end_cool_down(name, tenant_id=tenant_id, actor_principal_id=principal(actor)))
        found = session.run(list_cool_downs(names, tenant_id=tenant_id, lock_key=lock_key))
    if end:
        left = "; one for all tenants is still in force" if any(not each.per_tenant for each in found) else ""
        if found and not left and lock_key is not None and tenant is not None:
            left = "; one for the whole tenant is still in force"
        say(f"cool-downs ended: {ended}{left}", {"name": name, "ended": ended}, as_json=as_json)
    elif as_json:
        show_json([{key: value for key, value in each._asdict().items() if key != "total"} for each in found])
    elif found:
        _show_table(found)
    elif lock_key is not None:
        typer.echo(f"no cool-down covers the lock key {lock_key}")
    else:
        typer.echo(
            "there are no cool-downs" if name is None else f"no kind or shared limit named {name} is cooling down"
        )


def _show_table(found: list[Any]) -> None:
    head = ["limit", "tenant", "started", "ends", "job", "reason"]
    rows = [[each.limit_name, _scope(each), each.started_at, each.ends_at, each.job_id, each.reason] for each in found]
    if any(each.lock_key for each in found):
        head.insert(2, "lock key")
        for row, each in zip(rows, found, strict=True):
            row.insert(2, each.lock_key or "(all)")
    show(head, rows)


def _scope(cool_down: Any) -> str:
    if not cool_down.per_tenant:
        return "(all)"
    return str(cool_down.tenant_name or cool_down.tenant_id or "(none)")
