"""A transaction that has only read under a lease shuts out nothing that acts on the job, and then saves nothing."""

import pytest

from factories.jobs import KIND, age, call, claim_one, enqueue, recover, refused, status
from factories.waits import wait

READS = """
    select mdm.get_step(%(id)s, %(lease_no)s, 's'), mdm.save_step(%(id)s, %(lease_no)s, 's'),
      mdm.save_step_text(%(id)s, %(lease_no)s, 's'), mdm.get_payload(%(id)s, %(lease_no)s),
      mdm.get_history(%(id)s, %(lease_no)s), (select count(*) from mdm.get_waits(%(id)s, %(lease_no)s))
"""
ACTIONS = {
    "stop": lambda conn, parent, child: call(conn, "stop_job", job_id=child["id"]),
    "cancel": lambda conn, parent, child: call(conn, "cancel_job", job_id=child["id"]),
    "cancel the parent": lambda conn, parent, child: call(conn, "cancel_job", job_id=parent["id"]),
    "stop by filter": lambda conn, parent, child: call(
        conn, "stop_jobs", filter={"job_kind": KIND, "status": "running"}, dry_run=False
    ),
    "recover": lambda conn, parent, child: (age(conn, child["id"]), recover(conn)),
}


@pytest.mark.parametrize("action", ACTIONS)
def test_open_step_shuts_nothing_out(conn, connect, action):
    enqueue(conn)
    parent = claim_one(conn)
    wait(conn, parent, {"job_kind": KIND})
    child = claim_one(conn)
    handler = connect(role="mdm_worker", autocommit=False)
    handler.execute(READS, child)
    conn.execute("set lock_timeout = '20s'")
    ACTIONS[action](conn, parent, child)
    assert status(conn, child["id"]) != "running"
    with refused("MJ001"):
        call(handler, "save_step", job_id=child["id"], lease_no=child["lease_no"], name="s", value={})
    handler.rollback()
