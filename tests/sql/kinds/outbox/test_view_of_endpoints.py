"""The stand-in for the deliveries works beside a view of the endpoints, where it has no foreign key to them."""

import pytest

from factories.jobs import claim_one, enqueue, make_tenant, value
from factories.outbox import (
    deliveries,
    make_dead_delivery,
    make_delivered,
    make_endpoint,
    make_event,
    make_events,
    states,
    store,
    take,
    undispatched,
)
from installed import bind_to_tenant, notices_of
from jobrunner import schema

AS_VIEW = """
    alter table mdm.aa_webhook_delivery drop constraint aa_webhook_delivery_endpoint_id_fkey;
    alter table mdm.aa_webhook_endpoint rename to subscription;
    create view mdm.aa_webhook_endpoint with (security_invoker) as select * from mdm.subscription;
    grant select, update on mdm.aa_webhook_endpoint to mdm_owner"""
PLATFORM = """
    create schema mdm;
    create function mdm.tenant_setting() returns text return 'app.tenant_id';
    create table mdm.aa_email_suppression (tenant_id uuid, address text);
    create table mdm.subscription (
      id uuid primary key default gen_random_uuid(), tenant_id uuid, url text, secret text, event_types text[],
      enabled boolean default true, failures int default 0, paused_until timestamptz, deleted_at timestamptz);
    create view mdm.aa_webhook_endpoint as select * from mdm.subscription where deleted_at is null"""


def settle(conn):
    return value(conn, "select mdm.settle_outbox()")


def plan(conn):
    """Create the deliveries of the new events."""
    enqueue(conn, "outbox_dispatch")
    claimed = claim_one(conn, "outbox_dispatch")
    store(conn, claimed, take(conn, claimed), status=None)


def age(conn, hours):
    conn.execute(
        """update mdm.aa_webhook_delivery
           set available_at = available_at - %(age)s::interval, completed_at = completed_at - %(age)s::interval""",
        {"age": f"{hours} hours"},
    )


@pytest.fixture
def viewed(conn):
    with conn.transaction(force_rollback=True):
        conn.execute(AS_VIEW)
        yield conn


def test_deliveries_of_a_deleted_endpoint_go_when_others_would_be_given_up(viewed, tenant):
    doomed, staying = make_endpoint(viewed, tenant), make_endpoint(viewed, tenant, "http://127.0.0.1/", "both")
    make_dead_delivery(viewed, doomed)
    make_dead_delivery(viewed, staying)
    make_delivered(viewed, doomed, 1)
    make_event(viewed, tenant, "alone")
    make_event(viewed, tenant, "both")
    plan(viewed)
    viewed.execute("delete from mdm.subscription where id = %s", [doomed])
    age(viewed, 79)
    settle(viewed)
    assert len(deliveries(viewed)) == 6
    age(viewed, 2)
    assert settle(viewed) == 3
    left = [(one["endpoint_id"], one["status"]) for one in deliveries(viewed)]
    assert left == [(staying, "dlq"), (doomed, "delivered"), (staying, "pending")]
    assert undispatched(viewed) == 1


def test_each_round_deletes_a_bounded_piece_and_every_endpoint_has_its_turn(viewed, tenant):
    for _ in range(250):
        make_delivered(viewed, make_endpoint(viewed, tenant, "http://127.0.0.1/", "other"), 1)
    last = make_endpoint(viewed, tenant)
    viewed.execute("update mdm.subscription set id = repeat('f', 32)::uuid where id = %s", [last])
    make_events(viewed, tenant, 600)
    plan(viewed)
    viewed.execute("delete from mdm.subscription")
    age(viewed, 81)
    assert [value(viewed, "select mdm._delete_orphaned_deliveries(500)") for _ in range(3)] == [0, 500, 100]
    assert undispatched(viewed) == 0


def test_endpoint_that_a_policy_hides_keeps_its_deliveries(viewed, tenant):
    make_dead_delivery(viewed, make_endpoint(viewed, tenant))
    age(viewed, 81)
    viewed.execute("alter table mdm.subscription enable row level security; set local role mdm_owner")
    notices = notices_of(viewed)
    settle(viewed)
    assert any("orphans failed: row-level security hides rows of mdm.subscription" in text for text in notices)
    assert states(viewed) == ["dlq"]


def test_bound_login_deletes_only_its_tenants_deliveries(viewed, tenant):
    make_dead_delivery(viewed, make_endpoint(viewed, tenant))
    theirs = make_dead_delivery(viewed, make_endpoint(viewed, make_tenant(viewed, "Neighbour")))
    viewed.execute("delete from mdm.subscription")
    age(viewed, 81)
    bind_to_tenant(viewed, "test_mdm_owner", tenant)
    viewed.execute("set local session authorization test_mdm_owner")
    assert settle(viewed) == 1
    assert [one["event_id"] for one in deliveries(viewed)] == [theirs]


@pytest.mark.slow
def test_installation_beside_a_view_delivers_and_leaves_again(empty_dsn, connect):
    conn = connect(dsn=empty_dsn)
    conn.execute(PLATFORM)
    schema.migrate(empty_dsn)
    assert schema.check(empty_dsn).current
    tenants = [make_tenant(conn, name) for name in ("Nord", "Sued")]
    for tenant in tenants:
        make_endpoint(conn, tenant)
        make_event(conn, tenant)
    claimed = claim_one(conn, "outbox_dispatch")
    first, second = take(conn, claimed)
    conn.execute("update mdm.subscription set deleted_at = now() where id = %s", [second["endpoint_id"]])
    assert store(conn, claimed, [first]) == 1
    assert store(conn, claimed, [second], 502, "HTTP 502") == 1

    conn.execute("grant select on mdm.aa_webhook_delivery, mdm.aa_outbox_event to mdm_producer")
    app = connect(dsn=empty_dsn, role="mdm_producer")
    app.execute("select set_config('app.tenant_id', %s, false)", [str(tenants[0])])
    assert states(app) == ["delivered"]

    age(conn, 81)
    connect(dsn=empty_dsn, role="mdm_worker").execute("call mdm.cleanup_jobs()")
    assert states(conn) == ["delivered"]
    assert undispatched(conn) == 0
    conn.execute("delete from mdm.aa_job")
    schema.uninstall(empty_dsn)
    assert states(conn) == ["delivered"]
    conn.execute("drop view mdm.aa_webhook_endpoint")
