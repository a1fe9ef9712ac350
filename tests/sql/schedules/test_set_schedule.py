"""set_schedule, drop_schedule, run_schedule and the view: rows that are made, changed, looked at and dropped."""

from collections.abc import Callable
from typing import Any
from uuid import UUID, uuid4

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    Connection,
    actions,
    call,
    claim_one,
    fail,
    job,
    make_kind,
    make_tenant,
    refused,
    rows,
    statuses,
    value,
)
from factories.schedules import YEARLY

NIGHTLY = {"name": "nightly", "cron": "0 2 * * *", "job_kind": "reindex", "timezone": "Europe/Berlin"}


def set_schedule(conn: Connection, **parameters: Any) -> Any:
    """Set the schedule NIGHTLY, or one that differs from it; gives its next time."""
    return call(conn, "set_schedule", **{**NIGHTLY, **parameters})[0]["set_schedule"]


def shown(conn: Connection) -> list[dict[str, Any]]:
    return rows(conn, "select * from mdm.v_job_schedule")


def test_set_schedule_says_when_it_comes(conn: Connection) -> None:
    at = set_schedule(conn, cron=YEARLY, payload=Jsonb({"a": 1}))
    assert at == value(conn, "select mdm.next_time(%s, 'Europe/Berlin')", YEARLY)
    [row] = shown(conn)
    assert {**NIGHTLY, "cron": YEARLY, "missed": "once", "next_at": at}.items() <= row.items()
    assert (row["last_at"], row["last_job_id"], row["last_status"], row["problem"]) == (None,) * 4


def test_set_schedule_again_changes_nothing_and_what_is_due_stays_due(conn: Connection) -> None:
    set_schedule(conn)
    conn.execute("update mdm.aa_job_schedule set next_at = '2026-01-01Z', due_at = '2026-01-01Z'")
    before = rows(conn, "select *, xmin from mdm.aa_job_schedule")
    set_schedule(conn)
    assert rows(conn, "select *, xmin from mdm.aa_job_schedule") == before
    set_schedule(conn, payload=Jsonb({"a": 2}))
    assert shown(conn)[0]["next_at"] == before[0]["next_at"]
    assert set_schedule(conn, cron="0 3 * * *") == shown(conn)[0]["next_at"] > before[0]["next_at"]
    assert value(conn, "select next_at <= now() from mdm.v_job_schedule")
    assert actions(conn, "nightly") == ["job_schedule_changed"] * 3


def test_set_schedule_corrects_a_next_run_from_a_clock_that_was_ahead(conn: Connection) -> None:
    at = set_schedule(conn, cron=YEARLY)
    conn.execute("update mdm.aa_job_schedule set next_at = '2100-01-01Z', due_at = '2100-01-01Z'")
    assert set_schedule(conn, cron=YEARLY) == at == shown(conn)[0]["next_at"]


@pytest.mark.parametrize(
    ("change", "sqlstate", "match"),
    [
        ({"name": ""}, "MJ005", "the name of a schedule has 0 bytes"),
        ({"name": None}, "MJ005", "the name of a schedule has 0 bytes"),
        ({"name": "ü" * 101}, "MJ005", "the name of a schedule has 202 bytes"),
        ({"cron": "0 0 31 2 *"}, "MJ005", "never matches"),
        ({"cron": "x" * 2**20}, "MJ005", "five fields of a cron expression"),
        ({"timezone": "Mars/Base"}, "MJ005", "there is no time zone 'Mars/Base'"),
        ({"timezone": "UTC+2"}, "MJ005", "there is no time zone 'UTC+2'"),
        ({"timezone": "PST"}, "MJ005", "there is no time zone 'PST'"),
        ({"timezone": "Europe/Berlin+1"}, "MJ005", "there is no time zone"),
        ({"timezone": None}, "MJ005", "there is no time zone NULL"),
        ({"missed": "some"}, "MJ005", "p_missed is 'some'"),
        ({"job_kind": "nope"}, "MJ003", "unknown job kind 'nope'"),
        ({"job_kind": "email_send"}, "MJ005", "job kind email_send needs a tenant"),
        ({"payload": Jsonb([1])}, "MJ005", "payload is a JSON array, not an object"),
        ({"tenant_id": uuid4()}, "MJ005", "unknown tenant"),
    ],
)
def test_set_schedule_refuses_invalid_arguments(
    conn: Connection, change: dict[str, Any], sqlstate: str, match: str
) -> None:
    with refused(sqlstate, match=match) as raised:
        set_schedule(conn, **change)
    assert "p_jobs" not in str(raised.value)
    assert shown(conn) == []


