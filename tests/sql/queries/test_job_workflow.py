"""job_workflow, and how the other monitoring functions see a job that waits."""

from datetime import timedelta

import pytest

from factories.dashboard import bind, enqueue_batch
from factories.jobs import call, claim, claim_one, enqueue, fail, finish, make_tenant, rows, value
from factories.waits import CHILD, finish_with, resolve, resume, send, start_parent, wait


@pytest.fixture
def monitor(connect):
    return connect(role="mdm_monitor")


def tree(conn, job_id):
    return call(conn, "job_workflow", job_id=job_id)


def outline(conn, job_id):
    return [f"{'  ' * row['depth']}{row['type']} {row['name']}: {row['status']}" for row in tree(conn, job_id)]


def test_every_job_of_a_workflow_shows_the_same_tree_without_values(conn, monitor):
    parent = start_parent(conn)
    wait(conn, parent, CHILD, {"signal": "go"}, name="list")
    finish_with(conn, first := claim_one(conn), "secret")
    send(conn, "go", "secret")
    parent, _ = resume(conn, "list")
    wait(conn, parent, CHILD, CHILD, {"signal": "review"}, name="load", timeout="3 days")
    fail(conn, dead := claim_one(conn), retryable=False)
    wait(conn, sleeper := claim_one(conn), {"sleep": "1 hour"}, name="embargo")
    for job in (parent, first, dead, sleeper):
        assert outline(monitor, job["id"]) == [
            "job parent: waiting",
            "  wait list: done",
            "    job reindex: done",
            "    signal go: done",
            "  wait load: waiting",
            "    job reindex: dlq",
            "    job reindex: waiting",
            "      sleep embargo: waiting",
            "    signal review: waiting",
        ]
    found = tree(monitor, sleeper["id"])
    assert [row["parent_id"] for row in found] == [None, *[parent["id"]] * 6, sleeper["id"], parent["id"]]
    assert found[4]["counts"] == {"dlq": 1, "pending": 2}
    assert round((found[4]["deadline"] - found[4]["since"]) / timedelta(days=1)) == 3
    assert {row["omitted"] for row in found} == {0}
    assert "secret" not in str(found)


def test_job_outside_a_workflow_has_no_tree(conn, monitor):
    callback = enqueue_batch(conn, 1)
    for job_id in (enqueue(conn), callback, callback + 1, -1, None):
        assert tree(monitor, job_id) == []


def test_fan_out_shows_counts_with_the_first_the_failed_and_the_requested_children(conn, monitor):
    parent = start_parent(conn)
    wait(conn, parent, *[CHILD] * 60)
    children = sorted(claim(conn, limit=40), key=lambda job: job["id"])
    for child in children[:39]:
        finish(conn, child)
    fail(conn, children[39], retryable=False)
    _, fan_out, *shown = tree(monitor, children[29]["id"])
    assert [row["job_id"] - parent["id"] for row in shown] == [*range(1, 11), 30, 40, *range(41, 46)]
    assert (fan_out["counts"], fan_out["omitted"]) == ({"done": 39, "dlq": 1, "pending": 20}, 43)


def test_large_tree_is_cut_but_reaches_the_requested_job(conn, monitor):
    job = root = start_parent(conn)
    for _ in range(25):
        wait(conn, job, *[CHILD] * 9, {"job_kind": "parent"})
        job = claim_one(conn, "parent")
    from_leaf, from_root = tree(monitor, job["id"]), tree(monitor, root["id"])
    assert max(len(from_leaf), len(from_root)) < 300
    assert (from_leaf[0]["job_id"], from_leaf[-1]["job_id"], from_leaf[-1]["depth"]) == (root["id"], job["id"], 50)
    assert (from_root[-1]["type"], from_root[-1]["omitted"]) == ("job", 1)


def test_long_chain_shows_its_last_waits(conn, monitor):
    parent = start_parent(conn)
    for number in range(35):
        wait(conn, parent, name=f"w{number}")
    root, *waits = tree(monitor, parent["id"])
    assert (root["omitted"], waits[0]["name"], waits[-1]["name"]) == (5, "w5", "w34")


