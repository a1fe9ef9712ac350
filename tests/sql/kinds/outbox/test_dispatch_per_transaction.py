"""A transaction's events share one outbox_dispatch, and each event has a job that runs after its commit."""

import psycopg
import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim_one, enqueue, finish, heard, make_tenant, value
from factories.outbox import due_jobs, make_event
from servers.pgbouncer import pgbouncer, through
from sessions import NO_WAIT

KIND = "outbox_dispatch"
LAST_JOB = "select max(id) from mdm.aa_job"
EXPIRING = Jsonb([{"job_kind": KIND, "expires_after": "1 millisecond"}])


def point_at(conn, job_id):
    conn.execute("select set_config('mdm.enqueued_once', %s, false)", (str(job_id),))


@pytest.mark.parametrize("isolation", ["read committed", "repeatable read"])
def test_each_transaction_enqueues_one_job(conn, tenant, isolation):
    other = make_tenant(conn)
    for transactions in 1, 2:
        with conn.transaction():
            conn.execute(f"set transaction isolation level {isolation}")
            for each in tenant, other, tenant:
                make_event(conn, each)
        assert due_jobs(conn) == transactions


def test_job_of_a_savepoint_counts_unless_that_is_rolled_back(conn, tenant):
    with conn.transaction():
        with conn.transaction(force_rollback=True):
            make_event(conn, tenant)
            lost = value(conn, LAST_JOB)
        point_at(conn, lost)
        with conn.transaction():
            make_event(conn, tenant)
        assert due_jobs(conn) == 1
        with conn.transaction(force_rollback=True):
            make_event(conn, tenant)
        make_event(conn, tenant)
    assert due_jobs(conn) == 1


def test_event_gets_another_job_after_the_first_has_run_within_the_transaction(conn, tenant):
    with conn.transaction():
        make_event(conn, tenant)
        finish(conn, claim_one(conn, KIND))
        make_event(conn, tenant)
    assert due_jobs(conn) == 1


@pytest.mark.parametrize("has_written", [False, True])
def test_another_transactions_job_does_not_count_as_it_may_run_before_the_commit(conn, connect, tenant, has_written):
    writer = connect()
    with writer.transaction():
        if has_written:  # so the other transaction has a later ID, like a savepoint
            make_tenant(writer)
        make_event(conn, tenant)
        point_at(writer, value(conn, LAST_JOB))
        make_event(writer, tenant)
        finish(conn, claim_one(conn, KIND))
    assert due_jobs(conn) == 1


@pytest.mark.parametrize(
    "statement",
    [
        "select mdm.enqueue_job('cleanup_jobs')",
        f"select mdm.enqueue_job('{KIND}', p_tenant_id => %(tenant)s)",
        f"select mdm.enqueue_job('{KIND}', p_available_at => '2100-01-01')",
        f"select mdm.enqueue_job('{KIND}', p_priority => 1000)",
        f"select mdm.enqueue_job('{KIND}', p_max_attempts => 1)",
        f"select mdm.enqueue_job('{KIND}', p_lock_key => 'taken')",
        f"select mdm.enqueue_job('{KIND}', p_idempotency_key => 'changed later')",
        f"""select mdm.enqueue_job('{KIND}', '{{"waits_for": "rate"}}')""",
        f"""select mdm.enqueue_job('{KIND}', p_context => '{{"a": 1}}')""",
        "select mdm.enqueue_jobs(%(expiring)s); update mdm.aa_job set available_at = created_at",
    ],
)
def test_job_with_any_option_does_not_count(conn, tenant, statement):
    with conn.transaction():
        psycopg.ClientCursor(conn).execute(statement, {"tenant": tenant, "expiring": EXPIRING})
        decoy = value(conn, LAST_JOB)
        point_at(conn, decoy)
        make_event(conn, tenant)
    assert value(conn, LAST_JOB) > decoy


def test_job_that_could_expire_before_the_commit_does_not_count(conn, tenant):
    with conn.transaction(force_rollback=True):
        call(conn, "set_job_kind", job_kind=KIND, settings={"expires_after": "1 hour"})
        make_event(conn, tenant)
        make_event(conn, tenant)
        assert due_jobs(conn) == 2


def test_job_of_another_kind_with_the_same_settings_does_not_count(conn, tenant):
    settings = "select priority, max_attempts from mdm.aa_job_kind where job_kind = %s"
    [(priority, max_attempts)] = conn.execute(settings, (KIND,))
    with conn.transaction():
        point_at(conn, enqueue(conn, "cleanup_jobs", priority=priority, max_attempts=max_attempts))
        make_event(conn, tenant)
    assert due_jobs(conn) == 1


@pytest.mark.parametrize("text", ["on", "-1", "0", "1e3", "9" * 30, " ", "1\n", "\N{ARABIC-INDIC DIGIT ONE}"])
def test_setting_that_names_no_job_is_ignored(conn, tenant, text):
    point_at(conn, text)
    make_event(conn, tenant)
    assert due_jobs(conn) == 1


def test_later_event_notifies_a_runner_that_has_become_idle(conn, connect, tenant):
    writer, listener = connect(), connect()
    listener.execute("listen mdm_jobs")
    with writer.transaction():
        make_event(writer, tenant)
        call(conn, "announce_runner", runner_id="r1", kinds=[KIND])
        make_event(writer, tenant)
    assert heard(conn, listener) == [KIND]
    assert due_jobs(conn) == 1


def test_writers_do_not_wait_for_each_other(conn, connect, tenant):
    first, second = connect(options=NO_WAIT), connect(options=NO_WAIT)
    with first.transaction(), second.transaction():
        for writer in first, second, first, second:
            make_event(writer, tenant)
    assert due_jobs(conn) == 2


def test_serializable_writers_do_not_fail_each_other(conn, connect, tenant):
    first, second = connect(), connect()
    with first.transaction(), second.transaction():
        for writer in first, second:
            writer.execute("set transaction isolation level serializable")
        for writer in first, first, second, second:
            make_event(writer, tenant)
        enqueue(first, "cleanup_jobs")
    assert due_jobs(conn) >= 2


@pytest.mark.slow
def test_client_of_a_pooler_does_not_inherit_a_job(pg_server, dsn, conn, tenant):
    with pgbouncer(pg_server.server, servers=1) as port:
        for transactions in 1, 2:
            with psycopg.connect(through(dsn, port), prepare_threshold=None) as client:
                make_event(client, tenant)
                make_event(client, tenant)
                point_at(client, value(client, LAST_JOB))  # stays with the server's connection
            assert due_jobs(conn) == transactions
