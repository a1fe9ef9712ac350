"""A job that has stopped for a repair is dead, but has not failed."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim_one, enqueue, fail, make_kind, rows, status, stored, value, violations
from factories.waits import (
    CHILD,
    brief,
    finish_with,
    open_wait,
    resolve,
    resume,
    send,
    start_parent,
    stop_for_repair,
    wait,
)


def backdate(conn, job_id, by):
    conn.execute("update mdm.aa_job set completed_at = completed_at - %s::interval where id = %s", (by, job_id))


def reactions(conn):
    found = rows(conn, "select payload -> 'dead' as dead from mdm.aa_job where job_kind = 'undo' order by id")
    return [(each["dead"]["cause"], each["dead"].get("needs_repair")) for each in found]


@pytest.mark.parametrize("until", ["all", "first", "failure"])
def test_parent_waits_for_the_replay(conn, until):
    open_wait(conn, start_parent(conn), CHILD, until=until)
    child_id = stop_for_repair(conn)
    call(conn, "_maintain_waits", limit=10)
    assert resolve(conn) == 0
    assert status(conn, child_id) == "dlq"
    assert violations(conn) == {}
    call(conn, "replay_job", job_id=child_id)
    finish_with(conn, claim_one(conn), "shipped")
    assert brief(resume(conn)[1]) == ["shipped"]


def test_death_after_the_replay_is_a_failure(conn):
    wait(conn, start_parent(conn), CHILD)
    call(conn, "replay_job", job_id=stop_for_repair(conn))
    fail(conn, claim_one(conn), retryable=False)
    assert brief(resume(conn)[1]) == ["dlq"]


@pytest.mark.parametrize(("action", "outcome"), {"stop": "failed", "cancel": "failed", "discard": "deleted"}.items())
def test_giving_the_child_up_ends_the_wait(conn, action, outcome):
    wait(conn, start_parent(conn), CHILD)
    child_id = stop_for_repair(conn)
    assert resolve(conn) == 0
    call(conn, f"{action}_job", job_id=child_id)
    assert brief(resume(conn)[1]) == [outcome]


def test_wait_times_out_and_a_replay_of_the_parent_replays_the_child(conn):
    wait(conn, start_parent(conn), CHILD, timeout="1 hour")
    child_id = stop_for_repair(conn)
    conn.execute("update mdm.aa_job_wait set deadline = clock_timestamp()")
    parent, outcomes = resume(conn)
    assert brief(outcomes) == ["timeout"]
    fail(conn, parent, retryable=False)
    call(conn, "replay_job", job_id=parent["id"])
    assert status(conn, child_id) == "pending"


def test_later_parent_of_a_shared_child_waits_too(conn):
    enqueue(conn, idempotency_key="base")
    stop_for_repair(conn)
    wait(conn, start_parent(conn), {**CHILD, "idempotency_key": "base"})
    assert resolve(conn) == 0


def test_cancelling_the_parent_cancels_the_child(conn):
    parent = start_parent(conn)
    wait(conn, parent, CHILD)
    child_id = stop_for_repair(conn)
    assert value(conn, "select mdm.count_affected_children('stop', %s)", [parent["id"]]) == 1
    call(conn, "stop_job", job_id=parent["id"])
    assert status(conn, child_id) == "failed"


def test_batch_counts_it_as_dead(conn):
    make_kind(conn, "callback")
    call(conn, "enqueue_batch", jobs=Jsonb([CHILD]), then=Jsonb({"job_kind": "callback"}))
    stop_for_repair(conn)
    resolve(conn)
    assert claim_one(conn, "callback")["payload"]["batch"]["dlq"] == 1


def test_retention_keeps_it_until_it_is_cancelled(conn):
    enqueue(conn, make_kind(conn, "part", retention_dlq="1 day", retention_failed="1 day"))
    job_id = stop_for_repair(conn, "part")
    backdate(conn, job_id, "2 days")
    call(conn, "purge_jobs")
    assert status(conn, job_id) == "dlq"
    call(conn, "stop_job", job_id=job_id)
    backdate(conn, job_id, "2 days")
    call(conn, "purge_jobs")
    assert stored(conn, job_id) is None


@pytest.mark.parametrize("react_to_cancel", [False, True])
@pytest.mark.parametrize("action", ["stop_job", "cancel_job", "discard_job", "discard_jobs"])
def test_reaction_runs_once_when_the_job_is_given_up(conn, action, react_to_cancel):
    enqueue(conn, make_kind(conn, "order", on_death=make_kind(conn, "undo"), react_to_cancel=react_to_cancel))
    job_id = stop_for_repair(conn, "order")
    assert reactions(conn) == []
    arguments = {"filter": Jsonb({"all": True}), "dry_run": False} if action == "discard_jobs" else {"job_id": job_id}
    call(conn, action, **arguments)
    assert reactions(conn) == [("cancelled", None)]
    conn.execute("select mdm.discard_job(id) from mdm.aa_job where id = %s", [job_id])
    assert reactions(conn) == [("cancelled", None)]


def test_reaction_runs_when_the_parent_is_cancelled(conn):
    parent = start_parent(conn)
    wait(conn, parent, {"job_kind": make_kind(conn, "order", on_death=make_kind(conn, "undo"))})
    stop_for_repair(conn, "order")
    call(conn, "stop_job", job_id=parent["id"])
    assert reactions(conn) == [("cancelled", None)]


def test_replay_warns_of_undone_work_only_after_a_reaction(conn):
    def warnings():
        return [each["reason"] for each in call(conn, "explain_replay", job_ids=[job_id])]

    enqueue(conn, make_kind(conn, "order", on_death=make_kind(conn, "undo")))
    job_id = stop_for_repair(conn, "order")
    assert warnings() == []
    call(conn, "replay_job", job_id=job_id)
    stop_for_repair(conn, "order")
    call(conn, "stop_job", job_id=job_id)
    assert warnings() == ["work undone"]


def test_death_and_cancellation_after_the_replay_react_as_usual(conn):
    enqueue(conn, make_kind(conn, "order", on_death=make_kind(conn, "undo")))
    job_id = stop_for_repair(conn, "order")
    call(conn, "replay_job", job_id=job_id)
    fail(conn, claim_one(conn, "order"), retryable=False)
    call(conn, "stop_job", job_id=job_id)
    assert reactions(conn) == [("error", None)]


def test_operator_is_led_to_the_child(conn, connect):
    monitor, parent = connect(role="mdm_monitor"), start_parent(conn)
    wait(conn, parent, CHILD, CHILD)
    child_id = stop_for_repair(conn)
    finish_with(conn, claim_one(conn), None)
    [reason, *_] = call(monitor, "explain_job", job_id=parent["id"])
    assert f"job {child_id} has stopped for a repair" in reason["detail"]
    assert call(monitor, "explain_job", job_id=child_id)[0]["detail"] == "stopped for a repair: does not fit"
    assert call(monitor, "job_workflow", job_id=child_id)[1]["counts"] == {"dlq": 1, "done": 1}

    query = "select subject, job_id, warning from mdm.v_job_checks where cause = 'dead job'"
    assert rows(monitor, query) == []
    backdate(conn, child_id, "1 hour")
    [warning] = rows(monitor, query)
    assert (warning["subject"], warning["job_id"]) == ("parent", child_id)
    assert f"jobrunner dlq replay {child_id}" in warning["warning"]


def test_warning_about_jobs_behind_the_parent_names_the_child(conn):
    make_kind(conn, "parent", strict_order=True)
    wait(conn, start_parent(conn, lock_key="a"), CHILD)
    child_id = stop_for_repair(conn)
    enqueue(conn, "parent", lock_key="a", available_at="2000-01-01Z")
    conn.execute("update mdm.aa_job set created_at = '2000-01-01Z'")
    [warning] = rows(conn, "select warning from mdm.v_job_checks where cause = 'dead job'")
    assert f"job {child_id} has stopped for a repair" in warning["warning"]


def test_dead_jobs_are_cancelled_by_filter_only_with_their_status(conn):
    enqueue(conn, make_kind(conn, "order", on_death=make_kind(conn, "undo")))
    job_id, pending_id = stop_for_repair(conn, "order"), enqueue(conn, "order")
    assert value(conn, "select array_agg(job_id) from mdm.v_job where needs_repair") == [job_id]
    assert value(conn, "select mdm.count_jobs('order', 'repair')") == 1
    dead = {"job_kind": "order", "status": "dlq"}
    assert [each["job_id"] for each in call(conn, "stop_jobs", filter={"job_kind": "order"})] == [pending_id]
    assert call(conn, "stop_jobs", filter=dead | {"completed_before": "2020-01-01"}) == []
    assert call(conn, "stop_jobs", filter=dead, dry_run=False) == [{"job_id": job_id, "outcome": "stopped"}]
    assert reactions(conn) == [("cancelled", None)]
    assert value(conn, "select count(*) from mdm.v_job where needs_repair") == 0


def test_correction_is_explained_and_enters_the_timelines_of_the_jobs_that_it_reaches(conn):
    def corrections():
        events = {job_id: call(conn, "job_timeline", job_id=job_id) for job_id in job_ids}
        return [
            (job_id, each["detail"]) for job_id in events for each in events[job_id] if each["event"] == "corrected"
        ]

    make_kind(conn, "parent", redact=["pin"])
    for _ in range(3):
        wait(conn, start_parent(conn), {"signal": "price"})
    assert call(conn, "explain_correction", job_id=value(conn, "select min(id) from mdm.aa_job"), key="price") == []
    send(conn, "price", {"pin": 1, "net": "ten"})
    stopped, retrying, moved_on = jobs = [resume(conn)[0] for _ in range(3)]
    job_ids = [each["id"] for each in jobs]
    stop_for_repair(conn, claimed=stopped)
    fail(conn, retrying)
    wait(conn, moved_on, CHILD, name="second")
    assert call(conn, "explain_correction", job_id=stopped["id"], key="price") == [
        {"job_id": stopped["id"], "is_reached": True, "value": {"pin": "[redacted]", "net": "ten"}},
        {"job_id": retrying["id"], "is_reached": True, "value": None},
        {"job_id": moved_on["id"], "is_reached": False, "value": None},
    ]
    call(conn, "put_signal", key="price", value={"pin": 1, "net": "ten"}, options={"replace": True})
    assert corrections() == []
    for net in (9, 10):
        call(conn, "put_signal", key="price", value={"net": net}, options={"replace": True})
    assert corrections() == [(stopped["id"], "price"), (retrying["id"], "price")]
