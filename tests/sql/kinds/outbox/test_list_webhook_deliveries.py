"""An endpoint's latest deliveries, as operators see them."""

from uuid import uuid4

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim_one, make_kind, make_tenant, refused, value
from factories.outbox import make_delivered, make_endpoint, make_event, store, take
from installed import bind_to_tenant


def listed(conn, endpoint_id, limit=None, **options):
    found = call(conn, "list_webhook_deliveries", endpoint_id=endpoint_id, limit=limit, options=Jsonb(options))
    return [row["event_id"] for row in found]


def test_monitor_sees_deliveries_in_every_state_without_their_payload(conn, connect, tenant):
    endpoint_id = make_endpoint(conn, tenant)
    events = [make_event(conn, tenant, payload={"name": "confidential"}) for _ in range(4)]
    claimed = claim_one(conn, "outbox_dispatch")
    delivered, failed, dead, _ = take(conn, claimed)
    store(conn, claimed, [delivered])
    store(conn, claimed, [failed], 500, "HTTP 500: busy")
    make_kind(conn, "outbox_dispatch", max_attempts=1)
    store(conn, claimed, [dead], 400, "HTTP 400: no")

    found = call(connect(role="mdm_monitor"), "list_webhook_deliveries", endpoint_id=endpoint_id)
    assert [row["event_id"] for row in found] == events[::-1]
    assert [(row["status"], row["attempts"], row["response_status"], row["last_error"]) for row in found] == [
        ("pending", 0, None, None),
        ("dlq", 1, 400, "HTTP 400: no"),
        ("failed", 1, 500, "HTTP 500: busy"),
        ("delivered", 1, 204, None),
    ]
    assert {(row["event_type"], row["object_type"], row["object_id"]) for row in found} == {
        ("entity.updated", "entity", "7")
    }
    assert [row["completed_at"] is None for row in found] == [True, False, True, False]
    assert [row["next_attempt_at"] is None for row in found] == [False, True, False, True]
    assert "confidential" not in str(found)


def test_next_attempt_allows_for_a_paused_or_disabled_endpoint(conn, tenant):
    endpoint_id = make_endpoint(conn, tenant)
    make_event(conn, tenant)
    take(conn, claim_one(conn, "outbox_dispatch"))
    next_attempt = "select next_attempt_at from mdm.list_webhook_deliveries(%s)"
    until = value(conn, "update mdm.aa_webhook_endpoint set paused_until = now() + '1 hour' returning paused_until")
    assert value(conn, next_attempt, endpoint_id) == until
    conn.execute("update mdm.aa_webhook_endpoint set enabled = false")
    assert value(conn, next_attempt, endpoint_id) is None


@pytest.mark.parametrize("count", [7, 2001], ids=["quiet", "busy"])
def test_pages_hold_each_delivery_of_the_endpoint_once(conn, tenant, count):
    ours, other = make_endpoint(conn, tenant), make_endpoint(conn, tenant)
    events = make_delivered(conn, ours, count)[::-1]
    [foreign] = make_delivered(conn, other, 1)
    assert listed(conn, ours) == events[:100]
    assert listed(conn, ours, 3) == events[:3]
    assert listed(conn, ours, 3, before_event_id=events[2]) == events[3:6]
    assert listed(conn, ours, 10_000, before_event_id=events[5]) == events[6:]
    assert len(call(conn, "list_webhook_deliveries", endpoint_id=ours, event_id=events[-1])) == 1
    assert call(conn, "list_webhook_deliveries", endpoint_id=ours, event_id=foreign) == []


def test_bound_login_lists_only_its_own_endpoints(conn, connect, tenant):
    ours, theirs = make_endpoint(conn, tenant), make_endpoint(conn, make_tenant(conn, "other"))
    events = make_delivered(conn, ours, 1)
    make_delivered(conn, theirs, 1)
    bind_to_tenant(conn, "test_mdm_monitor", tenant)
    monitor = connect(role="mdm_monitor")
    assert listed(monitor, ours) == events
    for endpoint_id in (theirs, uuid4()):
        with refused("MJ002"):
            listed(monitor, endpoint_id)


def test_misspelt_option_is_refused(conn, tenant):
    with refused("MJ005"):
        listed(conn, make_endpoint(conn, tenant), before=7)
