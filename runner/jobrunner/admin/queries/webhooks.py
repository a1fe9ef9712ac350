"""Queries about webhook endpoints and their deliveries. They need the built-in kinds."""

from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple
from uuid import UUID

from psycopg.types.json import Jsonb

from jobrunner.db.call import Call, Rows, function_call, value

COUNT_LIMIT: Final = 1000  # where mdm.list_webhook_endpoints stops counting
REPLAY_LIMIT: Final = 10_000  # the most that one call of mdm.replay_deliveries accepts
LIST_LIMIT: Final = 10_000  # the same for mdm.list_webhook_deliveries
DISABLED: Final = "The endpoint is disabled, and gets nothing until you enable it."
# What to say about each reason of mdm.list_webhook_holds.
HOLDS: Final = frozendict(
    {
        "kind disabled": "outbox_dispatch is disabled, so only its remaining jobs post. To stop those too, pause it.",
        "kind paused": "Nothing is sent while outbox_dispatch is paused.",
        "rate limited": "The tenant's deliveries wait for a rate.",
        "tenant held": "Nothing is sent while a limit or rate of 0 holds the tenant's webhooks.",
    }
)
WHY_NOT_DEAD: Final = frozendict(
    delivered="was delivered. To send it again, use `jobrunner webhooks resend`, or the endpoint's deliveries page",
    pending="is already waiting to be sent",
    failed="is already waiting for a retry",
)


class Resent(NamedTuple):
    """The result of mdm.resend_deliveries. Unless `cursor` is None, another call must continue from there."""

    deliveries: int
    cursor: dict[str, Any] | None
    endpoint_enabled: bool
    retention_cutoff: datetime | None


class Dead(NamedTuple):
    """How many dead deliveries a replay would send, and when the last of them died."""

    deliveries: int
    completed_by: str | None


def endpoints(
    limit: int, search: str = "", *, state: str = "", tenant_id: UUID | None = None, endpoint_id: UUID | None = None
) -> Call[list[Any]]:
    """List the endpoints, those with a problem first. `search` is part of an ID, a tenant's name or a visible URL.

    Those that get nothing until somebody acts come before the failing ones, of which an outage can make many.
    """
    return Call(
        """select endpoint_id, tenant_id, tenant_name, url, state, waiting, dead, last_error
           from mdm.list_webhook_endpoints()
           where strpos(lower(concat_ws(' ', endpoint_id, tenant_id, tenant_name, url)), lower(%(search)s)) > 0
             and %(state)s in ('', state)
             and (%(tenant_id)s::uuid is null or tenant_id = %(tenant_id)s)
             and (%(endpoint_id)s::uuid is null or endpoint_id = %(endpoint_id)s)
           order by array_position('{disabled,paused,failing,held}', state), dead desc, state = 'ok', tenant_name, url,
             endpoint_id
           limit %(limit)s""",
        list,
        {"limit": limit, "search": search, "state": state, "tenant_id": tenant_id, "endpoint_id": endpoint_id},
        named=True,
    )


def holds() -> Call[dict[UUID, list[str]]]:
    """Return the reasons that keep back each tenant's webhooks."""
    return Call("select tenant_id, array_agg(reason order by reason) from mdm.list_webhook_holds() group by 1", _by_id)


def _by_id(rows: Rows) -> dict[UUID, list[str]]:
    return {row[0]: row[1] for row in rows}


def backlogs() -> Call[list[Any]]:
    """Count the waiting deliveries of each tenant that has some, the longest backlog first."""
    return Call(
        """select tenant_id, tenant_name, sum(waiting)::bigint as waiting, bool_or(waiting = %(cap)s) as is_cut
           from mdm.list_webhook_endpoints()
           where waiting > 0
           group by tenant_id, tenant_name
           order by 3 desc, tenant_name""",
        list,
        {"cap": COUNT_LIMIT},
        named=True,
    )


def endpoint_url(endpoint_id: UUID) -> Call[str | None]:
    """Return the visible URL of an endpoint, or None, without counting any deliveries."""
    return Call("select (select url from mdm.shown_endpoints() where id = %(id)s)", value, {"id": endpoint_id})


def endpoint(endpoint_id: UUID) -> Call[list[Any]]:
    """Return an endpoint, or no row."""
    sql = """select endpoint_id, tenant_id, tenant_name, url, state, waiting
             from mdm.list_webhook_endpoints()
             where endpoint_id = %(endpoint_id)s"""
    return Call(sql, list, {"endpoint_id": endpoint_id}, named=True)


