"""Runs count as missed while no worker of their kind is there, although other runners fire the schedule."""

import pytest

from factories.jobs import call, claim, claim_one, enqueue, fail, finish, make_kind, make_tenant, value
from factories.schedules import YEARLY

KIND = "report"
NO_PERIODIC_CLAIM = "select set_config('mdm.survey_at', (extract(epoch from clock_timestamp()) + 9.9)::text, false)"


@pytest.fixture(autouse=True)
def kinds(conn):
    make_kind(conn, KIND)
    make_kind(conn, "urgent", priority=1)
    call(conn, "announce_runner", runner_id="other", kinds=["urgent"])


def schedule(conn, **parameters):
    call(conn, "set_schedule", name="s", cron=YEARLY, job_kind=KIND, **parameters)


def tick(conn):
    return value(conn, "select jobs from mdm.run_schedules()")


def run_comes_due(conn):
    """Each call is another run time. Returns how many jobs it got."""
    conn.execute("update mdm.aa_job set idempotency_key = 'earlier ' || id where job_kind = %s", [KIND])
    conn.execute("update mdm.aa_job_schedule set next_at = date_trunc('second', now()), due_at = now()")
    return tick(conn)


@pytest.mark.parametrize("missed", ["once", "skip"])
def test_scaling_from_zero_gets_one_job_and_no_pile(conn, missed):
    schedule(conn, missed=missed)
    assert [run_comes_due(conn) for _ in range(4)] == [1, 0, 0, 0]
    assert value(conn, "select next_at > now() from mdm.run_schedules()")
    assert value(conn, "select count(*) from mdm.v_job_health where subject = '(schedules)'") == 0
    call(conn, "announce_runner", runner_id="scaled", kinds=[KIND])
    finish(conn, claim_one(conn, KIND))
    call(conn, "announce_runner", runner_id="scaled", kinds=[])
    assert [run_comes_due(conn) for _ in range(2)] == [1, 0]


@pytest.mark.parametrize(("missed", "made_up"), [("once", 1), ("skip", 0)])
def test_missed_decides_what_a_returning_worker_makes_up(conn, missed, made_up):
    schedule(conn, missed=missed)
    run_comes_due(conn)
    conn.execute("update mdm.aa_job_schedule set next_at = '2020-01-01Z', due_at = now()")
    conn.execute("update mdm.aa_job set idempotency_key = 'earlier'")
    assert tick(conn) == 0
    conn.execute("update mdm.aa_job_schedule set next_at = next_at - interval '2 minutes'")
    call(conn, "announce_runner", runner_id="back", kinds=[KIND])
    assert [tick(conn), tick(conn)] == [made_up, 0]
    assert value(conn, "select next_at > now() from mdm.v_job_schedule")


def test_missed_all_enqueues_every_run(conn):
    schedule(conn, missed="all")
    assert [run_comes_due(conn) for _ in range(3)] == [1, 1, 1]


def test_paused_kind_gets_every_run(conn):
    schedule(conn)
    call(conn, "pause_kind", job_kind=KIND)
    assert [run_comes_due(conn) for _ in range(3)] == [1, 1, 1]


def test_run_is_enqueued_when_the_waiting_job_was_cancelled(conn):
    schedule(conn)
    assert [run_comes_due(conn) for _ in range(2)] == [1, 0]
    call(conn, "stop_job", job_id=value(conn, "select last_job_id from mdm.v_job_schedule"))
    assert run_comes_due(conn) == 1


def test_job_that_waits_for_a_retry_has_started(conn):
    schedule(conn)
    run_comes_due(conn)
    conn.execute(NO_PERIODIC_CLAIM)
    fail(conn, claim_one(conn, KIND))
    conn.execute("update mdm.aa_job set available_at = now()")
    assert run_comes_due(conn) == 1


def test_busy_runner_misses_no_run_between_its_announcements(conn):
    schedule(conn)
    call(conn, "announce_runner", runner_id="busy", kinds=[KIND], free=0)
    assert [run_comes_due(conn) for _ in range(3)] == [1, 1, 1]


def test_runner_that_came_and_left_counts_once(conn):
    schedule(conn)
    run_comes_due(conn)
    call(conn, "announce_runner", runner_id="brief", kinds=[KIND])
    call(conn, "announce_runner", runner_id="brief", kinds=[])
    assert [run_comes_due(conn) for _ in range(2)] == [1, 0]


@pytest.mark.parametrize("backlog_kind", [KIND, "urgent"])
def test_backlog_of_a_worker_without_heartbeats_skips_no_run(conn, connect, backlog_kind):
    worker = connect(role="mdm_worker")
    schedule(conn)
    for _ in range(3):
        older = enqueue(conn, backlog_kind, available_at="2020-01-01Z")
        assert run_comes_due(conn) == 1
        worker.execute(NO_PERIODIC_CLAIM)
        claimed = claim_one(worker, KIND, "urgent")
        assert claimed["id"] == older
        finish(worker, claimed)
    assert [run_comes_due(conn) for _ in range(2)] == [1, 0]


def test_long_job_of_a_worker_without_heartbeats_skips_no_run(conn):
    schedule(conn)
    run_comes_due(conn)
    claim_one(conn, KIND)
    assert [run_comes_due(conn) for _ in range(3)] == [1, 1, 1]


def test_worker_without_heartbeats_that_waits_for_a_rate_skips_no_run(conn, connect):
    make_kind(conn, KIND, max_rate="1/h")
    enqueue(conn, KIND)
    finish(conn, claim_one(conn, KIND))
    schedule(conn)
    for _ in range(3):
        assert run_comes_due(conn) == 1
        assert claim(connect(role="mdm_worker"), KIND) == []


def test_workers_of_another_tenant_do_not_count(conn):
    ours, other = make_tenant(conn), make_tenant(conn)
    schedule(conn, tenant_id=ours)
    run_comes_due(conn)
    call(conn, "announce_runner", runner_id="theirs", kinds=[KIND], tenant_ids=[other])
    enqueue(conn, KIND, tenant_id=other)
    theirs = claim_one(conn, KIND, tenant_ids=[other])
    assert run_comes_due(conn) == 0
    finish(conn, theirs)
    assert run_comes_due(conn) == 0
    call(conn, "announce_runner", runner_id="ours", kinds=[KIND], tenant_ids=[ours])
    assert tick(conn) == 1


def test_worker_does_not_wait_for_a_locked_schedule_and_counts_all_the_same(conn, connect):
    schedule(conn)
    run_comes_due(conn)
    admin = connect(autocommit=False)
    admin.execute("select from mdm.aa_job_schedule for update")
    conn.execute("set lock_timeout = '10s'")
    call(conn, "announce_runner", runner_id="new", kinds=[KIND])
    admin.rollback()
    assert run_comes_due(conn) == 1


def test_worker_does_not_resume_a_paused_schedule(conn):
    schedule(conn)
    assert [run_comes_due(conn) for _ in range(2)] == [1, 0]
    call(conn, "pause_schedule", name="s")
    call(conn, "announce_runner", runner_id="new", kinds=[KIND])
    assert call(conn, "run_schedules") == [{"jobs": 0, "next_at": None}]
