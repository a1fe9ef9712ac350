"""The `limit` command, which shows and changes concurrency limits and rates."""

from __future__ import annotations

from typing import Annotated, Final

import typer

from jobrunner.cli.common import Actor, AsJson, Dsn, principal
from jobrunner.cli.output import show
from jobrunner.cli.session import open_session
from jobrunner.cli.tenants import tenant_ids
from jobrunner.db.queries import limits
from jobrunner.errors import UsageError

HEAD: Final = ("scope", "tenant", "max_running", "max_rate", "burst")


def limit(
    kind: str,
    tenant: Annotated[str | None, typer.Option(help="Only this tenant's own limits, by name or id.")] = None,
    max_running: Annotated[str | None, typer.Option(help="Jobs at once. 0 holds a tenant's jobs.")] = None,
    max_rate: Annotated[str | None, typer.Option(help="Starts per unit of time, such as 14/s or 100/min.")] = None,
    max_running_per_tenant: Annotated[str | None, typer.Option(help="Jobs at once for each tenant.")] = None,
    max_rate_per_tenant: Annotated[str | None, typer.Option(help="The rate for each tenant.")] = None,
    burst: Annotated[str | None, typer.Option(help="With --tenant: how many jobs may start together.")] = None,
    actor: Actor = None,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Show or change the concurrency limits and rates of a kind, or of one tenant. The value "none" removes one."""
    options = {
        "max_running": max_running,
        "max_rate": max_rate,
        "max_running_per_tenant": max_running_per_tenant,
        "max_rate_per_tenant": max_rate_per_tenant,
        "burst": burst,
    }
    changes = {name: text for name, text in options.items() if text is not None}
    misplaced = changes.keys() - set(limits.KIND_LIMITS if tenant is None else limits.TENANT_LIMITS)
    if misplaced:
        remedy = "add --tenant" if tenant is None else "leave out --tenant"
        raise UsageError(f"--{min(misplaced).replace('_', '-')} does not apply here: {remedy}")
    with open_session(dsn, "mdm_admin" if changes else "mdm_monitor") as session:
        if not session.run(limits.kind_limits(kind)):
            raise UsageError(f"there is no kind named {kind}: `jobrunner kinds` lists them")
        chosen = [] if tenant is None else tenant_ids(session, [tenant])
        if changes and chosen:
            session.run(limits.set_tenant_limits(chosen[0], kind, changes, principal(actor)))
        elif changes:
            session.run(limits.set_kind_limits(kind, changes, principal(actor)))
        [shared] = session.run(limits.kind_limits(kind))
        own = [each for each in session.run(limits.tenant_limits(kind)) if not chosen or each.tenant_id in chosen]
    if (
        chosen
        and changes.keys() - {"max_running"}
        and not shared.max_rate_per_tenant
        and any(one.rps is not None for one in own)
    ):
        note = (
            "only Python runners enforce this rate, each by itself: set --max-rate-per-tenant for all workers together"
        )
        typer.echo(f"note: {note}", err=True)
    rows = [
        ("kind", None, shared.max_running, shared.max_rate, None),
        ("each tenant", None, shared.max_running_per_tenant, shared.max_rate_per_tenant, None),
        *(
            ("tenant", each.tenant_name or each.tenant_id, each.max_running, limits.format_rate(each.rps), each.burst)
            for each in own
        ),
    ]
    show(HEAD, rows, as_json=as_json)
