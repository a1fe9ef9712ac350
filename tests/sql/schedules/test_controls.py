"""Interval schedules, overlapping runs, pausing, and schedules without a runner."""

from datetime import UTC, timedelta
from typing import Any

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import Connection, actions, call, claim, claim_one, fail, finish, refused, rows, statuses, value
from factories.schedules import PAST_RUNS, YEARLY


def schedule(conn: Connection, cron: str = YEARLY, **settings: Any) -> None:
    call(conn, "set_schedule", name="s", cron=cron, job_kind="reindex")
    call(conn, "alter_schedule", name="s", settings=settings)


def fall_behind(conn: Connection) -> None:
    conn.execute("update mdm.aa_job_schedule set next_at = '2020-01-01Z', due_at = '2020-01-01Z'")


def tick(conn: Connection) -> int:
    return int(value(conn, "select jobs from mdm.run_schedules()"))


def test_an_interval_gets_several_jobs_a_minute(conn: Connection) -> None:
    schedule(conn, "30s", missed="all")
    fall_behind(conn)
    assert [tick(conn) for _ in range(3)] == [1, 1, 1]
    keys = value(conn, "select array_agg(idempotency_key order by id) from mdm.aa_job")
    assert keys == ["s@2020-01-01T00:00Z", "s@2020-01-01T00:00:30Z", "s@2020-01-01T00:01Z"]


def test_an_interval_catches_up_with_its_latest_time(conn: Connection) -> None:
    schedule(conn, "7s")
    fall_behind(conn)
    before = value(conn, "select clock_timestamp()")
    assert tick(conn) == 1
    assert (
        before
        < claim_one(conn)["available_at"].astimezone(UTC) + timedelta(seconds=7)
        == value(conn, "select next_at from mdm.v_job_schedule").astimezone(UTC)
    )


def test_without_overlap_runs_are_skipped_while_a_job_is_open(conn: Connection) -> None:
    schedule(conn, overlap=False)
    call(conn, "run_schedule", name="s")
    fall_behind(conn)
    assert tick(conn) == 0
    assert value(conn, "select next_at > now() from mdm.v_job_schedule")
    first = claim_one(conn)
    with refused("MJ004", match="has not finished"):
        call(conn, "run_schedule", name="s")
    fail(conn, first, retryable=False)
    fall_behind(conn)
    assert tick(conn) == 1
    call(conn, "replay_job", job_id=first["id"])
    assert len(claim(conn, limit=2)) == 1


def test_without_overlap_missed_all_waits_and_loses_no_run(conn: Connection) -> None:
    schedule(conn, overlap=False, missed="all")
    fall_behind(conn)
    assert [tick(conn), tick(conn)] == [1, 0]
    finish(conn, claim_one(conn))
    conn.execute("update mdm.aa_job_schedule set due_at = due_at - interval '1 second'")
    assert tick(conn) == 1
    assert claim_one(conn)["available_at"] == PAST_RUNS[0]


def test_a_pause_survives_changes_and_is_not_made_up(conn: Connection) -> None:
    schedule(conn, overlap=False)
    fall_behind(conn)
    for _ in range(2):
        call(conn, "pause_schedule", name="s")
    call(conn, "set_schedule", name="s", cron=YEARLY, job_kind="reindex", missed="all")
    assert call(conn, "run_schedules") == [{"jobs": 0, "next_at": None}]
    assert conn.execute("select paused, overlap, next_at from mdm.v_job_schedule").fetchall() == [(True, False, None)]
    assert rows(conn, "select item from mdm.v_job_health where subject = '(schedules)'") == []
    for _ in range(2):
        call(conn, "resume_schedule", name="s")
    assert call(conn, "run_schedules") == [{"jobs": 0, "next_at": value(conn, "select mdm.next_time(%s)", YEARLY)}]
    assert actions(conn, "s") == ["job_schedule_changed"] * 5


def test_alter_schedule_refuses_invalid_settings_and_keeps_a_due_run(conn: Connection) -> None:
    schedule(conn)
    fall_behind(conn)
    for settings in ([], {"name": "t"}, {"overlap": "no"}, {"cron": None}, {"cron": "x"}, {"missed": "some"}):
        with refused("MJ005"):
            call(conn, "alter_schedule", name="s", settings=Jsonb(settings))
    call(conn, "alter_schedule", name="s", settings={"overlap": False})
    assert tick(conn) == 1


@pytest.mark.parametrize(
    ("cron", "zone", "warning"),
    [
        ("1d", "Europe/Berlin", "aligned to UTC"),
        ("@daily", "Etc/GMT+1", "means UTC-1"),
        ("*/60 */24 * * *", "CET", None),
    ],
)
def test_a_misleading_schedule_gets_a_warning(conn: Connection, cron: str, zone: str, warning: str | None) -> None:
    notices: list[str] = []
    conn.add_notice_handler(lambda notice: notices.append(notice.message_primary or ""))
    call(conn, "set_schedule", name="s", cron=cron, job_kind="reindex", timezone=zone)
    assert [warning in notice for notice in notices] == ([True] if warning else [])


@pytest.mark.parametrize("cron", ["*/90 * * * *", "0 */36 * * *", "*/99999999999 * * * *"])
def test_step_beyond_its_field_is_refused(conn: Connection, cron: str) -> None:
    call(conn, "set_schedule", name="s", cron="@daily", job_kind="reindex")
    for name in ("s", "new"):
        with refused("MJ005", match="larger than its field"):
            call(conn, "set_schedule", name=name, cron=cron, job_kind="reindex")
    with refused("MJ005", match="larger than its field"):
        call(conn, "alter_schedule", name="s", settings={"cron": cron})
    assert value(conn, "select array_agg(cron) from mdm.aa_job_schedule") == ["@daily"]


def test_stored_step_beyond_its_field_goes_on(conn: Connection) -> None:
    call(conn, "set_schedule", name="s", cron="@daily", job_kind="reindex")
    conn.execute("update mdm.aa_job_schedule set cron = '*/90 * * * *'")
    notices: list[str] = []
    conn.add_notice_handler(lambda notice: notices.append(notice.message_primary or ""))
    call(conn, "set_schedule", name="s", cron="*/90 * * * *", job_kind="reindex", payload={"changed": True})
    assert ["larger than its field" in notice for notice in notices] == [True]
    call(conn, "alter_schedule", name="s", settings={"overlap": False})
    call(conn, "pause_schedule", name="s")
    call(conn, "resume_schedule", name="s")
    fall_behind(conn)
    assert tick(conn) == 1


def test_cleanup_jobs_catches_up_with_a_schedule(conn: Connection) -> None:
    schedule(conn, missed="all")
    fall_behind(conn)
    conn.execute("call mdm.cleanup_jobs()")
    assert statuses(conn) == {"pending": 1 + len(PAST_RUNS)}  # the overdue run, and those since


def test_schedule_view_describes_every_column(conn: Connection) -> None:
    assert value(
        conn,
        "select bool_and(col_description(attrelid, attnum) is not null) from pg_attribute "
        "where attrelid = 'mdm.v_job_schedule'::regclass",
    )