def test_jobs_that_wait_for_each_other_are_expanded_once(conn, monitor):
    first, second = (start_parent(conn, idempotency_key=key) for key in "ab")
    wait(conn, first, {"job_kind": "parent", "idempotency_key": "b"})
    wait(conn, second, {"job_kind": "parent", "idempotency_key": "a"})
    jobs = [(row["job_id"], row["omitted"]) for row in tree(monitor, first["id"]) if row["type"] == "job"]
    assert jobs == [(second["id"], 0), (first["id"], 0), (second["id"], 1)]


def test_wait_that_has_ended_keeps_what_its_handler_was_told(conn, monitor):
    parent = start_parent(conn)
    wait(conn, parent, CHILD, {"signal": "early"})
    finish(conn, child := claim_one(conn))
    send(conn, "early")
    parent, _ = resume(conn)
    wait(conn, parent, {"signal": "late"}, name="second", timeout="0s")
    parent, _ = resume(conn, "second")
    conn.execute("delete from mdm.aa_job_signal")
    conn.execute("delete from mdm.aa_job where id = %s", (child["id"],))
    send(conn, "late")
    wait(conn, parent, CHILD, name="third")
    fail(conn, claim_one(conn), retryable=False)
    parent, _ = resume(conn, "third")
    wait(conn, parent, {"signal": "never"}, name="fourth")
    call(conn, "stop_job", job_id=parent["id"])
    assert [line.strip() for line in outline(monitor, parent["id"])] == [
        *("job parent: failed", "wait first: done", "job None: done", "signal early: done"),
        *("wait second: timeout", "signal late: timeout", "wait third: failed", "job reindex: dlq"),
        *("wait fourth: reset", "signal never: reset"),
    ]


def test_bound_login_sees_only_the_workflows_of_its_tenants(conn, monitor):
    acme, other = make_tenant(conn, "acme"), make_tenant(conn, "other")
    ours, theirs = (start_parent(conn, tenant_id=tenant) for tenant in (acme, other))
    for parent in (ours, theirs):
        wait(conn, parent, CHILD, {"signal": "go"})
    send(conn, "go", tenant_id=other)
    bind(conn, "test_mdm_monitor", acme)
    assert outline(monitor, ours["id"])[-1] == "    signal go: waiting"
    assert tree(monitor, theirs["id"]) == tree(monitor, tree(conn, theirs["id"])[2]["job_id"]) == []
    assert rows(monitor, "select * from mdm.v_job_audit where object_type = 'signal'") == []


def test_timeline_does_not_name_the_sender_of_another_tenants_signal(conn, connect, monitor, tenant):
    send(conn, "go", tenant_id=tenant)
    parent = start_parent(conn, tenant_id=tenant)
    wait(conn, parent, {"signal": "go"})
    conn.execute("delete from mdm.aa_audit_log")  # as its retention does
    send(connect(role="mdm_admin"), "go", tenant_id=make_tenant(conn))
    [arrival] = [row for row in call(monitor, "job_timeline", job_id=parent["id"]) if row["event"] == "signal"]
    assert arrival["actor"] is None


def test_workflow_that_waits_after_a_retry_is_not_retrying(conn, monitor):
    for _ in range(10):
        fail(conn, start_parent(conn), retry_after=timedelta(0))
        wait(conn, claim_one(conn, "parent"), {"signal": "go"})
    assert call(monitor, "job_incidents") == []
    assert call(monitor, "search_jobs", filter={"retrying": True}) == []
    assert value(monitor, "select max(at) <= now() from mdm.v_job_history")


def test_audit_row_of_a_signal_is_not_taken_for_a_job(conn, monitor):
    parent = start_parent(conn)
    wait(conn, parent, {"signal": "go"})
    before = call(monitor, "job_timeline", job_id=parent["id"])
    conn.execute(f"alter table mdm.aa_job_signal alter column id restart with {parent['id']}".encode())
    send(conn, "go", "secret")
    resolve(conn)
    *earlier, arrival = call(monitor, "job_timeline", job_id=parent["id"])
    assert earlier == before
    assert arrival["event"] == "signal"
    assert "secret" not in str(arrival)
    assert value(monitor, "select count(*) from mdm.v_job_history where event = 'job_enqueued'") == 1
    assert value(monitor, "select detail from mdm.v_job_audit where object_type = 'signal'") == {"signal": "[redacted]"}
    assert {row["violations"] for row in call(monitor, "check_job_invariants")} == {0}