def find_endpoint(endpoint_id: UUID, ask: Callable[[Call[list[Any]]], Any]) -> Any:
    """Return an endpoint. Raises MJ002 if there is none, as the functions that change it do."""
    ask(deliveries(endpoint_id, 1))
    return ask(endpoint(endpoint_id))[0]


def deliveries(
    endpoint_id: UUID, limit: int, *, event_id: int | None = None, before: int | None = None
) -> Call[list[Any]]:
    """List an endpoint's deliveries, newest event first: all, that of one event, or those before an event."""
    return function_call(
        "list_webhook_deliveries",
        list,
        "event_id, event_type, object_type, object_id, status, attempts, response_status, last_error, created_at, "
        "case when isfinite(next_attempt_at) then next_attempt_at end as next_attempt_at, completed_at",
        endpoint_id=endpoint_id,
        event_id=event_id,
        limit=limit,
        options=Jsonb({"before_event_id": before}),
    )


def dead_deliveries(endpoint_ids: Sequence[UUID] | None, limit: int) -> Call[list[Any]]:
    """List the dead deliveries of some endpoints or of all, newest first."""
    return Call(
        """select event_id, endpoint_id, tenant_id, event_type, url, attempts, response_status, last_error,
             completed_at, (select t.tenant_name from mdm.v_job_tenant t where t.tenant_id = d.tenant_id) tenant_name
           from mdm.v_webhook_dlq d
           where %(endpoint_ids)s::uuid[] is null or endpoint_id = any (%(endpoint_ids)s::uuid[])
           order by completed_at desc, event_id desc
           limit %(limit)s""",
        list,
        {"endpoint_ids": None if endpoint_ids is None else list(endpoint_ids), "limit": limit},
        named=True,
    )


def count_dead(endpoint_id: UUID, event_id: int | None) -> Call[Dead]:
    """Count an endpoint's dead deliveries, or only that of one event, for a confirmation."""
    return Call(
        """select count(*), to_jsonb(max(completed_at)) #>> '{}'
           from (
             select completed_at
             from mdm.v_webhook_dlq
             where endpoint_id = %(endpoint_id)s and (%(event_id)s::bigint is null or event_id = %(event_id)s)
             order by event_id
             limit %(limit)s) d""",
        lambda rows: Dead._make(rows[0]),
        {"endpoint_id": endpoint_id, "event_id": event_id, "limit": REPLAY_LIMIT},
    )


def replay_counted(
    endpoint_id: UUID, event_id: int | None, dead: Dead, reason: str | None, actor_principal_id: UUID | None = None
) -> Call[int]:
    """Requeue the deliveries that `count_dead` has counted, unless they were replayed since, and count them."""
    return function_call(
        "resend_deliveries",
        lambda rows: _resent(rows).deliveries,
        endpoint_id=endpoint_id,
        event_id=event_id,
        since="-infinity" if event_id is None else None,
        options=Jsonb({"dead_only": True, "completed_by": dead.completed_by, "limit": dead.deliveries}),
        reason=reason,
        actor_principal_id=actor_principal_id,
    )


def replay_deliveries(
    endpoint_id: UUID, event_id: int | None, reason: str | None, actor_principal_id: UUID | None = None
) -> Call[int]:
    """Requeue an endpoint's dead deliveries, or only that of one event, and count them."""
    return function_call(
        "replay_deliveries",
        value,
        endpoint_id=endpoint_id,
        event_id=event_id,
        limit=REPLAY_LIMIT,
        reason=reason,
        actor_principal_id=actor_principal_id,
    )


def resend_deliveries(
    endpoint_id: UUID,
    reason: str | None,
    actor_principal_id: UUID | None = None,
    *,
    event_id: int | None = None,
    since: datetime | None = None,
    cursor: dict[str, Any] | None = None,
    completed_by: str | None = None,
) -> Call[Resent]:
    """Requeue an endpoint's completed delivery of one event, or the next batch of those since a time."""
    return function_call(
        "resend_deliveries",
        _resent,
        endpoint_id=endpoint_id,
        event_id=event_id,
        since=since,
        options=Jsonb({"cursor": cursor, "completed_by": completed_by}),
        reason=reason,
        actor_principal_id=actor_principal_id,
    )


