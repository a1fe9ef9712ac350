"""A run of a schedule without overlap that has waited or continued keeps the other runs from starting."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim, claim_one, enqueue, fail, finish, make_due, make_kind, make_tenant, value
from factories.schedule_runs import LOCK_KEY, dead_run, fire, make_schedule, replayed_runs, run, waiting_run
from factories.waits import CHILD, continue_job, open_wait, resolve, resume, send, wait

SIGNAL = {"signal": "go"}
ROWS = "select count(*) from mdm.aa_job_schedule_run"


@pytest.fixture(autouse=True)
def schedule(conn):
    conn.execute("set mdm.sweep = 'always'")
    make_schedule(conn)


def reasons(conn, job_id):
    found = call(conn, "explain_job", job_id=job_id)
    return {row["reason"]: row["detail"] for row in found if row["reason"] != "no live runner"}


def wait_for_child(conn, claimed):
    wait(conn, claimed, CHILD)
    assert claim(conn, "sync") == []
    finish(conn, claim_one(conn))
    return resume(conn, kind="sync")[0]


def continue_later(conn, claimed):
    successor_id = continue_job(conn, claimed, available_at="2100-01-01Z")
    assert claim(conn, "sync") == []
    call(conn, "run_job_now", job_id=successor_id)
    successor = claim_one(conn, "sync")
    assert successor["id"] == successor_id
    return successor


def continue_without_key(conn, claimed):
    continue_job(conn, claimed, job_kind="reindex", lock_key=None)
    assert claim(conn, "sync") == []
    return claim_one(conn)


@pytest.mark.parametrize("is_strict", [False, True])
@pytest.mark.parametrize("go_on", [wait_for_child, continue_later, continue_without_key])
def test_replayed_runs_go_one_after_the_other(conn, go_on, is_strict):
    run_ids = replayed_runs(conn, 4)
    call(conn, "set_job_kind", job_kind="sync", settings={"strict_order": is_strict})
    for run_id in run_ids:
        claimed = claim_one(conn, "sync")
        assert claimed["id"] == run_id
        last = go_on(conn, claimed)
        assert claim(conn, "sync") == []
        assert fire(conn) == 0
        assert run(conn) == last["id"]
        finish(conn, last)
    assert fire(conn) == 1
    assert value(conn, ROWS) == 1
    conn.execute("update mdm.aa_job set completed_at = '2000-01-01Z' where status = 'done'")
    call(conn, "purge_jobs")
    assert value(conn, ROWS) == 0


@pytest.mark.parametrize("go_on", [wait_for_child, continue_without_key])
@pytest.mark.parametrize("end", ["death", "stop_job", "discard_job"])
def test_key_is_kept_through_a_retry_until_the_run_ends(conn, go_on, end):
    _, second_id = replayed_runs(conn, 2)
    last = go_on(conn, claim_one(conn, "sync"))
    fail(conn, last)
    conn.execute("update mdm.aa_job set available_at = '2100-01-01Z' where id = %s", [last["id"]])
    assert claim(conn, "sync") == []
    if end == "death":
        make_due(conn, last["id"])
        fail(conn, claim_one(conn, last["job_kind"]), retryable=False)
    else:
        call(conn, end, job_id=last["id"])
    assert claim_one(conn, "sync")["id"] == second_id


def test_run_resumes_before_an_older_one_under_strict_order(conn):
    older_id = dead_run(conn)
    newer_id = run(conn)
    newer = claim_one(conn, "sync")
    call(conn, "set_job_kind", job_kind="sync", settings={"strict_order": True})
    call(conn, "replay_job", job_id=older_id)
    wait(conn, newer, SIGNAL)
    assert list(reasons(conn, newer_id)) == ["waits for a signal"]
    assert claim(conn, "sync") == []
    send(conn, "go")
    finish(conn, resume(conn, kind="sync")[0])
    assert claim_one(conn, "sync")["id"] == older_id


def test_runs_that_began_while_overlap_was_allowed_all_resume(conn):
    *begun_ids, last_id = replayed_runs(conn, 3)
    call(conn, "alter_schedule", name="sync", settings={"overlap": True})
    for job_id in begun_ids:
        wait(conn, claim_one(conn, "sync"), {"signal": str(job_id)})
    call(conn, "alter_schedule", name="sync", settings={"overlap": False})
    for job_id in reversed(begun_ids):
        assert claim(conn, "sync") == []
        send(conn, str(job_id))
        finish(conn, resume(conn, kind="sync")[0])
    assert claim_one(conn, "sync")["id"] == last_id


@pytest.mark.parametrize("count", [2, 40])
def test_descendants_with_the_key_pass_the_held_runs(conn, count):
    make_kind(conn, "part")
    first_id, second_id, *_ = replayed_runs(conn, count)
    wait(conn, claim_one(conn, "sync"), CHILD)
    wait(conn, claim_one(conn), {"job_kind": "part", "lock_key": LOCK_KEY})
    wait(conn, claim_one(conn, "part"), *[{"job_kind": "sync", "lock_key": LOCK_KEY, "payload": {"leaf": 1}}] * 2)
    assert run(conn) == first_id
    for _ in range(2):
        (leaf,) = claim(conn, "sync", limit=50)
        assert leaf["payload"] == {"leaf": 1}
        finish(conn, leaf)
    for kind in ("part", "reindex", "sync"):
        finish(conn, resume(conn, kind=kind)[0])
    assert claim_one(conn, "sync")["id"] == second_id


@pytest.mark.parametrize("count", [2, 40])
def test_child_that_its_run_has_left_behind_may_start(conn, count):
    replayed_runs(conn, count)
    send(conn, "go")
    open_wait(conn, claim_one(conn, "sync"), SIGNAL, {**CHILD, "lock_key": LOCK_KEY, "priority": 900}, until="first")
    resolve(conn)
    continue_job(conn, claim_one(conn, "sync"), available_at="2100-01-01Z")
    assert claim_one(conn)["lock_key"] == LOCK_KEY


def test_runs_that_were_enqueued_with_the_key_count_too(conn):
    first_id, second_id = (enqueue(conn, "sync", lock_key=LOCK_KEY) for _ in range(2))
    last = continue_without_key(conn, claim_one(conn, "sync"))
    assert fire(conn) == 0
    fail(conn, last, retryable=False)
    finish(conn, wait_for_child(conn, claim_one(conn, "sync")))
    call(conn, "drop_schedule", name="sync")
    assert value(conn, "select first_id from mdm.aa_job_schedule_run") == second_id
    call(conn, "retry_job", job_id=first_id)
    make_schedule(conn)
    assert run(conn) == last["id"]


def test_key_without_a_schedule_is_an_ordinary_key(conn):
    _, second_id = replayed_runs(conn, 2)
    wait(conn, claim_one(conn, "sync"), SIGNAL)
    assert claim(conn, "sync") == []
    call(conn, "drop_schedule", name="sync")
    assert claim_one(conn, "sync")["id"] == second_id


def test_run_of_another_tenant_holds_nothing_back(conn):
    tenant_id = make_tenant(conn)
    make_schedule(conn, tenant_id=str(tenant_id))
    waiting_run(conn, tenant_id=tenant_id)
    enqueue(conn, "sync", lock_key=LOCK_KEY, tenant_id=tenant_id)
    run_id = run(conn)
    assert claim_one(conn, "sync", limit=5)["id"] == run_id


def test_explanation_and_warning_name_the_run(conn):
    first_id, second_id = replayed_runs(conn, 2)
    wait(conn, claim_one(conn, "sync"), SIGNAL)
    detail = "job {0} must finish first, because the runs of schedule 'sync' may not overlap; see mdm.explain_job({0})"
    conn.execute(
        "update mdm.aa_job set (available_at, created_at) = ('2000-01-01Z', '2000-01-01Z') where id > %s", [first_id]
    )
    assert reasons(conn, second_id) == {"lock key blocked": detail.format(first_id)}
    assert claim(conn, "sync") == []
    assert reasons(conn, second_id) == {"lock key blocked": detail.format(first_id)}
    assert value(conn, "select job_id from mdm.v_job_checks where cause = 'signal'") == first_id
    send(conn, "go")
    successor = continue_without_key(conn, resume(conn, kind="sync")[0])
    assert reasons(conn, second_id) == {"lock key taken": detail.format(successor["id"])}


def test_child_with_the_key_can_be_repaired_while_its_run_waits(conn):
    run(conn)
    wait(conn, claim_one(conn, "sync"), {**CHILD, "lock_key": LOCK_KEY})
    child = claim_one(conn)
    step = {"name": "jobrunner.needs_repair", "value": Jsonb(True)}
    call(conn, "save_step", job_id=child["id"], lease_no=child["lease_no"], **step)
    fail(conn, child, retryable=False)
    assert resolve(conn) == 0
    call(conn, "replay_job", job_id=child["id"])
    finish(conn, claim_one(conn))
    finish(conn, resume(conn, kind="sync")[0])
    assert fire(conn) == 1


def test_child_with_the_key_is_replayed_with_its_run(conn):
    run_id = run(conn)
    wait(conn, claim_one(conn, "sync"), {**CHILD, "lock_key": LOCK_KEY})
    child = claim_one(conn)
    fail(conn, child, retryable=False)
    fail(conn, resume(conn, kind="sync")[0], retryable=False)
    call(conn, "replay_job", job_id=run_id)
    assert value(conn, "select status from mdm.aa_job where id = %s", child["id"]) == "pending"
    assert value(conn, "select replayed_job_id from mdm.aa_job_schedule where name = 'sync'") == run_id


def test_child_does_not_become_a_run_by_continuing(conn):
    run(conn)
    open_wait(conn, claim_one(conn, "sync"), SIGNAL, {"job_kind": "sync", "lock_key": LOCK_KEY}, until="first")
    continue_job(conn, claim_one(conn, "sync"), available_at="2100-01-01Z")
    send(conn, "go")
    resolve(conn)
    finish(conn, claim_one(conn, "sync"))
    assert fire(conn) == 1


def test_workflow_of_another_kind_that_shares_the_key_does_not_stop_the_schedule(conn):
    enqueue(conn, "reindex", lock_key=LOCK_KEY)
    continue_job(conn, claim_one(conn))
    wait(conn, claim_one(conn), SIGNAL)
    assert fire(conn) == 1
    finish(conn, claim_one(conn, "sync"))
