"""A kind can be deleted or renamed only while nothing uses it."""

from factories.jobs import call, enqueue, make_kind, refused
from sessions import background, sqlstate, wait_until_blocked

DELETE = "delete from mdm.aa_job_kind where job_kind = 'typo'"


def test_unused_kind_can_be_renamed_and_deleted(conn):
    make_kind(conn, "tpyo")
    conn.execute("update mdm.aa_job_kind set job_kind = 'typo' where job_kind = 'tpyo'")
    assert conn.execute(DELETE).rowcount == 1


def test_kind_with_a_schedule_stays(conn):
    call(conn, "set_schedule", name="nightly", job_kind=make_kind(conn, "typo"), cron="0 2 * * *")
    with refused("MJ007", match="neither deleted nor renamed"):
        conn.execute(DELETE)


def test_delete_waits_for_an_uncommitted_job(conn, connect):
    producer, admin = connect(), connect()
    make_kind(conn, "typo")
    with producer.transaction():
        enqueue(producer, "typo")
        deletion = background(admin.execute, DELETE)
        wait_until_blocked(conn, admin, deletion)
    assert sqlstate(deletion) == "MJ007"


def test_delete_under_an_old_snapshot_is_refused(conn):
    make_kind(conn, "typo")
    conn.execute("set default_transaction_isolation = 'repeatable read'")
    with refused("MJ007", match="READ COMMITTED"):
        conn.execute(DELETE)
