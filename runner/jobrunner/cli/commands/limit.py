"""The `limit` command, which shows and changes concurrency limits and rates."""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Final
from uuid import UUID

import typer
from psycopg.errors import Diagnostic

from jobrunner.admin.queries import limits
from jobrunner.admin.queries.limit_gaps import LimitGaps, limit_gaps
from jobrunner.cli.common import Actor, AsJson, Dsn, principal
from jobrunner.cli.output import say, show
from jobrunner.cli.session import open_session
from jobrunner.cli.tenants import tenant_ids
from jobrunner.db.session import Session
from jobrunner.errors import UsageError

HEAD: Final = ("scope", "tenant", "max_running", "max_rate", "burst")


def limit(
    kind: Annotated[
        str | None, typer.Argument(help="A kind or shared limit. Without one, the shared limits are listed.")
    ] = None,
    tenant: Annotated[
        str | None, typer.Option("--tenant", metavar="TENANT", help="Only this tenant's own limits, by name or id.")
    ] = None,
    max_running: Annotated[str | None, typer.Option(metavar="N", help="Jobs at once. 0 holds a tenant's jobs.")] = None,
    max_rate: Annotated[
        str | None, typer.Option(metavar="RATE", help="Starts per unit of time, such as 14/s or 100/min.")
    ] = None,
    max_running_per_tenant: Annotated[
        str | None, typer.Option(metavar="N", help="Jobs at once for each tenant.")
    ] = None,
    max_rate_per_tenant: Annotated[str | None, typer.Option(metavar="RATE", help="The rate for each tenant.")] = None,
    burst: Annotated[
        str | None, typer.Option(metavar="N", help="How many jobs may start together under --max-rate.")
    ] = None,
    burst_per_tenant: Annotated[str | None, typer.Option(metavar="N", help="The burst for each tenant.")] = None,
    max_running_per_lock_key: Annotated[
        str | None,
        typer.Option(metavar="N", help='Jobs at once with the same lock key. "none" restores the default of 1.'),
    ] = None,
    max_rate_per_lock_key: Annotated[
        str | None, typer.Option(metavar="RATE", help="The rate for each lock key.")
    ] = None,
    burst_per_lock_key: Annotated[str | None, typer.Option(metavar="N", help="The burst for each lock key.")] = None,
    shared_limit: Annotated[
        str | None, typer.Option(metavar="NAME", help="Let the kind join this shared limit.")
    ] = None,
    create: Annotated[bool, typer.Option("--create", help="Create this shared limit if it is missing.")] = False,
    drop: Annotated[bool, typer.Option("--drop", help="Delete this shared limit, which must have no kinds.")] = False,
    actor: Actor = None,
    dsn: Dsn = None,
    as_json: AsJson = False,
) -> None:
    """Show or change the limits of a kind or shared limit, or one tenant's limits. "none" removes a limit."""
    options = {
        "max_running": max_running,
        "max_rate": max_rate,
        "max_running_per_tenant": max_running_per_tenant,
        "max_rate_per_tenant": max_rate_per_tenant,
        "burst": burst,
        "burst_per_tenant": burst_per_tenant,
        "max_running_per_lock_key": max_running_per_lock_key,
        "max_rate_per_lock_key": max_rate_per_lock_key,
        "burst_per_lock_key": burst_per_lock_key,
        "shared_limit": shared_limit,
    }
    changes = {name: text for name, text in options.items() if text is not None}
    writes = bool(changes) or create or drop
    if kind is None and (writes or tenant is not None):
        raise UsageError("the name of a kind or shared limit is missing: write `jobrunner limit NAME ...`")
    if drop and (changes or create or tenant is not None):
        raise UsageError("--drop deletes the whole shared limit: leave out the other options")
    if tenant is not None and (
        misplaced := [*sorted(changes.keys() - set(limits.TENANT_LIMITS)), *["create"] * create]
    ):
        raise UsageError(f"--{misplaced[0].replace('_', '-')} does not apply here: leave out --tenant")
    with open_session(dsn, "mdm_admin" if writes else "mdm_monitor") as session:
        if kind is None:
            _list_shared_limits(session, as_json=as_json)
            return
        if drop:
            session.run(limits.drop_shared_limit(kind, principal(actor)))
            say(f"dropped shared limit {kind}", {"dropped": kind}, as_json=as_json)
            return
        stored = session.run(limits.limits_of(kind))
        if stored is None and not create:
            raise UsageError(
                f"there is no kind named {kind}, and no shared limit: `jobrunner kinds` and `jobrunner limit` list them"
            )
        chosen = [] if tenant is None else tenant_ids(session, [tenant])
        gaps = session.run(limit_gaps())
        if not (chosen and gaps.ignore_tenants(stored.job_kinds)):  # the notices say how the limit would be enforced
            session.connection().add_notice_handler(_print_note)
        if changes and chosen:
            _refuse_lone_burst(session, stored, chosen[0], changes)
            session.run(limits.set_tenant_limits(chosen[0], kind, changes, principal(actor)))
        elif writes:
            session.run(limits.set_limits(kind, stored, changes, principal(actor), is_shared=create))
        _show_limits(session, kind, chosen, as_json=as_json)
        _print_gaps(session, gaps, kind, chosen)


