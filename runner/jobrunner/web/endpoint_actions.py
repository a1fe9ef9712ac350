"""Enables a webhook endpoint, and sends its deliveries again."""

from typing import Any, Final
from uuid import UUID

from jobrunner.admin.queries import webhooks
from jobrunner.web.forms import Fields, Mistake, Preview
from jobrunner.web.logins import Login

PAUSED: Final = "An operator has paused this endpoint on purpose."


def preview(login: Login, verb: str, fields: Fields) -> Preview:
    """Show the endpoint's URL, and how many deliveries it will get."""
    endpoint_id, event_id = UUID(fields["endpoint"]), _event_id(verb, fields)
    endpoint = webhooks.find_endpoint(endpoint_id, login.ask)
    facts, inputs = [("URL", endpoint.url)], {"reason": ""}
    if verb == "enable-endpoint":
        waiting = f"{endpoint.waiting:,}{' or more' if endpoint.waiting >= webhooks.COUNT_LIMIT else ''}"
        facts.append(("Waiting deliveries", waiting))
        is_paused = endpoint.state == "paused"
        warnings = [*([PAUSED] if is_paused else []), *webhooks.hold_warnings(endpoint.tenant_id, login.ask)]
        return Preview("this endpoint", is_paused, facts=facts, warnings=warnings, inputs=inputs)
    warnings = webhooks.delivery_warnings(endpoint_id, login.ask)
    if verb == "resend-delivery":
        return Preview("this delivery", facts=facts, warnings=warnings, inputs=inputs)
    dead = login.ask(webhooks.count_dead(endpoint_id, event_id))
    subject = webhooks.deliveries_text(dead.deliveries, "dead ")
    return Preview(subject, dead, facts=facts, warnings=warnings, inputs=inputs, is_empty=not dead.deliveries)


def perform(login: Login, verb: str, fields: Fields, shown: Any) -> str:
    """Change the endpoint. A replay leaves out the deliveries that have died since the confirmation."""
    endpoint_id, event_id, reason = UUID(fields["endpoint"]), _event_id(verb, fields), fields.get("reason") or None
    if verb == "enable-endpoint":
        if not shown and webhooks.find_endpoint(endpoint_id, login.ask).state == "paused":
            cause = "Nothing was changed, because it was paused meanwhile. Confirm again to end that pause."
            raise Mistake({"": cause}, ["reason"])
        changed = login.act(webhooks.enable_endpoint(endpoint_id, reason))
        return webhooks.describe_enabling(changed, webhooks.delivery_warnings(endpoint_id, login.ask))
    if verb == "resend-delivery":
        resent = login.act(webhooks.resend_deliveries(endpoint_id, reason, event_id=event_id))
        return webhooks.describe_resending(resent, event_id, webhooks.delivery_warnings(endpoint_id, login.ask))
    dead = webhooks.Dead(*shown)
    count = login.act(webhooks.replay_counted(endpoint_id, event_id, dead, reason))
    warnings = webhooks.delivery_warnings(endpoint_id, login.ask)
    return " ".join([webhooks.describe_replay(count, endpoint_id, event_id, login.ask, dead.deliveries), *warnings])


def _event_id(verb: str, fields: Fields) -> int | None:
    return int(fields["event"]) if verb == "resend-delivery" or fields.get("event") else None
