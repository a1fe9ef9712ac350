"""An application lists, cancels and retries a customer's jobs, and no other customer's."""

from uuid import uuid4

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    KIND,
    actions,
    audit,
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    make_job,
    make_kind,
    make_tenant,
    refused,
    snapshot,
    status,
    value,
)
from factories.waits import continue_job, resolve, send, start_parent, wait
from installed import bind_to_tenant
from jobrunner import Jobs, JobWait
from jobrunner.testing import eager, run_due

jobs = Jobs()
STATES = ["done", "dlq", "failed", "running", "pending"]


@jobs.handler
def export():
    return "exported"


def found(connection, **wanted):
    return [job.job_id for job in jobs.find(connection, **wanted)]


@pytest.mark.parametrize("has_tenant", [True, False])
def test_find_filters_and_pages_newest_first(conn, service, tenant, has_tenant):
    own, other = (tenant, None) if has_tenant else (None, tenant)
    kinds = [KIND, make_kind(conn, "export")]
    made = [make_job(conn, state, kind, tenant_id=each) for state in STATES for kind in kinds for each in (own, other)]
    mine = [row for row in reversed(made) if row["tenant_id"] == own]

    def expected(states=STATES, kinds=kinds):
        return [row["id"] for row in mine if row["status"] in states and row["job_kind"] in kinds]

    for scope in ({"tenant_id": own}, {"tenant_id": own, "ids": [row["id"] for row in made]}):
        assert jobs.find(service, **scope) == [jobs.status(service, job_id) for job_id in expected()]
        for state in STATES:
            assert found(service, **scope, status=state, kind=export) == expected([state], ["export"])
        assert found(service, **scope, status=["dead", "dlq", "cancelled"]) == expected(["dlq", "failed"])
        assert found(service, **scope, kind=[export, "export", "unknown"]) == expected(kinds=["export"])
        assert found(service, **scope, kind=[]) == found(service, **scope, status=[]) == []
        paged = []
        while page := found(service, **scope, limit=3, before=min(paged, default=None)):
            assert len(page) <= 3
            paged += page
        assert paged == expected()


def test_ids_are_not_cut_to_a_page(conn, service, tenant):
    job_ids = [enqueue(conn, tenant_id=tenant) for _ in range(51)]
    assert found(service, ids=iter([*job_ids, *job_ids, 0])) == job_ids[::-1]
    assert len(found(service, tenant_id=tenant)) == 50
    assert found(service, ids=[], tenant_id=tenant) == []
    assert found(service, tenant_id=uuid4()) == []


def test_bad_argument_leaves_the_transaction_usable(service, tenant):
    bad = [("ids", ["x"]), ("ids", range(10_001)), ("status", "open"), ("kind", "\0"), ("before", 2**63), ("limit", 0)]
    with service.transaction():
        for name, given in [*bad, ("tenant_id", 7), ("tenant_id", "")]:
            with pytest.raises(ValueError, match=name):
                jobs.find(service, **{"tenant_id": tenant, name: given})
        for method in (jobs.status, jobs.cancel, jobs.retry):
            with pytest.raises(ValueError, match=r"UUID\(int=pk\)"):
                method(service, 1, tenant_id=7)
        with pytest.raises(TypeError, match="needs ids or tenant_id"):
            jobs.find(service, kind=export)
        assert found(service, tenant_id=tenant) == []


@pytest.mark.parametrize("wanted", [{}, [], None, {"job_ids": None}, {"tenant_id": 7}, {"job_ids": [1], "tenant": "a"}])
def test_sql_refuses_a_filter_that_it_does_not_understand(conn, wanted):
    with refused("MJ005", match="invalid filter"):
        call(conn, "get_jobs", filter=Jsonb(wanted))


def assert_unknown(connection, job_id, **scope):
    assert jobs.status(connection, job_id, **scope) is None
    assert jobs.status(connection, job_id, wait="1h", follow=True, **scope) is None
    assert jobs.find(connection, ids=[job_id], **scope) == []
    assert jobs.cancel(connection, job_id, **scope) is False
    assert jobs.retry(connection, job_id, **scope) is False


@pytest.mark.parametrize("state", ["dlq", "running"])
def test_job_of_another_tenant_is_unknown(conn, service, tenant, state):
    owners = {each: make_job(conn, state, tenant_id=each)["id"] for each in (tenant, make_tenant(conn), None)}
    with conn.transaction():
        conn.execute("select from mdm.aa_job for update")
        service.execute("set lock_timeout = '5s'")
        for owner, job_id in owners.items():
            for other in owners.keys() - {owner}:
                assert_unknown(service, job_id, tenant_id=other)
    for owner, job_id in owners.items():
        assert jobs.status(service, job_id, tenant_id=owner and owner.hex.upper()).status == state
        assert (jobs.retry if state == "dlq" else jobs.cancel)(service, job_id, tenant_id=owner) is True


