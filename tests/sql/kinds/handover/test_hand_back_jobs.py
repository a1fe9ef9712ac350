"""mdm.hand_back_jobs gives a platform's former queue what ours knew."""

import pytest
from psycopg.types.json import Jsonb

from factories.entities import make_type
from factories.former_queue import MAIL, add_old_job, adopt, hand_back, old_jobs, our_jobs
from factories.jobs import (
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    make_job,
    make_kind,
    refused,
    statuses,
    value,
    violations,
)

KEPT = ("tenant_id", "payload", "priority", "attempts", "max_attempts", "available_at", "idempotency_key", "last_error")
KEPT += ("created_at", "completed_at")


def keys(conn):
    return {job["idempotency_key"]: job["status"] for job in old_jobs(conn, "idempotency_key is not null")}


def test_jobs_go_back_with_their_attempts_errors_times_and_keys(conn, tenant):
    for state in "dlq", "failed", "running", "pending":
        make_job(conn, state, "email_send", payload=MAIL, tenant_id=tenant, idempotency_key=state)
    before = our_jobs(conn)
    assert hand_back(conn) == {"moved": 4}
    copies = old_jobs(conn)
    assert [[job[name] for name in KEPT] for job in copies] == [[job[name] for name in KEPT] for job in before]
    assert [job["status"] for job in copies] == ["dlq", "failed", "pending", "pending"]
    assert statuses(conn) == {"dlq": 1, "failed": 3}
    assert violations(conn) == {}
    assert hand_back(conn) == {}
    assert old_jobs(conn) == copies


def test_keys_survive_the_way_there_and_back_and_there_again(conn, tenant):
    add_old_job(conn, tenant, "done", idempotency_key="sent before")
    for key in "sent by us", "retrying":
        add_old_job(conn, tenant, idempotency_key=key)
    adopt(conn)
    sent, retrying = claim(conn, "email_send", limit=2)
    finish(conn, sent)
    fail(conn, retrying)
    expected = {"sent before": "done", "sent by us": "done", "retrying": "pending"}
    assert hand_back(conn) == {"moved": 1, "keys": 1}
    assert keys(conn) == expected
    assert adopt(conn) == {"moved": 1, "keys": 2}
    assert {job["idempotency_key"]: job["status"] for job in our_jobs(conn) if job["idempotency_key"]} == expected


def test_only_the_job_of_a_key_that_would_have_run_goes_back(conn, tenant):
    make_kind(conn, "export")
    superseded = make_job(conn, "running", "export", tenant_id=tenant, idempotency_key="k")
    enqueue(conn, "export", {"n": 2}, tenant_id=tenant, idempotency_key="k", on_conflict="update")
    fail(conn, superseded)
    enqueue(conn, "export", {"n": 3}, tenant_id=tenant, idempotency_key="still there")
    add_old_job(conn, tenant, job_kind="export", payload={"n": 4}, idempotency_key="still there")
    assert hand_back(conn) == {"moved": 1}
    assert [job["payload"] for job in old_jobs(conn)] == [{"n": 2}, {"n": 4}]


@pytest.mark.parametrize(("kind", "cause"), [("plain", 'enum old_kind: "plain"'), ("export", '"tenant_id"')])
def test_job_that_the_table_cannot_take_is_refused_until_it_is_left_out(conn, tenant, kind, cause):
    make_kind(conn, kind)
    enqueue(conn, kind, tenant_id=tenant if kind == "plain" else None)
    enqueue(conn, "email_send", MAIL, tenant_id=tenant)
    conn.execute("alter table old_job drop created_at")
    with refused("MJ005", match=cause):
        hand_back(conn)
    assert statuses(conn) == {"pending": 2}
    assert hand_back(conn, "case job_kind when 'email_send' then payload - 'text' end") == {"moved": 1, "left_out": 1}
    assert value(conn, "select payload from old_job") == {"to": MAIL["to"], "subject": "Hello"}
    assert statuses(conn) == {"failed": 2}


def test_runners_imports_and_workflows_must_end_first(conn, tenant):
    call(conn, "announce_runner", runner_id="r1", kinds=["reindex"])
    with refused("MJ004", match="the runner r1 is still active"):
        hand_back(conn)
    conn.execute("select mdm.announce_runner('r1', '{}')")

    upload = value(conn, "select mdm.create_import(%s, %s, 'a.csv')", tenant, make_type(conn))
    conn.execute("update mdm.aa_import set status = 'pending'")
    with refused("MJ004", match=f"the import {upload} is not finished"):
        hand_back(conn)
    conn.execute("select mdm.cancel_job(id) from mdm.aa_job")

    make_kind(conn, "export")
    enqueue(conn, "export", tenant_id=tenant)
    flow = claim_one(conn, "export")
    call(conn, "wait_for_jobs", job_id=flow["id"], lease_no=flow["lease_no"], name="w", jobs=Jsonb([{"signal": "go"}]))
    with refused("MJ004", match=f"job {flow['id']} waits"):
        hand_back(conn)
    assert hand_back(conn, "null") == {"left_out": 1}
    assert old_jobs(conn) == []
