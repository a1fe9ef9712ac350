"""Schedules keep their due runs when they change, and recover when the clock changes."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim, finish, statuses, value
from factories.schedules import FAR_MONTH, PAST_RUNS, YEARLY
from runnerkit import eventually
from sessions import background, result, wait_until_blocked

CHANGES = {
    "set_schedule": lambda conn, **settings: call(conn, "set_schedule", name="s", job_kind="s", **settings),
    "alter_schedule": lambda conn, **settings: call(conn, "alter_schedule", name="s", settings=Jsonb(settings)),
    "deployment": lambda conn, **settings: call(conn, "declare_job_kind", job_kind="s", schedule=Jsonb(settings)),
}
declare = CHANGES["deployment"]


def tick(conn):
    return value(conn, "select jobs from mdm.run_schedules()")


def run_times(conn):
    while tick(conn):
        pass
    return value(conn, "select array_agg(available_at order by id) from mdm.aa_job")


def fall_behind(conn, since):
    conn.execute("update mdm.aa_job_schedule set next_at = %s, due_at = %s", [since, since])


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("timing", [{"cron": YEARLY, "timezone": "Asia/Tokyo"}, {"cron": "52000w"}])
def test_change_keeps_the_due_run(conn, change, timing):
    declare(conn, cron=YEARLY)
    fall_behind(conn, PAST_RUNS[0])
    CHANGES[change](conn, **timing)
    assert run_times(conn) == PAST_RUNS[-1:]
    assert value(conn, "select next_at = mdm.next_time(cron, timezone) from mdm.v_job_schedule")


@pytest.mark.parametrize("change", CHANGES)
def test_changes_keep_every_due_run_of_missed_all_and_add_none(conn, change):
    declare(conn, cron=YEARLY, missed="all")
    fall_behind(conn, PAST_RUNS[0])
    assert tick(conn) == 1
    CHANGES[change](conn, cron=f"0 0 * {FAR_MONTH} *", missed="all")
    assert tick(conn) == 1
    CHANGES[change](conn, cron=f"0 12 1 {FAR_MONTH} *", missed="all")
    assert run_times(conn) == PAST_RUNS
    assert value(conn, "select next_at = mdm.next_time(cron) and former_timings = '[]' from mdm.aa_job_schedule")


def test_change_keeps_the_recent_run_of_missed_skip(conn):
    declare(conn, cron="1s", missed="skip")
    fall_behind(conn, "2020-01-01Z")
    declare(conn, cron=YEARLY, missed="skip")
    assert tick(conn) == 1


@pytest.mark.parametrize("change", CHANGES)
def test_change_moves_a_run_that_is_not_due(conn, change):
    declare(conn, cron=YEARLY)
    CHANGES[change](conn, cron="52000w")
    assert value(conn, "select next_at = mdm.next_time('52000w') from mdm.v_job_schedule")


def set_clock_back(conn, by="1 day"):
    """Move everything that was written into the future."""
    conn.execute(
        """update mdm.aa_job_schedule
           set next_at = next_at + %(by)s::interval, due_at = due_at + %(by)s::interval,
             planned_at = planned_at + %(by)s::interval, last_at = last_at + %(by)s::interval""",
        {"by": by},
    )
    conn.execute(
        """update mdm.aa_job
           set created_at = created_at + %(by)s::interval, available_at = available_at + %(by)s::interval""",
        {"by": by},
    )


@pytest.mark.parametrize("has_run", [False, True])
@pytest.mark.parametrize("cron", ["1h", "0 2 * * *"])
def test_schedule_recovers_after_the_clock_was_ahead(conn, cron, has_run):
    warnings = []
    conn.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    declare(conn, cron=cron)
    if has_run:
        fall_behind(conn, "2020-01-01 02:00Z")
        assert tick(conn) == 1
    set_clock_back(conn)
    next_at = value(conn, "select next_at from mdm.run_schedules()")
    assert next_at <= value(conn, "select mdm.next_time(%s)", cron)
    tick(conn)
    [warning] = warnings
    assert "the clock was set back, so schedule 's' runs next at" in warning


def test_check_after_an_upgrade_does_not_bring_back_a_run_that_another_session_has_just_enqueued(conn, connect):
    declare(conn, cron="1s")
    conn.execute("update mdm.aa_job_schedule set planned_at = 'infinity'")
    slow = connect()
    with conn.transaction():
        conn.execute("lock table mdm.aa_job_schedule in exclusive mode")
        checking = background(tick, slow)
        wait_until_blocked(conn, slow, checking)
        run_at = value(conn, "select mdm.next_time('1s')")
        eventually(lambda: value(conn, "select clock_timestamp() > %s", run_at))
        conn.execute("update mdm.aa_job_schedule set next_at = mdm.next_time('1s')")
    result(checking)
    assert value(conn, "select next_at from mdm.aa_job_schedule") > run_at


def test_schedule_without_overlap_does_not_wait_for_a_job_from_the_future(conn):
    declare(conn, cron="1h", overlap=False)
    call(conn, "run_schedule", name="s")
    set_clock_back(conn)
    assert claim(conn, "s") == []
    tick(conn)
    assert len(claim(conn, "s")) == 1


def test_paused_schedule_stays_paused_after_the_clock_was_ahead(conn):
    declare(conn, cron="1h")
    call(conn, "pause_schedule", name="s")
    set_clock_back(conn)
    assert call(conn, "run_schedules") == [{"jobs": 0, "next_at": None}]


def test_schedule_that_cannot_be_corrected_stops_no_other(conn):
    declare(conn, cron="@daily")
    conn.execute("update mdm.aa_job_schedule set timezone = 'Gone/Zone'")
    call(conn, "set_schedule", name="other", cron="1h", job_kind="s")
    set_clock_back(conn)
    assert value(conn, "select next_at <= mdm.next_time('1h') from mdm.run_schedules()")


@pytest.mark.parametrize(("cron", "jobs"), [("5m", 2), ("1h", 1)])
def test_time_that_comes_again_runs_again_only_in_a_frequent_schedule(conn, cron, jobs):
    declare(conn, cron=cron, missed="all")
    for _ in range(2):
        fall_behind(conn, "2020-01-01Z")
        tick(conn)
        for claimed in claim(conn, "s"):
            finish(conn, claimed)
    assert statuses(conn) == {"done": jobs}