def test_bound_login_cannot_name_another_tenant(conn, service, tenant):
    other = make_tenant(conn)
    parent = start_parent(conn, tenant_id=other)
    wait(conn, parent, {"signal": "go"})
    hidden = [make_job(conn, state, tenant_id=each) for state in STATES for each in (other, None)]
    own = enqueue(conn, tenant_id=tenant)
    bind_to_tenant(conn, "test_mdm_producer", tenant)
    before = snapshot(conn)
    for row in hidden:
        assert_unknown(service, row["id"])
        assert_unknown(service, row["id"], tenant_id=row["tenant_id"])
        assert found(service, tenant_id=row["tenant_id"]) == []
    assert value(service, "select mdm.get_job_wait(%s)", parent["id"]) is None
    assert found(service, tenant_id=tenant) == [own]
    assert snapshot(conn) == before


def test_find_shows_no_redacted_value(conn, service, tenant):
    kind = make_kind(conn, "login", redact=["password"])
    fail(conn, make_job(conn, "running", kind, tenant_id=tenant, payload={"password": "swordfish"}), "bad swordfish")
    [job] = jobs.find(service, tenant_id=tenant)
    assert job.last_error == "bad [redacted]"
    assert "swordfish" not in repr(job)


@pytest.mark.parametrize("state", STATES)
def test_retry_replays_a_dead_or_cancelled_job_once(conn, service, state):
    job_id = make_job(conn, state)["id"]
    is_replayable = state in ("dlq", "failed")
    assert jobs.retry(service, job_id, reason="clicked") is is_replayable
    assert jobs.retry(service, job_id) is False
    assert status(conn, job_id) == ("pending" if is_replayable else state)
    assert actions(conn, job_id).count("job_replay") == is_replayable
    if is_replayable:
        assert audit(conn, job_id)[-1]["payload"]["reason"] == "clicked"


def test_retry_leaves_a_superseded_job_alone(conn, service):
    old = make_job(conn, "dlq", idempotency_key="k")["id"]
    assert enqueue(conn, idempotency_key="k", on_conflict="ignore_while_unfinished") != old
    assert jobs.retry(service, old) is False


def test_first_id_of_a_workflow_works_after_that_job_is_gone(conn, service, tenant):
    first = start_parent(conn, tenant_id=tenant)
    second = continue_job(conn, first)
    assert [job.continued_as for job in jobs.find(service, tenant_id=tenant)] == [None, second]
    conn.execute("select mdm._erase_jobs(%s)", [[first["id"]]])
    for act, state in ((jobs.cancel, "failed"), (jobs.retry, "pending")):
        assert_unknown(service, first["id"], tenant_id=None)
        assert act(service, first["id"], tenant_id=tenant)
        assert status(conn, second) == state


def test_test_helpers_run_a_retried_job(conn):
    first, second = (make_job(conn, "dlq", make_kind(conn, "export"))["id"] for _ in range(2))
    with conn.transaction(force_rollback=True):
        jobs.retry(conn, first)
        assert [job.id for job in run_due(conn, jobs)] == [first]
        with eager():
            assert jobs.retry(conn, second) is True
        assert [job.result for job in jobs.find(conn, tenant_id=None)] == ["exported"] * 2


def waiting(connection, job_id):
    job = jobs.status(connection, job_id)
    assert jobs.find(connection, ids=[job_id]) == [job]
    return job.waiting


def test_status_follows_a_workflow_through_its_waits(conn, service):
    parent = start_parent(conn)
    wait(conn, parent, *[{"job_kind": KIND}] * 3, {"signal": "approved"}, name="pages")
    assert waiting(service, parent["id"]) == JobWait("pages", "signal", None, 3, 0, False)
    send(conn, "approved")
    done, dead, last = claim(conn, limit=3)
    finish(conn, done)
    fail(conn, dead, retryable=False)
    assert waiting(service, parent["id"]) == JobWait("pages", "jobs", None, 3, 2, False)
    assert jobs.status(service, parent["id"], wait=0.01).waiting.children_ended == 2
    finish(conn, last)
    resolve(conn)
    assert waiting(service, parent["id"]) is None

    wait(conn, claim_one(conn, "parent"), {"sleep": "1 hour"}, name="embargo")
    deadline = value(conn, "select max(deadline) from mdm.aa_job_wait")
    assert waiting(service, parent["id"]) == JobWait("embargo", "sleep", deadline, 0, 0, False)
    jobs.cancel(service, parent["id"])
    assert waiting(service, parent["id"]) is None


@pytest.mark.parametrize("size", [4, 1000, pytest.param(12_000, marks=pytest.mark.slow)])
def test_callback_counts_its_batch(conn, service, size):
    callback = jobs.enqueue_batch(service, [{"job_kind": KIND}] * size, then={"job_kind": KIND})
    ended = "select child_id from mdm.aa_job_wait_item where place <= %s"
    conn.execute(f"update mdm.aa_job set status = 'done', completed_at = now() where id in ({ended})", [size // 4])
    assert waiting(service, callback) == JobWait(None, "batch", None, size, size // 4, size > 1000)


def test_status_and_cancel_still_need_only_their_own_function(conn):
    parent = start_parent(conn)
    wait(conn, parent, {"signal": "go"})
    with conn.transaction(force_rollback=True):
        conn.execute("grant execute on function mdm.get_job to mdm_indexer; set local role mdm_indexer")
        assert jobs.status(conn, parent["id"]).waiting is None
    with conn.transaction(force_rollback=True):
        conn.execute("grant execute on function mdm.cancel_job to mdm_indexer; set local role mdm_indexer")
        assert jobs.cancel(conn, parent["id"]) is True
