"""While a snapshot keeps every row version, workflows do not get more expensive, and no wake-up is lost."""

from itertools import cycle

import pytest
from psycopg.types.json import Jsonb

from factories.floors import old_snapshot, survey
from factories.jobs import call, claim_one, finish, make_kind, make_tenant
from factories.waits import CHILD, send, start_parent, wait
from installed import bind_to_tenant
from planner.plans import NEITHER_SWEEP_NOR_SURVEY, buffers

RESOLVE = "select * from mdm.resolve_waits()"
RUN_250_WORKFLOWS = """
    do $$
    declare
      v_job mdm.aa_job;
    begin
      perform mdm.enqueue_job('parent') from generate_series(1, 250);
      for v_job in select * from mdm.claim_job('w', '{parent}', null, 250) loop
        perform mdm.wait_for_jobs(v_job.id, v_job.lease_no, 'first',
          jsonb_build_array(jsonb '{"job_kind": "reindex"}', jsonb_build_object('signal', v_job.id::text)), '1 day');
        perform mdm.send_signal(v_job.id::text);
      end loop;
      perform mdm.finish_jobs(array_agg(id), array_agg(lease_no)) from mdm.claim_job('w', '{reindex}', null, 250);
      perform mdm.close_batches();
      perform mdm.finish_jobs(array_agg(id), array_agg(lease_no)) from mdm.claim_job('w', '{parent}', null, 250);
    end $$
"""


@pytest.fixture
def held(make_database):
    """Connects to a database in which another session holds a snapshot."""
    connect = make_database()
    with old_snapshot(connect()):
        make_kind(connect(), "parent")
        yield connect


def leave_taken_events(conn, due_in="-1 minute"):
    """Leave as many as 100,000 workflows would."""
    conn.execute(
        "insert into mdm.aa_job_wait_event (due_at, waiter_id)"
        " select now() + %s::interval, 0 from generate_series(1, 300000)",
        [due_in],
    )
    conn.execute("delete from mdm.aa_job_wait_event where waiter_id = 0")


def costs(conn):
    """Run one workflow, and return the pages that each call touches. The first of two loads catalogs."""
    survey(conn)
    for _ in range(2):
        parent = start_parent(conn)
        key = str(parent["id"])
        query = "select mdm.wait_for_jobs(%s, %s, 'first', %s, '1 day')"
        found = {"wait": buffers(conn, query, parent["id"], parent["lease_no"], Jsonb([CHILD, {"signal": key}]))}
        child = claim_one(conn)
        found["finish"] = buffers(conn, "select mdm.finish_job(%s, %s)", child["id"], child["lease_no"])
        found["signal"] = buffers(conn, "select mdm.send_signal(%s)", key)
        found["resolve"] = buffers(conn, RESOLVE)
        with conn.transaction(force_rollback=True):
            conn.execute(NEITHER_SWEEP_NOR_SURVEY)
            found["claim"] = buffers(conn, "select * from mdm.claim_job('measured', '{parent}', null, 1)")
        finish(conn, claim_one(conn, "parent"))
    return found


def test_cost_of_a_workflow_stays_flat(held):
    conn = held()
    conn.execute(RUN_250_WORKFLOWS)
    first = costs(conn)
    for _ in range(12):
        conn.execute(RUN_250_WORKFLOWS)
    leave_taken_events(conn)
    last = costs(conn)
    assert {name for name, pages in last.items() if pages > 2 * first[name]} == set(), (first, last)


def test_idle_call_does_not_read_the_timeouts_of_finished_waits(held):
    conn = held()
    first = min(buffers(conn, RESOLVE) for _ in range(2))
    leave_taken_events(conn, due_in="1 day")
    conn.execute(RESOLVE)  # a session reads each event once
    assert buffers(conn, RESOLVE) <= first + 30


def test_event_of_an_unserved_tenant_does_not_slow_a_bound_runner(held):
    conn, runner = held(), held()
    bind_to_tenant(conn, "test_mdm_worker", make_tenant(conn))
    send(conn, "review", tenant_id=make_tenant(conn))
    conn.execute("update mdm.aa_job_wait_event set due_at = now() - interval '1 hour'")
    runner.execute("set session authorization test_mdm_worker")
    first = min(buffers(runner, RESOLVE) for _ in range(2))
    leave_taken_events(conn)
    runner.execute(RESOLVE)
    assert buffers(runner, RESOLVE) <= first + 30


def test_idle_runner_is_not_asked_to_repeat_a_slow_scan(held):
    leave_taken_events(held())
    assert call(held(), "resolve_waits") == [{"jobs": 0, "next_at": None}]


def test_open_transaction_with_many_events_does_not_slow_the_scan(held):
    conn, sender = held(), held()
    first = min(buffers(conn, RESOLVE) for _ in range(2))
    with sender.transaction():
        leave_taken_events(sender)
        conn.execute("select pg_current_xact_id()")  # a later transaction ends
        conn.execute(RESOLVE)
        assert buffers(conn, RESOLVE) <= first + 30


@pytest.mark.parametrize("settings", ["kept", "lost", "shared"])
def test_signal_of_a_long_transaction_arrives_with_the_next_call(held, settings):
    """Behind a pooler, each call may get another server session, or one that was reset."""
    conn, sender = held(), held()
    sessions = [held() for _ in range(3 if settings == "shared" else 1)]
    turns = cycle(sessions)

    def resolve_waits():
        session = next(turns)
        if settings == "lost":
            session.execute("reset all")
        return call(session, "resolve_waits")[0]

    wait(conn, start_parent(conn), {"signal": "review"})
    with sender.transaction():
        send(sender, "review")
        leave_taken_events(conn)
        for _ in sessions:
            assert resolve_waits()["jobs"] == 0
    assert resolve_waits()["jobs"] == 1
