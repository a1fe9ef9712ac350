"""A job waits while the previous job of its idempotency key is running, so that old data never wins."""

import pytest

from factories import waits
from factories.dashboard import bind
from factories.jobs import (
    age,
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    ids,
    make_kind,
    make_tenant,
    recover,
    release,
    status,
    violations,
)

KIND = "price"


@pytest.fixture(autouse=True)
def kind(conn):
    make_kind(conn, KIND)


def request(conn, price=12, key="article-1", kind=KIND, **options):
    return enqueue(conn, kind, {"price": price}, idempotency_key=key, on_conflict="update", **options)


def start(conn, **options):
    request(conn, 10, **options)
    return claim_one(conn, KIND)


def reasons(conn, job_id):
    return {row["reason"]: row["detail"] for row in call(conn, "explain_job", job_id=job_id)}


def crash(conn, older):
    age(conn, older["id"])
    recover(conn)


def cancel(conn, older):
    call(conn, "stop_job", job_id=older["id"])


def give_way(conn, older):
    call(conn, "yield_job", job_id=older["id"], lease_no=older["lease_no"])


def wait_for_a_signal(conn, older):
    waits.wait(conn, older, {"signal": "go"})


@pytest.mark.parametrize("has_tenant", [False, True])
@pytest.mark.parametrize("end", [finish, fail, release, crash, cancel, wait_for_a_signal])
def test_successor_starts_once_the_older_job_no_longer_runs(conn, end, has_tenant):
    tenant = make_tenant(conn) if has_tenant else None
    older = start(conn, tenant_id=tenant)
    newer = request(conn, tenant_id=tenant)
    assert claim(conn, KIND) == []
    assert violations(conn) == {}
    end(conn, older)
    started = claim_one(conn, KIND)
    assert started["id"] == newer
    assert started["attempts"] == 1


@pytest.mark.parametrize("fair", [False, True])
def test_other_keys_kinds_and_tenants_pass_the_successor_in_the_same_claim(conn, fair):
    make_kind(conn, KIND, fair=fair)
    start(conn)
    request(conn)
    others = [
        request(conn, key="article-2"),
        request(conn, tenant_id=make_tenant(conn)),
        request(conn, kind=make_kind(conn, "stock")),
    ]
    assert sorted(ids(claim(conn, KIND, "stock", limit=3))) == others


def test_waiting_successor_takes_further_updates_and_keeps_its_place(conn):
    older = start(conn)
    newer = request(conn)
    assert claim(conn, KIND) == []
    assert request(conn, 14) == newer
    assert claim(conn, KIND) == []
    later = enqueue(conn, KIND)
    finish(conn, older)
    conn.execute("reset mdm.sweep_at")
    started = claim(conn, KIND, limit=2)
    assert ids(started) == [newer, later]
    assert started[0]["payload"] == {"price": 14}


def test_waiting_successor_is_not_written_again_by_later_claims(conn):
    start(conn)
    newer = request(conn)
    claim(conn, KIND)
    version = "select ctid::text from mdm.aa_job where id = %s"
    before = conn.execute(version, [newer]).fetchone()
    assert claim(conn, KIND) == []
    assert conn.execute(version, [newer]).fetchone() == before


def test_cancelled_generations_do_not_hide_the_running_one(conn):
    older = start(conn)
    for _ in range(2):
        call(conn, "stop_job", job_id=request(conn))
    newest = request(conn)
    assert claim(conn, KIND) == []
    finish(conn, older)
    assert claim_one(conn, KIND)["id"] == newest


@pytest.mark.parametrize("slots", [1, 3])
def test_shared_lock_key_does_not_let_the_generations_overlap(conn, slots):
    make_kind(conn, KIND, max_running_per_lock_key=slots)
    older = start(conn, lock_key="store")
    newer = request(conn, lock_key="store")
    other = request(conn, key="article-2", lock_key="store")
    assert ids(claim(conn, KIND, limit=3)) == ([other] if slots == 3 else [])
    reason = "waits for an older job" if slots == 3 else "lock key taken"
    assert set(reasons(conn, newer)) == {reason, "no live runner"}
    finish(conn, older)
    assert claim_one(conn, KIND)["id"] == newer


