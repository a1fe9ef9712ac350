"""Maintenance ends the events whose open deliveries were deleted with their endpoint."""

from factories.jobs import claim_one, value
from factories.outbox import make_endpoint, make_event, make_events, store, take, undispatched


def settle(conn):
    return value(conn, "select mdm.settle_outbox()")


def events(conn):
    return value(conn, "select array(select id from mdm.aa_outbox_event order by id)")


def add_dispatched(conn, count):
    conn.execute(
        """insert into mdm.aa_outbox_event (event_type, planned_at, dispatched_at)
           select 'e', now(), now() from generate_series(1, %s)""",
        (count,),
    )


def test_retention_deletes_the_events_of_a_deleted_endpoint_and_no_others(conn, tenant):
    doomed = make_endpoint(conn, tenant)
    make_endpoint(conn, tenant, "http://127.0.0.1/", "open", "delivered")
    make_event(conn, tenant, "alone")
    delivered = make_event(conn, tenant, "delivered")
    still_open = make_event(conn, tenant, "open")
    claimed = claim_one(conn, "outbox_dispatch")
    taken = take(conn, claimed)
    store(conn, claimed, [one for one in taken if one["event_id"] == delivered and one["endpoint_id"] != doomed])
    unplanned = make_event(conn, tenant, "open")
    conn.execute("delete from mdm.aa_webhook_endpoint where id = %s", (doomed,))
    assert settle(conn) == 2
    assert len(events(conn)) == 4

    conn.execute("update mdm.aa_job_kind set retention_done = '0' where job_kind = 'outbox_dispatch'")
    settle(conn)
    assert events(conn) == [still_open, unplanned]
    assert undispatched(conn) == 2


def test_stranded_events_are_found_although_new_events_come_faster_than_maintenance_reads(conn, tenant):
    make_endpoint(conn, tenant)
    add_dispatched(conn, 600)
    make_events(conn, tenant, 3)
    add_dispatched(conn, 600)
    take(conn, claim_one(conn, "outbox_dispatch"))
    settle(conn)  # passes them while they are open
    conn.execute("delete from mdm.aa_webhook_endpoint")
    for _ in range(4):
        add_dispatched(conn, 1001)
        settle(conn)
    assert undispatched(conn) == 0