def _print_note(notice: Diagnostic) -> None:
    if notice.severity_nonlocalized == "NOTICE":
        typer.echo(f"note: {notice.message_primary}. {notice.message_hint}", err=True)


def _print_gaps(session: Session, gaps: LimitGaps, name: str, tenants: Sequence[UUID]) -> None:
    """Say where the tenants' limits that were shown have no effect."""
    stored = session.run(limits.limits_of(name))
    scopes = [stored, session.run(limits.limits_of(stored.shared_limit))] if stored.shared_limit else [stored]
    own = [each for scope in scopes for each in _own_limits(session, scope.name, tenants)]
    has_max_running = any(each.max_running for each in own) or any(each.max_running_per_tenant for each in scopes)
    for note in gaps.notes(stored.job_kinds, has_own_limit=bool(own), has_max_running=has_max_running):
        typer.echo(f"note: {note}", err=True)


def _own_limits(session: Session, name: str, tenants: Sequence[UUID]) -> list[Any]:
    return [own for own in session.run(limits.tenant_limits(name)) if not tenants or own.tenant_id in tenants]


def _list_shared_limits(session: Session, *, as_json: bool) -> None:
    rows = [
        (each.name, _kinds(each, as_json=as_json), *(getattr(each, name) for name in limits.LIMITS))
        for each in session.run(limits.shared_limits())
    ]
    show(("shared_limit", "kinds", *limits.LIMITS), rows, as_json=as_json)


def _refuse_lone_burst(session: Session, stored: Any, tenant_id: UUID, changes: Mapping[str, str]) -> None:
    """Raise UsageError for a burst where no rate applies, because set_tenant_limit would invent one."""
    if "burst" not in changes or "max_rate" in changes or stored.max_rate_per_tenant:
        return
    if all(own.tenant_id != tenant_id or own.rps is None for own in session.run(limits.tenant_limits(stored.name))):
        raise UsageError("this tenant has no rate that a burst could belong to: pass --max-rate too")


def _show_limits(session: Session, name: str, tenants: Sequence[UUID], *, as_json: bool) -> None:
    """Show a shared limit with its kinds, or a kind's own limits and then those that it shares."""
    stored = session.run(limits.limits_of(name))
    if stored.is_shared:
        first, *others = _rows(session, stored, tenants, "shared limit")
        rows = [(*first, _kinds(stored, as_json=as_json)), *((*row, None) for row in others)]
        show((*HEAD, "kinds"), rows, as_json=as_json)
        return
    rows = _rows(session, stored, tenants, "kind")
    if stored.shared_limit:
        shared = session.run(limits.limits_of(stored.shared_limit))
        rows += _rows(session, shared, tenants, f"shared limit {shared.name}", f" of {shared.name}")
    show(HEAD, rows, as_json=as_json)


def _rows(session: Session, stored: Any, tenants: Sequence[UUID], scope: str, of: str = "") -> list[tuple[Any, ...]]:
    per_key = (stored.max_running_per_lock_key, stored.max_rate_per_lock_key, stored.burst_per_lock_key)
    return [
        (scope, None, stored.max_running, stored.max_rate, stored.burst),
        (f"each tenant{of}", None, stored.max_running_per_tenant, stored.max_rate_per_tenant, stored.burst_per_tenant),
        *(
            (f"tenant{of}", own.tenant_name or own.tenant_id, own.max_running, limits.format_rate(own.rps), own.burst)
            for own in _own_limits(session, stored.name, tenants)
        ),
        *([(f"each lock key{of}", None, *per_key)] if any(per_key) else []),
    ]


def _kinds(shared: Any, *, as_json: bool) -> object:
    return shared.job_kinds if as_json else ", ".join(shared.job_kinds) or None
