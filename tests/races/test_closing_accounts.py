"""Retrying and purging from an application, while the tenant's jobs run. The lock orders are those of the guide."""

import psycopg
import pytest

from factories.jobs import (
    call,
    claim_one,
    enqueue,
    finish,
    make_job,
    make_kind,
    make_tenant,
    statuses,
    value,
    violations,
)
from jobrunner import Jobs
from runnerkit import eventually, serving
from sessions import background, result, wait_until_blocked

jobs = Jobs()
# Django defers its foreign keys like this, so a handler's insert locks the account only at the commit.
TABLES = """
    create table accounts (id uuid primary key);
    create table documents (account_id uuid references accounts deferrable initially deferred)"""
LOCK_ACCOUNT = "select from accounts where id = %s for no key update"
ADD_DOCUMENT = "insert into documents values (%s)"


def purge(by, tenant):
    return jobs.purge_tenant(by, tenant, reason="closed")


def delete_rows(by, tenant):
    by.execute("select from accounts where id = %s for update", [tenant])
    by.execute("delete from documents where account_id = %s", [tenant])
    by.execute("delete from accounts where id = %s", [tenant])


def in_one_transaction(by, tenant):
    with by.transaction():
        delete_rows(by, tenant)
        purge(by, tenant)


def in_two_transactions(by, tenant):
    purge(by, tenant)
    with by.transaction():
        delete_rows(by, tenant)


def test_double_click_retries_once(conn, overlap):
    job_id = make_job(conn, "dlq")["id"]
    assert overlap(lambda by: jobs.retry(by, job_id), lambda by: jobs.retry(by, job_id)) is False


def test_retry_does_not_wait_for_a_running_job(conn, other, no_wait):
    running = make_job(conn, "running")
    finish(other, running)
    assert jobs.retry(no_wait, running["id"]) is False


def test_purge_cancels_a_job_that_starts_while_it_waits(conn, overlap, tenant):
    running = make_job(conn, "running", tenant_id=tenant)

    def follow_up(by):
        finish(by, running)
        make_job(by, "running", tenant_id=tenant)

    assert overlap(follow_up, lambda by: purge(by, tenant)) == 2
    assert statuses(conn) == {}


def test_purge_cancels_an_older_job_that_commits_late(conn, overlap, tenant):
    def commit_late(by):
        enqueue(by, tenant_id=tenant)
        finish(by, make_job(conn, "running", tenant_id=tenant))
        claim_one(by)

    assert overlap(commit_late, lambda by: purge(by, tenant)) == 2
    assert statuses(conn) == {}


def test_purge_erases_the_successor_of_a_job_that_commits_late(conn, session, other, tenant):
    late, closing = session(autocommit=False), session()
    enqueue(late, tenant_id=tenant)
    finish(other, make_job(conn, "running", tenant_id=tenant))
    purging = background(purge, closing, tenant)
    wait_until_blocked(conn, closing, purging)
    late.commit()
    finish(late, claim_one(conn))
    enqueue(late, tenant_id=tenant)
    other.commit()
    eventually(lambda: late.info.backend_pid in value(conn, "select pg_blocking_pids(%s)", closing.info.backend_pid))
    late.commit()
    assert result(purging) == 3
    assert statuses(conn) == {}


def test_purge_waits_for_a_schedule_before_it_locks_jobs(conn, overlap, tenant):
    running = make_job(conn, "running", tenant_id=tenant)
    call(conn, "set_schedule", name="daily", cron="@daily", job_kind=running["job_kind"], tenant_id=tenant)
    overlap(
        lambda by: call(by, "run_schedule", name="daily", tenant_id=tenant),
        lambda by: purge(by, tenant),
        before_commit=lambda by: finish(by, running),
    )
    assert statuses(conn) == {}


def test_closing_waits_for_a_handler_that_has_locked_the_account(conn, overlap, tenant):
    conn.execute(TABLES)
    conn.execute("insert into accounts values (%s)", [tenant])
    running = make_job(conn, "running", tenant_id=tenant)

    def write(by):
        by.execute(LOCK_ACCOUNT, [tenant])
        by.execute(ADD_DOCUMENT, [tenant])

    overlap(write, lambda by: in_one_transaction(by, tenant), before_commit=lambda by: finish(by, running))
    assert statuses(conn) == {}


@pytest.mark.slow
@pytest.mark.parametrize("close", [in_one_transaction, in_two_transactions])
def test_busy_accounts_close_without_a_deadlock(conn, dsn, close):
    busy = Jobs()
    deadlocks = []

    @busy.handler
    def convert(job, ctx):
        try:
            with psycopg.connect(dsn) as own:
                if close is in_one_transaction and not own.execute(LOCK_ACCOUNT, [job.tenant_id]).rowcount:
                    return
                own.execute(ADD_DOCUMENT, [job.tenant_id])
                convert.options(tenant_id=job.tenant_id).enqueue(own)  # so the tenant is never idle
                ctx.finish(own)
        except psycopg.errors.DeadlockDetected as error:
            deadlocks.append(error)
            raise

    conn.execute(TABLES)
    make_kind(conn, "convert")
    with serving(dsn, busy, concurrency=4):
        for _ in range(4):
            tenant = make_tenant(conn)
            conn.execute("insert into accounts values (%s)", [tenant])
            busy.enqueue_many(conn, [convert.options(tenant_id=tenant).new()] * 8)
            eventually(lambda: value(conn, "select count(*) from documents") >= 8)
            close(conn, tenant)
            assert statuses(conn) == {}
    assert deadlocks == []
    assert value(conn, "select count(*) from documents") == 0
    assert violations(conn) == {}
