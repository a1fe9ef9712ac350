"""Sending again what an endpoint has already got."""

from datetime import UTC, datetime, timedelta

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import audit, call, claim_one, make_kind, make_tenant, refused, rows, value
from factories.outbox import (
    compact,
    deliveries,
    due_jobs,
    make_delivered,
    make_endpoint,
    make_event,
    states,
    store,
    take,
    undispatched,
)
from installed import bind_to_tenant


@pytest.fixture
def endpoint_id(conn, tenant):
    return make_endpoint(conn, tenant)


def ago(hours):
    return datetime.now(UTC) - timedelta(hours=hours)


def resend(conn, endpoint_id, options=None, **arguments):
    [row] = call(conn, "resend_deliveries", endpoint_id=endpoint_id, options=Jsonb(options or {}), **arguments)
    return row["resend_deliveries"]


def test_event_goes_again_to_one_endpoint_with_the_same_id_and_body(conn, connect, tenant, endpoint_id):
    make_endpoint(conn, tenant)
    event = make_event(conn, tenant)
    claimed = claim_one(conn, "outbox_dispatch")
    first = take(conn, claimed)
    store(conn, claimed, first)

    result = resend(connect(role="mdm_admin"), endpoint_id, event_id=event, reason="lost")
    assert result == {"resent": 1, "cursor": None, "endpoint_enabled": True, "retention_cutoff": None}
    assert undispatched(conn) == 1
    assert due_jobs(conn) == 1
    [entry] = audit(conn, str(endpoint_id))
    assert entry["action"] == "job_replay"
    assert entry["payload"] == {"resent": True, "deliveries": 1, "event_id": event, "reason": "lost"}
    again = take(conn, claimed)
    assert again == [each for each in first if each["endpoint_id"] == endpoint_id]
    store(conn, claimed, again)
    assert undispatched(conn) == 0


def test_delivery_in_flight_is_left_to_its_post(conn, tenant, endpoint_id):
    event = make_event(conn, tenant)
    claimed = claim_one(conn, "outbox_dispatch")
    in_flight = take(conn, claimed)
    before = deliveries(conn)
    assert resend(conn, endpoint_id, event_id=event)["resent"] == 0
    assert resend(conn, endpoint_id, since=ago(1))["resent"] == 0
    assert deliveries(conn) == before
    assert audit(conn, str(endpoint_id)) == []
    assert store(conn, claimed, in_flight) == 1


def test_no_delivery_is_created(conn, tenant, endpoint_id):
    [event] = make_delivered(conn, make_endpoint(conn, tenant), 1)
    with refused("MJ002"):
        resend(conn, endpoint_id, event_id=event)
    assert resend(conn, endpoint_id, since=ago(1))["resent"] == 0
    assert states(conn) == ["delivered"]


def test_range_takes_delivered_and_dead_events_by_their_creation(conn, endpoint_id):
    _, dead, old, _ = make_delivered(conn, endpoint_id, 4)
    conn.execute("update mdm.aa_webhook_delivery set status = 'dlq' where event_id = %s", (dead,))
    conn.execute("update mdm.aa_outbox_event set created_at = %s where id = %s", (ago(2), old))
    assert resend(conn, endpoint_id, since=ago(1))["resent"] == 3
    assert states(conn) == ["pending", "pending", "delivered", "pending"]


def test_resending_a_range_terminates_while_new_events_arrive(conn, tenant, endpoint_id):
    events = make_delivered(conn, endpoint_id, 5)
    claimed = claim_one(conn, "outbox_dispatch")
    posted, cursor = [], None
    for expected in (2, 2, 1):
        result = resend(conn, endpoint_id, {"limit": 2, "cursor": cursor}, since=ago(1))
        assert result["resent"] == expected
        events += [make_event(conn, tenant) for _ in range(3)]
        taken = take(conn, claimed, 100, 100)
        store(conn, claimed, taken)
        posted += [each["event_id"] for each in taken]
        cursor = result["cursor"]
    assert cursor is None
    assert sorted(posted) == events


def test_repeated_call_with_the_same_cursor_sends_nothing_twice(conn, endpoint_id):
    make_delivered(conn, endpoint_id, 3)
    options = {"cursor": resend(conn, endpoint_id, {"limit": 1}, since=ago(1))["cursor"]}
    assert resend(conn, endpoint_id, options, since=ago(1))["resent"] == 2
    claimed = claim_one(conn, "outbox_dispatch")
    assert store(conn, claimed, take(conn, claimed)) == 3
    assert resend(conn, endpoint_id, options, since=ago(1))["resent"] == 0


def test_result_says_when_retention_may_have_deleted_events(conn, endpoint_id):
    assert resend(conn, endpoint_id, since=ago(23))["retention_cutoff"] is None
    cutoff = resend(conn, endpoint_id, since=ago(25))["retention_cutoff"]
    assert ago(25) < datetime.fromisoformat(cutoff) < ago(23)
    make_kind(conn, "outbox_dispatch", retention_done=None)
    assert resend(conn, endpoint_id, since=ago(25))["retention_cutoff"] is None