def test_successor_with_another_lock_key_waits_too(conn):
    older = start(conn, lock_key="north")
    newer = request(conn, lock_key="south")
    assert claim(conn, KIND) == []
    finish(conn, older)
    assert claim_one(conn, KIND)["id"] == newer


def test_waiting_successor_takes_no_slot_of_its_tenant(conn):
    make_kind(conn, KIND, max_running_per_tenant=2)
    tenant = make_tenant(conn)
    start(conn, tenant_id=tenant)
    request(conn, tenant_id=tenant)
    other = enqueue(conn, KIND, tenant_id=tenant)
    assert ids(claim(conn, KIND, limit=3)) == [other]


def test_job_that_gave_way_goes_on_beside_its_successor(conn):
    older = start(conn)
    newer = request(conn)
    assert claim(conn, KIND) == []
    give_way(conn, older)
    conn.execute("reset mdm.sweep_at")
    assert sorted(ids(claim(conn, KIND, limit=2))) == [older["id"], newer]


def test_workflows_resume_beside_each_other(conn):
    older = start(conn)
    waits.wait(conn, older, {"signal": "first"})
    newer = start(conn)
    waits.wait(conn, newer, {"signal": "second"})
    for signal, workflow in (("first", older), ("second", newer)):
        waits.send(conn, signal)
        waits.resolve(conn)
        assert claim_one(conn, KIND)["id"] == workflow["id"]


def test_waiting_successor_can_expire(conn):
    make_kind(conn, KIND, expires_after="1 hour")
    older = start(conn)
    newer = request(conn)
    assert claim(conn, KIND) == []
    conn.execute("update mdm.aa_job set due_at = due_at - interval '2 hours' where id = %s", [newer])
    finish(conn, older)
    assert claim(conn, KIND) == []
    assert status(conn, newer) == "failed"


def test_explain_names_the_older_job(conn):
    older = start(conn)
    newer = request(conn)
    running = {"waits for an older job": f"job {older['id']} has the same key, and is still running"}
    assert running.items() <= reasons(conn, newer).items()
    assert "next in line" not in reasons(conn, newer)
    claim(conn, KIND)
    assert running.items() <= reasons(conn, newer).items()
    finish(conn, older)
    assert reasons(conn, newer)["waits for an older job"].startswith(f"job {older['id']} no longer runs")


def test_bound_worker_parks_and_wakes_only_its_tenants_successors(conn, connect):
    ours, theirs = make_tenant(conn), make_tenant(conn)
    older = [start(conn, tenant_id=each) for each in (ours, theirs)]
    newer, foreign = (request(conn, tenant_id=each) for each in (ours, theirs))
    bind(conn, "test_mdm_worker", ours)
    worker = connect(role="mdm_worker")
    assert claim(worker, KIND) == []
    assert claim(conn, KIND) == []
    for each in older:
        finish(conn, each)
    assert ids(claim(worker, KIND, limit=2)) == [newer]
    assert "no longer runs" in reasons(conn, foreign)["waits for an older job"]


def test_successor_waits_for_a_claim_that_is_starting_the_older_job(conn, connect):
    """The older job was released and claimed again before the producer had committed its successor."""
    older = start(conn)
    producer, slow_claim = connect(autocommit=False), connect(autocommit=False)
    newer = request(producer)
    release(conn, older)
    again = claim_one(slow_claim, KIND, worker_id="w2")
    producer.commit()
    assert claim(conn, KIND) == []
    slow_claim.commit()
    assert claim(conn, KIND) == []
    finish(conn, again)
    assert claim_one(conn, KIND)["id"] == newer