def _resent(rows: Rows) -> Resent:
    found = value(rows)
    cutoff = found["retention_cutoff"] and datetime.fromisoformat(found["retention_cutoff"])
    return Resent(found["resent"], found["cursor"], found["endpoint_enabled"], cutoff)


def enable_endpoint(endpoint_id: UUID, reason: str | None, actor_principal_id: UUID | None = None) -> Call[bool]:
    """Enable an endpoint and lift its pause. Returns False if there was nothing to do."""
    return function_call(
        "enable_webhook_endpoint", value, endpoint_id=endpoint_id, reason=reason, actor_principal_id=actor_principal_id
    )


def describe_enabling(changed: bool, warnings: Sequence[str]) -> str:
    """Describe the result of enable_endpoint. `warnings` say what still keeps back its deliveries."""
    if warnings:
        return " ".join(["The endpoint is enabled." if changed else "It was enabled already.", *warnings])
    if changed:
        return "The endpoint is enabled, and gets its waiting deliveries."
    return "It was enabled already, and nothing was delayed."


def describe_replay(
    count: int, endpoint_id: UUID, event_id: int | None, ask: Callable[[Call[list[Any]]], Any], shown: int = 0
) -> str:
    """Describe the replay of `count` of the `shown` deliveries. If it did nothing, `ask` runs a query to see why."""
    said = f"{deliveries_text(count)} replayed."
    if count < shown:
        return f"{said} Skipped, because they were replayed or deleted meanwhile: {shown - count:,}."
    if count:
        return f"{said} Repeat this for the rest." if count == REPLAY_LIMIT else said
    if event_id is None:
        return f"{said} The endpoint has no dead deliveries."
    found = ask(deliveries(endpoint_id, 1, event_id=event_id))
    if found and found[0].created_at and found[0].status in WHY_NOT_DEAD:
        return f"{said} Event {event_id} {WHY_NOT_DEAD[found[0].status]}."
    return f"{said} Event {event_id} was not meant for this endpoint, or was deleted after its retention."


def delivery_warnings(endpoint_id: UUID, ask: Callable[[Call[Any]], Any]) -> list[str]:
    """Return a sentence for everything that keeps back an endpoint's deliveries."""
    said = {"disabled": DISABLED, "off": DISABLED, "paused": DISABLED.replace("disabled", "paused")}
    found = ask(endpoint(endpoint_id))
    own = [said[each.state] for each in found if each.state in said] or _backoff_warnings(endpoint_id, ask)
    return own + [warning for each in found for warning in hold_warnings(each.tenant_id, ask)]


def hold_warnings(tenant_id: UUID, ask: Callable[[Call[Any]], Any]) -> list[str]:
    """Return a sentence for everything that keeps back the deliveries of all of a tenant's endpoints."""
    return [HOLDS[reason] for reason in ask(holds()).get(tenant_id, ())]


def _backoff_warnings(endpoint_id: UUID, ask: Callable[[Call[list[Any]]], Any]) -> list[str]:
    """Return a sentence if the endpoint gets nothing for a while, as after a Retry-After."""
    sql = """select least(p.until, '9999-01-01') as until
             from mdm.list_webhook_deliveries(%(endpoint_id)s, null, 1)
             cross join lateral (select (details ->> 'paused_until')::timestamptz) p (until)
             where isfinite(p.until)"""
    return [
        f"Nothing is sent before {each.until.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC, because the endpoint is paused"
        " after a Retry-After or failures. Enabling it (Retry now) ends that pause."
        for each in ask(Call(sql, list, {"endpoint_id": endpoint_id}, named=True))
    ]


def describe_resending(resent: Resent, event_id: int | None, warnings: Sequence[str]) -> str:
    """Describe the result of resend_deliveries, for one event or for a whole range, with the `delivery_warnings`."""
    said = [f"{deliveries_text(resent.deliveries)} {'queued' if warnings else 'will be sent'} again."]
    if not resent.deliveries and event_id is not None:
        said.append(f"Event {event_id} is already waiting to be sent.")
    elif not resent.deliveries:
        said.append("The endpoint has no events from that period, or they are all still waiting.")
    if resent.retention_cutoff:
        cutoff = resent.retention_cutoff.astimezone().isoformat(" ", "seconds")
        said.append(f"Events from before {cutoff} may be missing, because their retention has ended.")
    return " ".join([*said, *warnings])


def deliveries_text(count: int, adjective: str = "") -> str:
    """Write a number of deliveries."""
    return f"{count:,} {adjective}{'delivery' if count == 1 else 'deliveries'}"
