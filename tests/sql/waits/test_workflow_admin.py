"""Cancelling, replaying and purging workflows."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    actions,
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    make_kind,
    make_tenant,
    refused,
    rows,
    status,
    statuses,
    value,
    violations,
)
from factories.waits import CHILD, brief, finish_with, resolve, resume, send, start_parent, wait
from runnerkit import eventually
from sessions import background

SIGNAL = {"signal": "review"}
LEFTOVERS = """select from mdm.aa_job_wait union all select from mdm.aa_job_wait_item
    union all select from mdm.aa_job_wait_event union all select from mdm.aa_job_signal"""


def purge_children(conn):
    conn.execute(
        "update mdm.aa_job_kind set retention_done = '0', retention_dlq = '0', retention_failed = '0'"
        " where job_kind = 'reindex'"
    )
    conn.execute("update mdm.aa_job_signal set expires_at = now()")
    call(conn, "cleanup_step")


def waits_for_a_lock(conn):
    eventually(lambda: value(conn, "select count(*) from pg_locks where not granted and locktype = 'transactionid'"))


def die_of_wait(conn):
    parent, outcomes = resume(conn)
    fail(conn, parent, retryable=False)
    return parent["id"], brief(outcomes)


@pytest.mark.parametrize("act", ["cancel_job", "discard_job"])
def test_cancelling_reaches_all_descendants_except_shared_ones(conn, act):
    root = start_parent(conn)
    wait(conn, root, CHILD, CHILD, {**CHILD, "idempotency_key": "shared"}, timeout="0")
    waiting, ended, shared = claim(conn, limit=3)
    wait(conn, waiting, CHILD, timeout="1 day")
    running = claim_one(conn)
    wait(conn, ended, {"job_kind": "parent", "available_at": "2100-01-01T00:00Z"}, timeout="0")
    finish(conn, resume(conn, kind="reindex")[0])
    wait(conn, resume(conn)[0], SIGNAL, name="second")
    call(conn, act, job_id=root["id"])
    assert [row["id"] for row in rows(conn, "select id from mdm.aa_job where completed_at is null")] == [shared["id"]]
    with refused("MJ001"):
        wait(conn, running, CHILD)
    assert (resolve(conn), rows(conn, "select from mdm.aa_job_wait_event"), violations(conn)) == (0, [], {})


def test_cancelling_reaches_the_children_that_a_child_is_just_enqueuing(conn, connect):
    root = start_parent(conn)
    wait(conn, root, CHILD)
    worker = connect(autocommit=False)
    wait(worker, claim_one(conn), CHILD)
    cancelling = background(call, connect(), "stop_job", job_id=root["id"])
    waits_for_a_lock(conn)
    worker.commit()
    cancelling.result()
    assert statuses(conn) == {"failed": 3}


def test_replay_repeats_only_what_failed_at_every_level(conn):
    wait(conn, start_parent(conn), CHILD, CHILD)
    good, middle = claim(conn, limit=2)
    finish_with(conn, good, "good")
    wait(conn, middle, CHILD)
    leaf = claim_one(conn)
    fail(conn, leaf, retryable=False)
    fail(conn, resume(conn, kind="reindex")[0], retryable=False)
    root_id, outcomes = die_of_wait(conn)
    assert outcomes == ["good", "dlq"]

    call(conn, "replay_job", job_id=root_id)
    root = claim_one(conn, "parent")
    assert call(conn, "get_waits", job_id=root_id, lease_no=root["lease_no"]) == [{"name": "first", "outcomes": None}]
    with refused("MJ005", match="was for 2 items, and is now for 1"):
        wait(conn, root, CHILD)
    assert wait(conn, root, CHILD, CHILD) is None
    again = {row["id"]: row for row in claim(conn, limit=5)}
    assert set(again) == {middle["id"], leaf["id"]}
    finish(conn, again[leaf["id"]])
    wait(conn, again[middle["id"]], CHILD)
    finish_with(conn, resume(conn, kind="reindex")[0], "repaired")
    assert brief(resume(conn)[1]) == ["good", "repaired"]
    assert statuses(conn) == {"running": 1, "done": 3}


@pytest.mark.parametrize("loss", ["purged", "superseded"])
def test_replay_enqueues_a_child_anew_that_cannot_be_replayed(conn, loss):
    item = {**CHILD, "idempotency_key": "base"} if loss == "superseded" else CHILD
    wait(conn, start_parent(conn), CHILD, item)
    good, bad = claim(conn, limit=2)
    finish_with(conn, good, "kept")
    fail(conn, bad, retryable=False)
    parent_id, _ = die_of_wait(conn)
    if loss == "purged":
        purge_children(conn)
    elif loss == "superseded":
        enqueue(conn, idempotency_key="base", on_conflict="update")
    call(conn, "replay_job", job_id=parent_id)
    wait(conn, claim_one(conn, "parent"), CHILD, item)
    [child] = claim(conn, limit=5)
    finish_with(conn, child, "new")
    assert brief(resume(conn)[1]) == ["kept", "new"]


@pytest.mark.parametrize("is_purged", [False, True])
def test_replay_never_repeats_a_child_that_is_done_without_a_result(conn, is_purged):
    wait(conn, start_parent(conn), CHILD, CHILD)
    paid, bad = claim(conn, limit=2)
    step = {"name": "jobrunner.dropped_result", "value": Jsonb("not JSON")}
    call(conn, "save_step", job_id=paid["id"], lease_no=paid["lease_no"], **step)
    finish(conn, paid)
    fail(conn, bad, retryable=False)
    parent_id, _ = die_of_wait(conn)
    if is_purged:
        purge_children(conn)
    call(conn, "replay_job", job_id=parent_id)
    wait(conn, claim_one(conn, "parent"), CHILD, CHILD)
    [child] = claim(conn, limit=5)
    finish_with(conn, child, "new")
    assert die_of_wait(conn)[1] == ["no_result", "new"]
    call(conn, "replay_job", job_id=parent_id)
    assert (brief(wait(conn, claim_one(conn, "parent"), CHILD, CHILD)), claim(conn)) == (["no_result", "new"], [])


def test_replay_repeats_the_wait_that_was_opened_last(conn):
    parent = start_parent(conn)
    wait(conn, parent, SIGNAL)
    for action in ("stop_job", "replay_job"):
        call(conn, action, job_id=parent["id"])
    wait(conn, claim_one(conn, "parent"), {"sleep": "0"}, name="added by a deployment")
    wait(conn, resume(conn, "added by a deployment")[0], SIGNAL, timeout="0")
    call(conn, "replay_job", job_id=die_of_wait(conn)[0])
    assert wait(conn, claim_one(conn, "parent"), SIGNAL) is None


def test_count_of_affected_children_is_what_the_action_changes(conn, connect):
    admin = connect(role="mdm_admin")
    root = start_parent(conn)
    wait(conn, root, CHILD, CHILD, CHILD, {**CHILD, "idempotency_key": "shared"})
    done, middle, dead = claim(conn, limit=3)
    finish(conn, done)
    fail(conn, dead, retryable=False)
    wait(conn, middle, CHILD, CHILD)

    def count(action, *job_ids):
        return value(admin, "select mdm.count_affected_children(%s, %s)", action, list(job_ids))

    assert (count("stop", root["id"]), count("discard", root["id"], middle["id"]), count("stop", 0)) == (3, 2, 0)
    call(admin, "stop_job", job_id=root["id"])
    assert (statuses(conn)["failed"], count("stop", root["id"]), count("replay", root["id"])) == (1 + 3, 0, 4)
    call(admin, "replay_job", job_id=root["id"])
    assert statuses(conn) == {"done": 1, "pending": 1 + 4 + 1}
    with refused("MJ005", match="unknown action"):
        count("run", root["id"])


@pytest.mark.parametrize("act", ["cancel_job", "discard_job"])
def test_kind_that_asks_gets_one_reaction_to_a_cancellation(conn, act):
    make_kind(conn, "undo", on_death="undo", react_to_cancel=True)
    make_kind(conn, "part", on_death="undo", react_to_cancel=True)
    make_kind(conn, "released", on_death="undo")
    make_kind(conn, "parent", on_death="undo", react_to_cancel=True)
    parent = start_parent(conn, payload={"order": 7})
    wait(conn, parent, {"job_kind": "part"}, {"job_kind": "released"})
    call(conn, act, job_id=parent["id"])
    call(conn, "discard_job", job_id=parent["id"] + 1)
    reactions = claim(conn, "undo", limit=5)
    dead = [each["payload"]["dead"] for each in reactions]
    assert [(each["job_kind"], each["payload"], each["cause"]) for each in dead] == [
        ("part", {}, "cancelled"),
        ("parent", {"order": 7}, "cancelled"),
    ]
    call(conn, "stop_job", job_id=reactions[0]["id"])
    assert (claim(conn, "undo"), all(each["error"] for each in dead)) == ([], True)


@pytest.mark.parametrize("reaction", ["step", "wait", None])
def test_replay_starts_a_timeout_again_unless_the_handler_has_acted_on_it(conn, reaction):
    wait(conn, start_parent(conn), SIGNAL, timeout="0")
    parent, outcomes = resume(conn)
    if reaction == "step":
        call(conn, "save_step", job_id=parent["id"], lease_no=parent["lease_no"], name="refund", value=Jsonb(1))
    elif reaction == "wait":
        wait(conn, parent, name="undo")
    fail(conn, parent, retryable=False)
    call(conn, "replay_job", job_id=parent["id"])
    assert wait(conn, claim_one(conn, "parent"), SIGNAL, timeout="1 day") == (outcomes if reaction else None)
    assert resolve(conn) == 0


def test_bulk_calls_cancel_and_replay_each_job_once(conn):
    parent = start_parent(conn)
    wait(conn, parent, CHILD)
    call(conn, "stop_jobs", filter=Jsonb({"all": True}), dry_run=False)
    call(conn, "replay_job", job_id=parent["id"])
    wait(conn, claim_one(conn, "parent"), CHILD)
    child = claim_one(conn)
    fail(conn, child, retryable=False)
    die_of_wait(conn)
    call(conn, "replay_jobs", filter=Jsonb({"all": True}), dry_run=False)
    assert actions(conn, child["id"]) == ["job_enqueued", "job_stop", "job_replay", "job_dlq", "job_replay"]


def test_retention_takes_no_result_that_is_still_needed(conn):
    wait(conn, start_parent(conn), CHILD, CHILD, {**CHILD, "idempotency_key": "base"}, SIGNAL, {"signal": "last"})
    good, bad, old = claim(conn, limit=3)
    finish_with(conn, good, "result")
    fail(conn, bad, retryable=False)
    enqueue(conn, idempotency_key="base", on_conflict="update")
    fail(conn, old, retry_after="0")
    finish_with(conn, claim_one(conn), "successor")
    send(conn, "review", "yes")
    purge_children(conn)
    assert (statuses(conn), call(conn, "get_signal", key="review")) == ({"pending": 1}, [])
    send(conn, "last", 1)
    assert brief(resume(conn)[1]) == ["result", "dlq", "successor", "yes", 1]


def test_shared_job_that_is_purged_while_a_wait_joins_it_runs_again(conn, connect):
    enqueue(conn, idempotency_key="base")
    finish(conn, claim_one(conn))
    parent = start_parent(conn)
    conn.execute("update mdm.aa_job_kind set retention_done = '0'")
    purger = connect(autocommit=False)
    call(purger, "purge_jobs")
    joining = background(wait, connect(), parent, {**CHILD, "idempotency_key": "base"})
    waits_for_a_lock(conn)
    purger.commit()
    joining.result()
    finish_with(conn, claim_one(conn), "again")
    assert brief(resume(conn)[1]) == ["again"]


def test_purging_a_tenant_leaves_nothing_of_its_workflows(conn):
    tenant = make_tenant(conn)
    parent = start_parent(conn, tenant_id=tenant)
    wait(conn, parent, CHILD, SIGNAL, timeout="1 day")
    send(conn, "review", "secret", tenant_id=tenant)
    call(conn, "purge_tenant", tenant_id=tenant, reason="asked")
    assert (resolve(conn), rows(conn, LEFTOVERS), status(conn, parent["id"])) == (0, [], "gone")
    assert rows(conn, "select from mdm.aa_audit_log where payload ? 'signal'") == []


def test_jobs_that_died_of_a_cycle_can_be_replayed(conn):
    first, second = (start_parent(conn, idempotency_key=key) for key in "ab")
    wait(conn, first, {"job_kind": "parent", "idempotency_key": "b"})
    wait(conn, second, {"job_kind": "parent", "idempotency_key": "a"})
    assert [die_of_wait(conn)[1] for _ in range(2)] == [["cycle"], ["dlq"]]
    call(conn, "replay_job", job_id=first["id"])
    assert statuses(conn) == {"pending": 2}
    assert [actions(conn, each["id"]).count("job_replay") for each in (first, second)] == [1, 1]


def test_discarding_dead_parents_in_bulk_cancels_their_children(conn):
    wait(conn, start_parent(conn), CHILD, timeout="0")
    die_of_wait(conn)
    call(conn, "discard_jobs", filter={"job_kind": "parent"}, dry_run=False)
    assert statuses(conn) == {"failed": 1}


def test_purging_a_tenant_gives_a_parent_without_one_no_result(conn):
    tenant = make_tenant(conn)
    wait(conn, start_parent(conn), {**CHILD, "tenant_id": str(tenant)})
    finish_with(conn, claim_one(conn), "personal")
    call(conn, "purge_tenant", tenant_id=tenant, reason="asked")
    assert brief(resume(conn)[1]) == ["deleted"]