def test_drop_schedule_keeps_the_jobs(conn: Connection) -> None:
    set_schedule(conn)
    call(conn, "run_schedule", name="nightly")
    call(conn, "drop_schedule", name="nightly")
    assert (shown(conn), statuses(conn)) == ([], {"pending": 1})
    assert actions(conn, "nightly") == ["job_schedule_changed"] * 3  # set, run and dropped
    for function in ("drop_schedule", "run_schedule"):
        with refused("MJ005", match="no schedule 'nightly' of the platform"):
            call(conn, function, name="nightly")


def test_run_schedule_enqueues_now_and_leaves_the_times_alone(conn: Connection) -> None:
    at = set_schedule(conn, payload=Jsonb({"a": 1}))
    first, second = (call(conn, "run_schedule", name="nightly")[0]["run_schedule"] for _ in range(2))
    assert first != second
    assert (job(conn, second)["payload"], job(conn, second)["status"]) == ({"a": 1}, "pending")
    [row] = shown(conn)
    assert (row["next_at"], row["last_job_id"], row["last_status"]) == (at, second, "pending")


def test_view_shows_how_the_last_job_ended(conn: Connection) -> None:
    set_schedule(conn)
    call(conn, "run_schedule", name="nightly")
    fail(conn, claim_one(conn), "no paper", retryable=False)
    [row] = shown(conn)
    assert (row["last_status"], row["problem"]) == ("dlq", "no paper")


@pytest.fixture
def bound(conn: Connection, connect: Callable[..., Connection]) -> tuple[Connection, UUID]:
    """An administrator who is bound to a tenant, and the tenant."""
    tenant = make_tenant(conn)
    conn.execute(
        "with p as (insert into mdm.aa_principal (name, role_name) values ('bound', 'test_mdm_admin') returning id)"
        " insert into mdm.aa_principal_tenant select p.id, %s from p",
        (tenant,),
    )
    return connect(role="mdm_admin"), tenant


def test_bound_administrator_manages_only_its_tenants_schedules(
    conn: Connection, bound: tuple[Connection, UUID]
) -> None:
    """Names are the tenant's own: what others call theirs is neither seen nor in the way."""
    admin, tenant = bound
    other = make_tenant(conn)
    set_schedule(conn)
    set_schedule(conn, tenant_id=other)
    for foreign in (None, other):
        with refused("MJ007"):
            set_schedule(admin, tenant_id=foreign)
        for function in ("run_schedule", "drop_schedule"):
            with refused("MJ005", match="no schedule"):
                call(admin, function, name="nightly", tenant_id=foreign)
    set_schedule(admin, tenant_id=tenant)
    assert [row["tenant_id"] for row in shown(admin)] == [tenant]
    assert len(shown(conn)) == 3
    call(admin, "run_schedule", name="nightly", tenant_id=tenant)
    call(admin, "drop_schedule", name="nightly", tenant_id=tenant)
    assert {row["tenant_id"] for row in shown(conn)} == {None, other}


def test_health_names_a_schedule_that_cannot_run(conn: Connection) -> None:
    make_kind(conn, "reindex", enabled=True)
    set_schedule(conn)
    health = "select item, value from mdm.v_job_health where subject = '(schedules)'"
    assert rows(conn, health) == []
    conn.execute("update mdm.aa_job_schedule set next_at = '2026-01-01 00:00Z', due_at = '2026-01-01 00:00Z'")
    assert [row["item"] for row in rows(conn, health)] == ["nightly"]
    make_kind(conn, "reindex", enabled=False)
    call(conn, "run_schedules")
    assert rows(conn, health) == [{"item": "nightly", "value": "job kind reindex is disabled"}]


@pytest.mark.parametrize("zone", ["utc", "europe/berlin", "America/Port-au-Prince", "est5edt", "Japan"])
def test_zone_may_be_written_in_any_case(conn, zone):
    expected = value(conn, "select mdm.next_time(%s, upper(%s))", YEARLY, zone)
    assert set_schedule(conn, cron=YEARLY, timezone=zone) == expected


@pytest.mark.parametrize("existing", [None, {"cron": "@daily"}])
def test_error_in_a_declared_schedule_names_the_kind_and_keeps_the_hint(conn, existing):
    call(conn, "declare_job_kind", job_kind="report", schedule=Jsonb(existing))
    with refused("MJ005", match="the schedule of report is invalid: '22-2' is not a valid hour") as raised:
        call(conn, "declare_job_kind", job_kind="report", schedule=Jsonb({"cron": "0 22-2 * * *"}))
    assert "22-23,0-2" in raised.value.diag.message_hint
