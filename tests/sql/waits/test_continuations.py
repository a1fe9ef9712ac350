"""A workflow is one thing across the jobs in which it continues."""

import pytest
from psycopg.types.json import Jsonb

from factories.dashboard import bind
from factories.jobs import call, claim_one, enqueue, finish, job, make_kind, make_tenant, refused, rows, status, value
from factories.waits import CHILD, brief, continue_job, finish_with, resolve, resume, start_parent, wait
from runnerkit import eventually
from sessions import background, is_blocked

SHARED = {**CHILD, "idempotency_key": "ada"}


def successor(conn, job_id):
    return value(conn, "select mdm.get_successor(%s)", job_id)


def purge(conn, *job_ids):
    conn.execute("update mdm.aa_job set completed_at = '2000-01-01Z' where id = any (%s)", (list(job_ids),))
    call(conn, "purge_jobs")


@pytest.fixture
def chain(conn):
    """The IDs of a keyed job that has continued in another kind, and of its successor."""
    first_id = enqueue(conn, idempotency_key="ada")
    return first_id, continue_job(conn, claim_one(conn), job_kind=make_kind(conn, "later"))


def test_later_parent_of_the_key_gets_the_final_result_despite_retention(conn, chain):
    purge(conn, chain[0])
    wait(conn, start_parent(conn), SHARED)
    assert resolve(conn) == 0
    continue_job(conn, claim_one(conn, "later"))
    finish_with(conn, claim_one(conn, "later"), "final")
    assert brief(resume(conn)[1]) == ["final"]
    purge(conn, chain[0])
    assert call(conn, "get_job", job_id=chain[0]) == []


@pytest.mark.parametrize("action", ["stop", "join"])
def test_call_that_meets_the_successor_as_it_continues_reaches_the_next(conn, connect, chain, action):
    worker, other, parent = connect(), connect(), start_parent(conn)
    claimed = claim_one(conn, "later")
    with worker.transaction():
        third_id = continue_job(worker, claimed)
        if action == "stop":
            meeting = background(call, other, "stop_job", job_id=chain[0])
        else:
            meeting = background(wait, other, parent, SHARED)
        eventually(lambda: is_blocked(conn, other.info.backend_pid))
    meeting.result()
    if action == "stop":
        assert status(conn, third_id) == "failed"
    else:
        assert value(conn, "select child_id from mdm.aa_job_wait_item") == third_id


def test_first_id_leads_to_the_successor(conn, chain):
    first_id, later_id = chain
    assert [successor(conn, each) for each in (first_id, later_id, 0, None)] == [later_id, None, None, None]
    assert call(conn, "explain_job", job_id=first_id)[0]["detail"].endswith(f"continued as #{later_id}")
    for action in ("replay_job", "discard_job", "run_job_now"):
        with refused("MJ004", match=f"continued as #{later_id}"):
            call(conn, action, job_id=first_id)
    wait(conn, claim_one(conn, "later"), CHILD)
    assert value(conn, "select mdm.count_affected_children('stop', %s)", [first_id]) == 1
    assert value(conn, "select mdm.stop_job(%s)", first_id) == "stopped"
    assert [status(conn, each) for each in chain] == ["done", "failed"]


def test_first_id_works_after_its_job_is_purged(conn):
    first_id = enqueue(conn)
    later_id = continue_job(conn, claim_one(conn))
    purge(conn, first_id)
    assert call(conn, "get_job", job_id=first_id) == []
    assert successor(conn, first_id) == later_id
    call(conn, "stop_job", job_id=first_id)
    assert status(conn, later_id) == "failed"


def test_discarded_successor_does_not_make_an_earlier_job_the_end(conn, chain):
    first_id, later_id = chain
    call(conn, "discard_job", job_id=later_id)
    assert successor(conn, first_id) == later_id
    wait(conn, start_parent(conn), SHARED)
    assert brief(resume(conn)[1]) == ["deleted"]
    purge(conn, first_id)
    assert rows(conn, "select from mdm.aa_job_continuation") == []


def test_bound_login_learns_nothing_of_another_tenant(conn, connect):
    first = start_parent(conn, tenant_id=make_tenant(conn))
    continue_job(conn, first)
    admin = connect(role="mdm_admin")
    bind(conn, admin.info.user, make_tenant(conn))
    assert successor(admin, first["id"]) is None
    with refused("MJ002", match=f"no job {first['id']}"):
        call(admin, "stop_job", job_id=first["id"])


@pytest.mark.parametrize(
    ("given", "expected"),
    [({}, {"a": 1, "b": None}), ({"context": None}, {"a": 1, "b": None}), ({"context": {"b": 2}}, {"a": 1, "b": 2})],
)
def test_successor_has_the_context(conn, given, expected):
    first = start_parent(conn, context=Jsonb({"a": 1, "b": None}))
    assert job(conn, continue_job(conn, first, **given))["context"] == expected


def test_schedule_without_overlap_waits_for_the_whole_workflow(conn):
    call(conn, "set_schedule", name="nightly", cron="1m", job_kind="reindex")
    call(conn, "alter_schedule", name="nightly", settings=Jsonb({"overlap": False}))
    first_id = value(conn, "select mdm.run_schedule('nightly')")
    later_id = continue_job(conn, claim_one(conn))
    purge(conn, first_id)
    with refused("MJ004", match=f"job {later_id} of schedule"):
        call(conn, "run_schedule", name="nightly")
    query = "select last_job_id, last_status from mdm.v_job_schedule where name = 'nightly'"
    assert rows(conn, query) == [{"last_job_id": later_id, "last_status": "pending"}]
    conn.execute("update mdm.aa_job_schedule set last_at = now() - interval '1 day' where name = 'nightly'")
    assert value(conn, "select job_id from mdm.v_job_checks where cause = 'schedule'") == later_id
    finish(conn, claim_one(conn))
    assert value(conn, "select mdm.run_schedule('nightly')") > later_id
