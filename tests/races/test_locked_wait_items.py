"""Jobs and signals are deleted while an open transaction has discarded the callback or workflow that waits for them."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim, claim_one, enqueue, fail, finish, job, make_kind, status, value, violations
from factories.waits import CHILD, brief, finish_with, resolve, resume, send, start_parent, wait


def enqueue_batch(conn):
    """Enqueue a batch of two, and return the ID of its callback."""
    make_kind(conn, "callback")
    return value(conn, "select mdm.enqueue_batch(%s, %s)", Jsonb([CHILD, CHILD]), Jsonb({"job_kind": "callback"}))


def start_workflow(conn):
    parent = start_parent(conn)
    wait(conn, parent, CHILD, CHILD)
    return parent["id"]


def clean_up(cleaner):
    """Run maintenance, and return its warnings without PostgreSQL's own text."""
    warnings = set()
    cleaner.add_notice_handler(lambda notice: warnings.add(notice.message_primary.rpartition(":")[0]))
    cleaner.execute("set statement_timeout = '20s'")
    cleaner.execute("call mdm.cleanup_jobs()")
    return warnings


@pytest.mark.parametrize("start", [enqueue_batch, start_workflow])
def test_maintenance_goes_on_beside_an_open_discard_and_loses_no_outcome(conn, connect, start):
    waiter_id = start(conn)
    first, last = claim(conn, limit=2)
    finish_with(conn, first, "first")
    make_kind(conn, "other")
    enqueue(conn, "other")
    finish(conn, claim_one(conn, "other"))
    stale_id = enqueue(conn, "other")
    claim_one(conn, "other")
    conn.execute("update mdm.aa_job set claimed_at = '2020-01-01Z' where id = %s", [stale_id])
    conn.execute("update mdm.aa_job set completed_at = '2020-01-01Z' where status = 'done'")
    admin = connect(autocommit=False)
    call(admin, "discard_job", job_id=waiter_id)

    assert clean_up(connect()) == {"jobs of kind reindex cannot be purged"}
    assert status(conn, stale_id) == "pending"
    assert value(conn, "select array_agg(id) from mdm.aa_job where status = 'done'") == [first["id"]]

    admin.rollback()
    assert clean_up(connect()) == set()
    assert value(conn, "select count(*) from mdm.aa_job where status = 'done'") == 0
    finish_with(conn, last, "last")
    if start is enqueue_batch:
        resolve(conn)
        assert job(conn, waiter_id)["payload"]["batch"] == {"done": 2, "dlq": 0, "failed": 0, "deleted": 0}
    else:
        assert brief(resume(conn)[1]) == ["first", "last"]
    assert violations(conn) == {}


def test_expired_signal_is_purged_after_an_open_discard_and_keeps_its_value(conn, connect):
    parent = start_parent(conn)
    wait(conn, parent, {"signal": "first"}, {"signal": "last"})
    send(conn, "first", "approved")
    conn.execute("update mdm.aa_job_signal set expires_at = now()")
    admin = connect(autocommit=False)
    call(admin, "discard_job", job_id=parent["id"])

    assert clean_up(connect()) == {"cleanup: signals failed"}

    admin.rollback()
    assert clean_up(connect()) == set()
    assert value(conn, "select count(*) from mdm.aa_job_signal") == 0
    send(conn, "last", "paid")
    assert brief(resume(conn)[1]) == ["approved", "paid"]


def test_callback_is_discarded_beside_an_open_discard_of_a_dead_member(conn, other, no_wait):
    callback_id = enqueue_batch(conn)
    member = claim_one(conn)
    fail(conn, member, retryable=False)
    with other.transaction():
        call(other, "discard_job", job_id=member["id"])
        call(no_wait, "discard_job", job_id=callback_id)
    assert value(conn, "select count(*) from mdm.aa_job_wait_item") == 0
    assert violations(conn) == {}
