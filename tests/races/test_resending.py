"""Sending webhooks again, while others delete the endpoint, compact the event or send it again too."""

import pytest

from factories.jobs import audit, claim_one, refused, value
from factories.outbox import compact, make_delivered, make_endpoint, make_event, states, store, take, undispatched

DELETE = "delete from mdm.aa_webhook_endpoint"


@pytest.fixture
def endpoint_id(conn, tenant):
    return make_endpoint(conn, tenant)


def resending(endpoint_id):
    return lambda session: value(session, "select mdm.resend_deliveries(%s, p_since => '-infinity')", endpoint_id)


def test_resending_waits_for_the_deletion_of_its_endpoint_and_is_refused(conn, overlap, endpoint_id):
    make_delivered(conn, endpoint_id, 1)
    with refused("MJ002"):
        overlap(
            lambda session: session.execute("select from mdm.aa_webhook_endpoint for update"),
            resending(endpoint_id),
            before_commit=lambda session: session.execute(DELETE),
        )
    assert undispatched(conn) == 0


def test_two_administrators_requeue_an_event_once(conn, overlap, endpoint_id):
    make_delivered(conn, endpoint_id, 1)
    assert overlap(resending(endpoint_id), resending(endpoint_id))["resent"] == 0
    assert len(audit(conn, str(endpoint_id))) == 1


def test_event_that_compaction_is_deleting_is_reported_as_missing(conn, overlap, endpoint_id):
    make_delivered(conn, endpoint_id, 1)
    conn.execute("update mdm.aa_outbox_event set dispatched_at = '2020-01-01'")
    result = overlap(compact, resending(endpoint_id))
    assert result["resent"] == 0
    assert result["retention_cutoff"] is not None


def test_compaction_spares_an_event_that_is_being_requeued(conn, overlap, endpoint_id):
    make_delivered(conn, endpoint_id, 1)
    conn.execute("update mdm.aa_outbox_event set dispatched_at = '2020-01-01'")
    assert overlap(resending(endpoint_id), compact) == 0
    assert states(conn) == ["pending"]


def test_result_for_another_endpoint_does_not_end_an_event_that_is_being_requeued(conn, overlap, tenant, endpoint_id):
    make_endpoint(conn, tenant)
    make_event(conn, tenant)
    claimed = claim_one(conn, "outbox_dispatch")
    ours, other = sorted(take(conn, claimed), key=lambda each: each["endpoint_id"] != endpoint_id)
    store(conn, claimed, [ours])
    overlap(resending(endpoint_id), lambda session: store(session, claimed, [other]))
    assert undispatched(conn) == 1
