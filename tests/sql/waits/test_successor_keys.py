"""A successor in another kind inherits the idempotency key only if no other workflow holds it there."""

import pytest

from factories.jobs import call, claim_one, enqueue, fail, finish, job, make_job, make_kind, make_tenant, status, value
from factories.waits import brief, continue_job, finish_with, resume, start_parent, wait

KEY = "order-7"


@pytest.fixture(autouse=True)
def kinds(conn):
    for name in ("charge", "ship", "notify", "archive"):
        make_kind(conn, name)


def start(conn, kind, **options):
    enqueue(conn, kind, idempotency_key=KEY, **options)
    return claim_one(conn, kind)


def notify_after(conn, claimed):
    return continue_job(conn, claimed, job_kind="notify", payload={"after": claimed["job_kind"]})


def key_of(conn, job_id):
    return job(conn, job_id)["idempotency_key"]


def successor(conn, job_id):
    return value(conn, "select mdm.get_successor(%s)", job_id)


@pytest.mark.parametrize("has_tenant", [False, True])
def test_two_workflows_with_one_key_each_get_their_successor(conn, has_tenant):
    tenant_id = make_tenant(conn) if has_tenant else None
    charge, ship = start(conn, "charge", tenant_id=tenant_id), start(conn, "ship", tenant_id=tenant_id)
    charged_id, shipped_id = notify_after(conn, charge), notify_after(conn, ship)
    assert job(conn, charged_id)["payload"] == {"after": "charge"}
    assert job(conn, shipped_id)["payload"] == {"after": "ship"}
    assert [key_of(conn, charged_id), key_of(conn, shipped_id)] == [KEY, None]
    assert [successor(conn, charge["id"]), successor(conn, ship["id"])] == [charged_id, shipped_id]
    assert value(conn, "select mdm.cancel_job(%s)", ship["id"])
    assert [status(conn, charged_id), status(conn, shipped_id)] == ["pending", "failed"]


@pytest.mark.parametrize("state", ["pending", "running", "dlq", "failed"])
def test_job_that_is_not_done_keeps_its_key_and_is_unchanged(conn, state):
    holder = make_job(conn, state, "notify", idempotency_key=KEY)
    assert key_of(conn, notify_after(conn, start(conn, "charge"))) is None
    assert job(conn, holder["id"]) == holder
    assert enqueue(conn, "notify", idempotency_key=KEY) == holder["id"]


def test_key_of_a_done_job_is_inherited(conn):
    finish(conn, start(conn, "notify"))
    assert key_of(conn, notify_after(conn, start(conn, "charge"))) == KEY


def test_key_of_another_tenant_is_no_obstacle(conn):
    enqueue(conn, "notify", idempotency_key=KEY, tenant_id=make_tenant(conn))
    assert key_of(conn, notify_after(conn, start(conn, "charge", tenant_id=make_tenant(conn)))) == KEY


def test_workflow_that_has_moved_on_from_the_key_stays_replayable(conn):
    archive_id = continue_job(conn, start(conn, "notify"), job_kind="archive")
    fail(conn, claim_one(conn, "archive"), retryable=False)
    assert key_of(conn, notify_after(conn, start(conn, "charge"))) is None
    assert value(conn, "select mdm.replay_job(%s)", archive_id) == "replayed"


def test_workflow_that_returns_to_its_first_kind_keeps_its_key(conn):
    first = start(conn, "charge")
    notify_after(conn, first)
    last_id = continue_job(conn, claim_one(conn, "notify"), job_kind="charge")
    assert key_of(conn, last_id) == KEY
    assert successor(conn, first["id"]) == last_id
    assert claim_one(conn, "charge")["id"] == last_id


def test_workflow_that_returns_leaves_a_newer_job_of_its_first_kind_alone(conn):
    first = start(conn, "charge")
    notify_after(conn, first)
    newer_id = enqueue(conn, "charge", {"newer": True}, idempotency_key=KEY, on_conflict="update")
    last_id = continue_job(conn, claim_one(conn, "notify"), job_kind="charge")
    assert job(conn, newer_id)["payload"] == {"newer": True}
    assert successor(conn, first["id"]) == last_id
    assert [claim_one(conn, "charge")["id"] for _ in range(2)] == [newer_id, last_id]


def test_dropped_key_is_inherited_again_where_it_is_free(conn):
    start(conn, "notify")
    notify_after(conn, start(conn, "charge"))
    assert key_of(conn, continue_job(conn, claim_one(conn, "notify"))) is None
    assert key_of(conn, continue_job(conn, claim_one(conn, "notify"), job_kind="charge")) == KEY


def test_shared_child_that_has_dropped_its_key_survives_the_cancellation_of_one_parent(conn):
    start(conn, "notify")
    cancelled, other = start_parent(conn), start_parent(conn)
    for parent in (cancelled, other):
        wait(conn, parent, {"job_kind": "charge", "idempotency_key": KEY})
    notify_after(conn, claim_one(conn, "charge"))
    assert value(conn, "select mdm.count_affected_children('stop', %s)", [cancelled["id"]]) == 0
    call(conn, "stop_job", job_id=cancelled["id"])
    finish_with(conn, claim_one(conn, "notify"), "sent")
    assert brief(resume(conn)[1]) == ["sent"]


def test_key_that_the_handler_names_updates_the_pending_job(conn):
    pending_id = enqueue(conn, "notify", idempotency_key=KEY)
    given = {"job_kind": "notify", "idempotency_key": KEY, "payload": {"n": 2}}
    assert continue_job(conn, start(conn, "charge"), **given) == pending_id
    assert job(conn, pending_id)["payload"] == {"n": 2}


def test_second_call_of_one_attempt_updates_its_own_successor(conn):
    claimed = start(conn, "charge")
    given = {"job_id": claimed["id"], "lease_no": claimed["lease_no"], "job": {"job_kind": "notify"}}
    assert call(conn, "continue_job", **given) == call(conn, "continue_job", **given)
