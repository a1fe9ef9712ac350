"""run_schedules: one job a time, whoever calls it, how often, and after whatever outage."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from factories.floors import backdate_whole_scan, report_old_snapshot
from factories.jobs import Connection, call, claim_one, make_kind, make_tenant, rows, statuses, value
from factories.schedules import FAR_MONTH, YEARLY
from sessions import results

KEYS = "select idempotency_key, available_at from mdm.aa_job order by available_at"


@pytest.fixture(autouse=True)
def _times_in_utc(conn: Connection) -> None:
    """In the hour that repeats when daylight saving ends, Python holds a local time unequal to every time in UTC."""
    conn.execute("set timezone = 'UTC'")


def schedule(conn: Connection, name: str = "often", *, late: timedelta = timedelta(0), **parameters: Any) -> datetime:
    """A schedule of each minute whose first time without a job was so long ago; gives that time."""
    settings = {"name": name, "cron": "* * * * *", "job_kind": "reindex", **parameters}
    call(conn, "set_schedule", **settings)
    at: datetime = value(conn, "select date_trunc('minute', clock_timestamp())") - late
    conn.execute("update mdm.aa_job_schedule set next_at = %s, due_at = %s where name = %s", (at, at, name))
    return at


def run(conn: Connection) -> int:
    """How many jobs that gave."""
    return int(call(conn, "run_schedules")[0]["jobs"])


def slots(conn: Connection) -> list[datetime]:
    return [row["available_at"] for row in rows(conn, KEYS)]


def test_due_schedule_gives_one_job_with_the_time_in_its_key(conn: Connection) -> None:
    at = schedule(conn, cron=YEARLY, payload='{"a": 1}')
    [told] = call(conn, "run_schedules")
    assert (told["jobs"], told["next_at"] > at) == (1, True)
    assert run(conn) == 0
    claimed = claim_one(conn)
    assert (claimed["idempotency_key"], claimed["payload"]) == (f"often@{at.astimezone(UTC):%Y-%m-%dT%H:%MZ}", {"a": 1})
    assert claimed["available_at"] == at


def test_nothing_is_due(conn: Connection) -> None:
    assert call(conn, "run_schedules") == [{"jobs": 0, "next_at": None}]
    call(conn, "set_schedule", name="yearly", cron=YEARLY, job_kind="reindex")
    [told] = call(conn, "run_schedules")
    assert (told["jobs"], told["next_at"]) == (0, value(conn, "select mdm.next_time(%s)", YEARLY))


@pytest.mark.parametrize("late", [timedelta(minutes=10), timedelta(days=400)])
def test_once_gives_the_last_time_of_an_outage_a_job(conn: Connection, late: timedelta) -> None:
    at = schedule(conn, late=late)
    assert run(conn) == 1
    [slot] = slots(conn)
    assert slot - at >= late
    assert value(conn, "select next_at - %s from mdm.aa_job_schedule", slot) == timedelta(minutes=1)


def test_once_finds_the_last_of_rare_times(conn: Connection) -> None:
    """Between the last one and now lies half a year."""
    cron = f"*/7 5 1 {FAR_MONTH} *"
    schedule(conn, cron=cron, late=timedelta(days=300))
    run(conn)
    [slot] = slots(conn)
    assert value(conn, "select mdm.next_time(%s, 'UTC', %s) > clock_timestamp()", cron, slot)
    assert (slot.astimezone(UTC).day, slot.astimezone(UTC).hour, slot.minute) == (1, 5, 56)


def test_all_gives_each_time_a_job_and_one_a_call(conn: Connection) -> None:
    """So that a long outage floods nobody, and others do not wait."""
    at = schedule(conn, missed="all", late=timedelta(minutes=20))
    schedule(conn, "other", cron=YEARLY)
    assert [run(conn) for _ in range(21)] == [2] + 20 * [1]
    assert slots(conn)[:20] == [at + timedelta(minutes=n) for n in range(20)]


def test_skip_gives_none_of_them_a_job_but_what_is_due_now(conn: Connection) -> None:
    schedule(conn, cron=YEARLY, missed="skip", late=timedelta(minutes=5))
    assert run(conn) == 0
    assert value(conn, "select next_at > clock_timestamp() from mdm.aa_job_schedule")
    schedule(conn, "now", missed="skip", late=timedelta(minutes=5))
    assert run(conn) == 1


def test_many_that_are_late_hold_up_no_runner(conn: Connection) -> None:
    """It calls between two claims."""
    schedule(conn, cron="7 5 * * *", late=timedelta(days=400))
    conn.execute(
        """insert into mdm.aa_job_schedule (name, job_kind, payload, cron, timezone, missed, next_at, due_at)
           select n::text, s.job_kind, s.payload, s.cron, s.timezone, s.missed, s.next_at, s.due_at
           from mdm.aa_job_schedule s cross join generate_series(1, 499) n"""
    )
    first = run(conn)
    assert 0 < first < 500
    assert run(conn) > 0
    assert value(conn, "select count(distinct idempotency_key) = count(*) from mdm.aa_job")


def test_a_schedule_that_cannot_run_stops_no_other_and_is_tried_again(conn: Connection) -> None:
    make_kind(conn, "shut")
    at = schedule(conn, "first", job_kind="shut", late=timedelta(minutes=3))
    schedule(conn, "second")
    make_kind(conn, "shut", enabled=False)
    assert run(conn) == 1
    problem = "select problem from mdm.v_job_schedule where name = 'first'"
    assert value(conn, problem) == "job kind shut is disabled"
    assert value(conn, "select next_at from mdm.aa_job_schedule where name = 'first'") == at
    make_kind(conn, "shut", enabled=True)
    conn.execute("update mdm.aa_job_schedule set due_at = due_at - interval '1 minute' where name = 'first'")
    run(conn)
    assert value(conn, "select count(*) from mdm.aa_job where job_kind = 'shut'") == 1
    assert value(conn, problem) is None


def test_uncommitted_schedule_run_blocks_nobody_and_may_roll_back(
    conn: Connection, connect: Callable[..., Connection]
) -> None:
    schedule(conn, cron=YEARLY)
    other = connect(autocommit=False)
    assert run(other) == 1
    conn.execute("set statement_timeout = '60s'")
    assert run(conn) == 0
    other.rollback()
    assert run(conn) == 1
    assert run(conn) == 0


def test_concurrent_runs_enqueue_one_job_per_scheduled_time(
    conn: Connection, connect: Callable[..., Connection]
) -> None:
    sessions = [connect() for _ in range(6)]
    for number in range(20):
        schedule(conn, f"s{number}", cron=YEARLY, late=timedelta(minutes=number))
    for _ in range(3):
        results([lambda session=session: run(session) for session in sessions])
    assert statuses(conn) == {"pending": 20}


def test_a_clock_that_is_set_back_gives_no_second_job(conn: Connection) -> None:
    at = schedule(conn, cron=YEARLY)
    assert run(conn) == 1
    conn.execute("update mdm.aa_job_schedule set next_at = %s, due_at = %s", (at, at))
    run(conn)
    assert statuses(conn) == {"pending": 1}


def test_a_bound_worker_runs_the_schedules_of_its_tenant(conn: Connection, connect: Callable[..., Connection]) -> None:
    tenant = make_tenant(conn)
    conn.execute(
        "with p as (insert into mdm.aa_principal (name, role_name) values ('bound', 'test_mdm_worker') returning id)"
        " insert into mdm.aa_principal_tenant select p.id, %s from p",
        (tenant,),
    )
    schedule(conn, "ours", cron=YEARLY, tenant_id=tenant)
    schedule(conn, "platform", cron=YEARLY)
    assert run(connect(role="mdm_worker")) == 1
    assert value(conn, "select tenant_id from mdm.aa_job") == tenant
    assert run(conn) == 1


def test_schedule_waits_for_its_next_time_although_due_at_has_passed(conn):
    schedule(conn, cron=YEARLY)
    next_at = value(conn, "update mdm.aa_job_schedule set next_at = now() + interval '1 hour' returning next_at")
    assert call(conn, "run_schedules") == [{"jobs": 0, "next_at": next_at}]


def test_schedule_that_has_waited_longest_runs_first(conn):
    """A pass ends after a second, so frequent schedules could otherwise keep the others from running."""
    schedule(conn, "frequent", cron="1s")
    schedule(conn, "rare", cron="1s")
    times = (
        "update mdm.aa_job_schedule set due_at = now() - %s::interval, next_at = now() - %s::interval where name = %s"
    )
    conn.execute(times, ["50s", "1s", "frequent"])
    conn.execute(times, ["20s", "20s", "rare"])
    assert run(conn) == 2
    assert value(conn, "select array_agg(name order by last_job_id) from mdm.aa_job_schedule") == ["rare", "frequent"]


def test_frequent_schedule_keeps_its_due_at_and_reports_its_next_time(conn):
    schedule(conn, cron="5s")
    due_at = value(conn, "update mdm.aa_job_schedule set due_at = now(), next_at = now() returning due_at")
    [told] = call(conn, "run_schedules")
    assert told["jobs"] == 1
    assert rows(conn, "select due_at, next_at from mdm.aa_job_schedule") == [
        {"due_at": due_at, "next_at": told["next_at"]}
    ]


def test_schedule_catches_up_under_an_old_snapshot(conn: Connection) -> None:
    """While it waits for its previous job, it is due later than its next run time."""
    report_old_snapshot(conn)
    at = schedule(conn, missed="all", late=timedelta(minutes=20))
    conn.execute("update mdm.aa_job_schedule set due_at = now()")
    assert [run(conn) for _ in range(20)] == 20 * [1]
    assert slots(conn) == [at + timedelta(minutes=n) for n in range(20)]


def test_schedule_that_commits_long_after_its_time_runs_within_a_minute_under_an_old_snapshot(conn: Connection) -> None:
    report_old_snapshot(conn)
    assert run(conn) == 0
    schedule(conn, late=timedelta(minutes=20))
    backdate_whole_scan(conn, "schedule", "1 minute")
    assert run(conn) == 1


@pytest.mark.parametrize(
    "repair",
    [
        """select mdm.alter_schedule(name, '{"missed": "all"}') from mdm.aa_job_schedule""",
        """select mdm.set_schedule(name, cron, job_kind, '{"repaired": true}') from mdm.aa_job_schedule""",
    ],
    ids=["alter_schedule", "set_schedule"],
)
def test_repaired_schedule_runs_at_once_under_an_old_snapshot(conn: Connection, repair: str) -> None:
    report_old_snapshot(conn)
    schedule(conn, late=timedelta(hours=1))
    conn.execute("update mdm.aa_job_schedule set due_at = now() + interval '1 minute', problem = 'failed'")
    assert run(conn) == 0
    conn.execute(repair.encode())
    assert run(conn) == 1
