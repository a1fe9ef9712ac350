"""Cleanup waits for no row, and deletes none that another transaction is renewing."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    KIND,
    call,
    claim,
    claim_one,
    enqueue,
    enqueue_many,
    ids,
    make_job,
    make_kind,
    rows,
    statuses,
    value,
)
from factories.limits import pass_time
from factories.waits import send


def announce(conn, runner_id, kinds=(KIND,)):
    call(conn, "announce_runner", runner_id=runner_id, kinds=list(kinds))


def known_runners(conn):
    return value(conn, "select array(select runner_id from mdm.aa_job_known_runner order by 1)")


def test_expired_value_survives_a_purge_while_it_is_written_again(conn, other, no_wait):
    for name in ("renewed", "expired"):
        call(conn, "put_value", name=name, value=b"old")
    conn.execute("update mdm.aa_job_value set expires_at = now()")
    call(other, "put_value", name="renewed", value=b"new")
    assert value(no_wait, "select mdm._purge_values(10)") == 1
    other.commit()
    assert value(conn, "select value from mdm.aa_job_value") == b"new"


def test_expired_signal_survives_a_purge_while_it_is_corrected(conn, other, no_wait):
    for key in ("renewed", "expired"):
        send(conn, key, "old")
    conn.execute("update mdm.aa_job_signal set expires_at = now()")
    call(other, "put_signal", key="renewed", value=Jsonb("new"), options={"replace": True})
    assert value(no_wait, "select mdm._purge_signals(10)") == 1
    other.commit()
    assert value(conn, "select value from mdm.aa_job_signal") == "new"


def test_dead_job_survives_a_purge_while_it_is_replayed(conn, overlap):
    make_kind(conn, KIND, retention_dlq="1 day")
    dead = make_job(conn, "dlq")
    conn.execute("update mdm.aa_job set completed_at = '2000-01-01'")
    overlap(lambda admin: call(admin, "replay_job", job_id=dead["id"]), lambda cleaner: call(cleaner, "purge_jobs"))
    assert statuses(conn) == {"pending": 1}


def test_table_is_not_purged_while_its_retention_is_being_extended(conn, other, no_wait):
    purge = "select mdm._purge_table('aa_audit_log', 10)"
    conn.execute(
        "insert into mdm.aa_audit_log (occurred_at, action, actor_principal_id, object_type, object_id)"
        " values (now() - interval '10 days', 'job_enqueued', mdm._actor(null), 'job', '0')"
    )
    conn.execute("select mdm.set_retention('aa_audit_log', '1 day')")
    other.execute("select mdm.set_retention('aa_audit_log', '90 days')")
    assert value(no_wait, purge) == 0
    other.rollback()
    assert value(no_wait, purge) == 1


def test_two_expiries_of_a_job_with_its_own_deadline_do_not_wait_for_each_other(conn, other, no_wait):
    call(conn, "enqueue_jobs", jobs=Jsonb([{"job_kind": KIND, "available_at": "5m ago", "expires_after": "1m"}]))
    assert call(other, "expire_jobs") == [{"jobs": 1, "has_more": False}]
    assert call(no_wait, "expire_jobs") == [{"jobs": 0, "has_more": False}]


def test_two_retries_of_a_refused_reaction_enqueue_it_once_without_waiting(conn, other, no_wait):
    make_kind(conn, "alarm", tenant_required=True)
    make_kind(conn, KIND, on_death="alarm")
    make_job(conn, "dlq")
    make_kind(conn, "alarm", tenant_required=False)
    call(other, "expire_jobs")
    call(no_wait, "expire_jobs")
    other.commit()
    assert statuses(conn) == {"dlq": 1, "pending": 1}


@pytest.mark.parametrize("cleanup", ["_drop_full_buckets(10)", "_refill_buckets('reindex')"])
def test_bucket_that_a_claim_is_using_is_not_dropped(conn, other, no_wait, cleanup):
    make_kind(conn, KIND, max_rate="1/h")
    enqueue_many(conn, KIND, 3)
    claim_one(conn)
    pass_time(conn, 2 * 3600)
    claim_one(other)
    assert value(no_wait, f"select mdm.{cleanup}") == 0
    other.commit()
    assert claim(conn) == []


def test_token_is_refunded_while_its_bucket_is_being_dropped(conn, other, no_wait):
    make_kind(conn, KIND, max_rate="1/h")
    enqueue_many(conn, KIND, 2)
    claimed = claim_one(conn)
    call(other, "_refill_buckets", job_kind=KIND)
    call(no_wait, "release_unstarted_jobs", job_ids=[claimed["id"]], lease_nos=[claimed["lease_no"]])
    other.rollback()
    assert len(claim(conn, limit=2)) == 1


def test_two_claims_clear_a_housekeeping_error_without_waiting(conn, other, no_wait):
    conn.execute("insert into mdm.aa_job_housekeeping_error values ('sweep', now(), 'broken')")
    call(other, "_clear_housekeeping_error", task="sweep")
    call(no_wait, "_clear_housekeeping_error", task="sweep")
    other.commit()
    assert rows(conn, "select * from mdm.aa_job_housekeeping_error") == []


def test_two_sweeps_store_their_positions_without_waiting(conn, other, no_wait):
    store = "select mdm._store_sweep_position(0, clock_timestamp(), %s)"
    conn.execute(store, ["old"])
    other.execute(store, ["first"])
    no_wait.execute(store, ["second"])
    other.commit()
    assert value(conn, "select array_agg(resume_after order by resume_after) from mdm.aa_job_sweep") == [
        "first",
        "second",
    ]


def test_two_new_runners_forget_a_vanished_runner_without_waiting(conn, other, no_wait):
    announce(conn, "vanished")
    conn.execute("delete from mdm.aa_job_runner")
    announce(other, "first")
    announce(no_wait, "second")
    other.commit()
    assert known_runners(conn) == ["first", "second"]


def test_runner_is_unregistered_twice_without_waiting(conn, other, no_wait):
    announce(conn, "leaving")
    announce(other, "leaving", kinds=())
    announce(no_wait, "leaving", kinds=())
    other.commit()
    assert known_runners(conn) == []
    assert rows(conn, "select * from mdm.aa_job_runner") == []


def test_runner_registers_again_while_its_registration_is_being_deleted(conn, overlap):
    announce(conn, "back")
    overlap(lambda first: announce(first, "back", kinds=()), lambda second: announce(second, "back"))
    assert rows(conn, "select runner_id, kinds from mdm.aa_job_runner") == [{"runner_id": "back", "kinds": [KIND]}]


def test_runner_syncs_its_holds_while_its_expired_registration_is_being_deleted(conn, overlap):
    announce(conn, "late")
    conn.execute("update mdm.aa_job_runner set expires_at = '2000-01-01'")
    holds = overlap(
        lambda runner: announce(runner, "new"),
        lambda late: value(late, "select mdm.sync_holds('late', '{}')"),
    )
    assert holds == []
    assert value(conn, "select runner_id from mdm.aa_job_runner") == "new"


def test_two_runners_drop_the_hold_of_a_vanished_runner_without_waiting(conn, other, no_wait):
    announce(conn, "vanished")
    conn.execute("select mdm.sync_holds('vanished', '{}')")
    cancelled, behind = (enqueue(conn, lock_key="k") for _ in range(2))
    claim_one(conn, worker_id="vanished")
    call(conn, "stop_job", job_id=cancelled)
    assert value(conn, "select job_id from mdm.aa_job_hold") == cancelled
    conn.execute("delete from mdm.aa_job_runner")
    other.execute("select mdm.sync_holds('first', '{}')")
    no_wait.execute("select mdm.sync_holds('second', '{}')")
    other.commit()
    assert ids(claim(conn)) == [behind]