def test_longer_retention_does_not_hide_what_the_shorter_one_deleted(conn, endpoint_id):
    make_delivered(conn, endpoint_id, 1)
    conn.execute("update mdm.aa_outbox_event set created_at = %(at)s, dispatched_at = %(at)s", {"at": ago(30)})
    assert compact(conn) == 1
    make_kind(conn, "outbox_dispatch", retention_done="7 days")
    assert compact(conn) == 0
    assert resend(conn, endpoint_id, since=ago(48))["retention_cutoff"] is not None
    assert resend(conn, endpoint_id, since=ago(23))["retention_cutoff"] is None


def test_requeued_event_outlasts_its_retention(conn, endpoint_id):
    kept, _ = make_delivered(conn, endpoint_id, 2)
    conn.execute("update mdm.aa_outbox_event set dispatched_at = %s", (ago(30),))
    resend(conn, endpoint_id, event_id=kept)
    assert compact(conn) == 1
    assert states(conn) == ["pending"]


def test_disabled_endpoint_gets_the_event_once_it_is_enabled(conn, endpoint_id):
    [event] = make_delivered(conn, endpoint_id, 1)
    conn.execute("update mdm.aa_webhook_endpoint set enabled = false")
    assert resend(conn, endpoint_id, event_id=event)["endpoint_enabled"] is False
    claimed = claim_one(conn, "outbox_dispatch")
    assert take(conn, claimed) == []
    call(conn, "enable_webhook_endpoint", endpoint_id=endpoint_id)
    assert len(take(conn, claimed)) == 1


def test_disabled_kind_requeues_nothing(conn, endpoint_id):
    [event] = make_delivered(conn, endpoint_id, 1)
    make_kind(conn, "outbox_dispatch", enabled=False)
    with refused("MJ003"):
        resend(conn, endpoint_id, event_id=event)
    assert states(conn) == ["delivered"]


def test_bound_administrator_resends_only_to_its_own_endpoints(conn, connect, tenant, endpoint_id):
    theirs = make_endpoint(conn, make_tenant(conn, "other"))
    make_delivered(conn, endpoint_id, 1)
    make_delivered(conn, theirs, 1)
    conn.execute("delete from mdm.aa_job")
    bind_to_tenant(conn, "test_mdm_admin", tenant)
    admin = connect(role="mdm_admin")
    with refused("MJ002"):
        resend(admin, theirs, since=ago(1))
    assert resend(admin, endpoint_id, since=ago(1))["resent"] == 1
    assert states(conn) == ["pending", "delivered"]
    assert rows(conn, "select tenant_id from mdm.aa_job") == [{"tenant_id": tenant}]


def test_delivery_that_has_outlived_its_event_is_listed_but_never_requeued(conn, endpoint_id):
    """A platform's table may lack the foreign key."""
    orphan, _ = make_delivered(conn, endpoint_id, 2)
    conn.execute("update mdm.aa_webhook_delivery set status = 'dlq'")
    with conn.transaction():
        conn.execute("set local session_replication_role = replica")
        conn.execute("delete from mdm.aa_outbox_event where id = %s", (orphan,))
    assert [row["event_type"] for row in call(conn, "list_webhook_deliveries", endpoint_id=endpoint_id)] == ["e", None]
    assert value(conn, "select mdm.replay_deliveries(%s, p_limit => 1)", endpoint_id) == 1
    assert resend(conn, endpoint_id, since=ago(1))["resent"] == 0
    with refused("MJ002"):
        resend(conn, endpoint_id, event_id=orphan)
    assert states(conn) == ["dlq", "pending"]


def test_endpoints_may_be_a_view_whose_rows_cannot_be_locked(conn, endpoint_id):
    [event] = make_delivered(conn, endpoint_id, 1)
    with conn.transaction(force_rollback=True):
        conn.execute(
            """alter table mdm.aa_webhook_endpoint rename to subscription;
               create view mdm.aa_webhook_endpoint as select distinct * from mdm.subscription;
               grant select, update on mdm.aa_webhook_endpoint to mdm_owner"""
        )
        assert resend(conn, endpoint_id, event_id=event)["resent"] == 1


def test_bad_arguments_are_refused(conn, endpoint_id):
    for arguments in ({}, {"event_id": 1, "since": ago(1)}):
        with refused("MJ005"):
            resend(conn, endpoint_id, **arguments)
    for options in ({"limit": 0}, {"limit": 10_001}, {"cursor": {}}, {"cursor": 7}, {"curser": None}, [1]):
        with refused("MJ005"):
            resend(conn, endpoint_id, options, since=ago(1))
