"""More schedules are due than one call of run_schedules has time for."""

import pytest

from factories.floors import report_old_snapshot
from factories.jobs import make_tenant, value
from factories.schedules import YEARLY

BACKLOGS = "select count(*) from mdm.aa_job_schedule_backlog"


def add(conn, name, cron=YEARLY, count=1, *, late="0", missed="skip", tenant=None):
    conn.execute(
        """insert into mdm.aa_job_schedule (
             tenant_id, name, job_kind, payload, cron, timezone, missed, next_at, due_at, planned_at)
           select %s, %s::text || n, 'reindex', '{}', %s, 'UTC', %s, t, t, t
           from generate_series(1, %s) n, date_trunc('second', now() - %s::interval) t""",
        [tenant, name, cron, missed, count, late],
    )


def fire_briefly(conn):
    """The call fits its work into the timeout, which comes too late to cancel the statement."""
    conn.execute(
        """select case when t <> '' then (select jobs from mdm.run_schedules()) end
           from set_config('statement_timeout', '1ms', true) t"""
    )


def fire_all(conn):
    while value(conn, "select next_at <= now() from mdm.run_schedules()"):
        pass


def pass_time(conn, time):
    for statement in (
        "update mdm.aa_job_schedule set due_at = due_at - t, next_at = next_at - t from cast(%s as interval) t",
        """update mdm.aa_job_schedule_backlog set seen_at = seen_at - t, began_at = began_at - t
           from cast(%s as interval) t""",
    ):
        conn.execute(statement, [time])


def stay_busy(conn, worker=None):
    for _ in range(4):
        fire_briefly(worker or conn)
        pass_time(conn, "50s")


def jobs_of(conn, name):
    return value(conn, "select count(*) from mdm.aa_job where starts_with(idempotency_key, %s)", name)


@pytest.mark.parametrize("cron", ["0 9 * * *", "@daily", "0 * * * *", "1d"])
@pytest.mark.parametrize("late", ["10s", "1s"], ids=["as old as the burst", "newer"])
def test_frequent_schedule_fires_in_the_first_turns_of_a_burst(conn, cron, late):
    with conn.transaction():
        add(conn, "burst", cron, 10, late="10s")
        add(conn, "frequent", "5s", late=late)
    fire_all(conn)
    assert "frequent1" in value(conn, "select array_agg(name order by last_job_id) from mdm.aa_job_schedule")[:2]


def test_shortest_call_fires_the_oldest_schedule_and_a_frequent_one(conn):
    add(conn, "frequent", "1s", 10, late="30s")
    add(conn, "burst", count=10)
    add(conn, "oldest", late="10s")
    fire_briefly(conn)
    assert jobs_of(conn, "oldest") == 1
    assert 0 < jobs_of(conn, "frequent") < 10


@pytest.mark.parametrize("has_old_snapshot", [False, True])
def test_skip_drops_no_run_while_others_are_being_fired(conn, has_old_snapshot):
    if has_old_snapshot:
        report_old_snapshot(conn)
    add(conn, "burst", count=20)
    stay_busy(conn)
    assert jobs_of(conn, "burst") < 20
    assert value(conn, BACKLOGS) == 1
    fire_all(conn)
    assert jobs_of(conn, "burst") == 20
    assert value(conn, BACKLOGS) == 0


@pytest.mark.parametrize("missed", ["skip", "once"])
def test_backlog_that_outlasts_the_interval_loses_no_run(conn, missed):
    add(conn, "burst", count=20)
    stay_busy(conn)
    add(conn, "frequent", "1m", late="3m", missed=missed)
    conn.execute("select mdm.announce_runner('runner', '{reindex}')")
    fire_all(conn)
    assert jobs_of(conn, "frequent") >= 4


def test_skip_drops_the_runs_of_the_downtime_before_a_backlog(conn):
    add(conn, "burst", count=20, late="5m")
    stay_busy(conn)
    fire_all(conn)
    assert jobs_of(conn, "burst") == 0


def test_backlog_that_nobody_works_on_becomes_downtime(conn):
    add(conn, "burst", count=20)
    fire_briefly(conn)
    fired = jobs_of(conn, "burst")
    pass_time(conn, "3m")
    stay_busy(conn)
    fire_all(conn)
    assert jobs_of(conn, "burst") == fired


def test_backlog_does_not_save_a_run_that_has_waited_for_a_worker_or_a_repair(conn):
    add(conn, "burst", count=20)
    stay_busy(conn)
    add(conn, "woken", late="2m")
    conn.execute("update mdm.aa_job_schedule set due_at = now() where name = 'woken1'")
    fire_all(conn)
    assert jobs_of(conn, "woken") == 0


def test_backlog_of_a_bound_worker_covers_only_its_tenants(conn, connect):
    tenant = make_tenant(conn)
    principal = "insert into mdm.aa_principal (name, role_name) values ('bound', 'test_mdm_worker') returning id"
    conn.execute("insert into mdm.aa_principal_tenant values (%s, %s)", [value(conn, principal), tenant])
    add(conn, "served", count=20, tenant=tenant)
    add(conn, "unserved", tenant=make_tenant(conn))
    stay_busy(conn, connect(role="mdm_worker"))
    fire_all(conn)
    assert jobs_of(conn, "served") == 20
    assert jobs_of(conn, "unserved") == 0


@pytest.mark.parametrize("cron", [YEARLY, "3650d"])
def test_workers_share_a_backlog_without_waiting_for_each_other(conn, connect, cron):
    add(conn, "burst", cron, 20)
    stay_busy(conn)
    other = connect()
    conn.execute("set lock_timeout = '5s'")
    with other.transaction():
        other.execute("select from mdm.aa_job_schedule_backlog for update")
        other.execute("select from mdm.aa_job_schedule where last_job_id is null order by id limit 3 for update")
        fire_briefly(conn)
    fire_all(conn)
    assert jobs_of(conn, "burst") == 20
