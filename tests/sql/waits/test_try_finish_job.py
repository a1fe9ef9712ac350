"""The functions behind `ctx.finish`: try_finish_job completes a job, and lease_states tells whether that committed."""

import psycopg
import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim_one, enqueue, finish, make_kind, status, value

TRY = "select mdm.try_finish_job(%s, %s, %s)"


@pytest.fixture
def claimed(conn):
    make_kind(conn, "tried")
    enqueue(conn, "tried")
    return claim_one(conn, "tried")


def try_finish(conn, job, **options):
    return conn.execute(TRY, [job["id"], job["lease_no"], Jsonb(options)]).fetchone()[0]


def test_only_a_second_call_in_the_same_transaction_finishes_without_a_write(conn, claimed):
    assert [try_finish(conn, claimed) for _ in range(2)] == ["unwritten", "unwritten"]
    with conn.transaction():
        assert [try_finish(conn, claimed) for _ in range(2)] == ["unwritten", "done"]
    assert status(conn, claimed["id"]) == "done"


def test_rejection_keeps_the_callers_writes_and_none_of_its_own(conn, claimed):
    options = {"successor": '{"job_kind": "tried"}', "expects_result": True, "steps": {"": "1"}}
    with conn.transaction():
        own = enqueue(conn, "tried")
        assert try_finish(conn, claimed, **options) == "rejected"
    assert value(conn, "select array_agg(id order by id) from mdm.aa_job") == [claimed["id"], own]
    assert value(conn, "select count(*) from mdm.aa_job_pending_result") == 0
    assert status(conn, claimed["id"]) == "running"


def test_lost_lease_aborts_the_transaction(conn, connect, claimed):
    call(conn, "stop_job", job_id=claimed["id"])
    session = connect()
    session.execute("begin")
    enqueue(session, "tried")
    with pytest.raises(psycopg.Error) as raised:
        try_finish(session, claimed)
    session.execute("commit")
    assert (raised.value.sqlstate, raised.value.diag.message_detail) == ("MJ001", "stopped")
    assert value(conn, "select count(*) from mdm.aa_job") == 1


def test_lease_states_answers_as_lease_state_does(conn, claimed):
    enqueue(conn, "tried")
    done = claim_one(conn, "tried")
    finish(conn, done)
    job_ids = [done["id"], claimed["id"], done["id"], -1]
    lease_nos = [done["lease_no"], claimed["lease_no"], claimed["lease_no"], done["lease_no"]]
    states = conn.execute("select mdm.lease_states(%s::bigint[], %s::bigint[])", [job_ids, lease_nos]).fetchall()
    assert states == [("done",), ("running",), ("claimed again",), ("gone",)]
