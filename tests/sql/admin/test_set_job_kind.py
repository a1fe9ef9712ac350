"""set_job_kind: registering, changing, validating."""

from datetime import timedelta
from typing import Any
from uuid import uuid4

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import Connection, Row, audit, call, changes, make_kind, refused, rows, snapshot


def kind(conn: Connection, name: str) -> Row:
    [row] = rows(conn, "select * from mdm.aa_job_kind where job_kind = %s", name)
    return row


def hours(count: float) -> timedelta:
    return timedelta(hours=count)


def test_new_kind_has_the_default_settings(conn: Connection) -> None:
    call(conn, "set_job_kind", job_kind="new")
    assert kind(conn, "new") == {
        "job_kind": "new",
        "description": "",
        "base_delay": timedelta(seconds=30),
        "max_delay": hours(24),
        "jitter": 0.1,
        "max_attempts": 10,
        "priority": 100,
        "stale_ttl": timedelta(minutes=15),
        "handler_timeout": None,
        "retention_done": hours(168),
        "retention_dlq": None,
        "retention_failed": None,
        "audit_level": "full",
        "tenant_required": False,
        "redact": [],
        "paused_until": None,
        "paused_reason": None,
        "enabled": True,
        "step_function": None,
        "cleanup_function": None,
        "work_function": None,
        "shown_in_keys": None,
        "max_running": None,
        "max_running_per_tenant": None,
        "tenant_max_running": {},
        "limits_set_at": None,
        "limited": False,
        "fair": False,
        "max_rate": None,
        "max_rate_per_tenant": None,
        "strict_order": False,
        "warn_after": timedelta(minutes=15),
        "queue": None,
        "bulk_size": None,
        "expires_after": None,
        "on_death": None,
        "react_to_cancel": False,
        "shared_limit": None,
        "burst": None,
        "burst_per_tenant": None,
        "has_cool_downs": False,
        "max_running_per_lock_key": 1,
        "key_limit_lowered_at": None,
        "max_rate_per_lock_key": None,
        "burst_per_lock_key": None,
        "idempotent": False,
    }


SEEDED = [
    # kind, base, cap, attempts, priority, stale_ttl (min), retention (h), audit, tenant
    ("email_send", 30, hours(24), 16, 50, 5, 720, "full", True),
    ("bulk_import", 60, hours(6), 5, 120, 60, 720, "full", True),
    ("reindex", 30, hours(6), 5, 120, 30, 168, "full", False),
    ("outbox_dispatch", 10, hours(1), 80, 50, 5, 24, "exceptions", False),
    ("cleanup_jobs", 30, hours(5 / 60), 3, 10, 10, 24, "exceptions", False),
    ("virus_scan", 30, hours(6), 8, 50, 10, 168, "full", True),
    ("index_sync", 300, hours(6), 3, 200, 120, 720, "full", False),
    ("gin_backfill", 300, hours(6), 3, 200, 240, 720, "full", False),
]


@pytest.mark.parametrize("expected", SEEDED, ids=lambda expected: expected[0])
def test_built_in_kinds_have_the_specified_settings(conn: Connection, expected: Any) -> None:
    row = kind(conn, expected[0])
    found = (
        row["job_kind"],
        row["base_delay"].total_seconds(),
        row["max_delay"],
        row["max_attempts"],
        row["priority"],
        row["stale_ttl"].total_seconds() / 60,
        row["retention_done"].total_seconds() / 3600,
        row["audit_level"],
        row["tenant_required"],
    )
    assert found == expected
    assert (row["jitter"], row["retention_dlq"], row["retention_failed"]) == (0.1, None, None)
    assert row["enabled"]
    assert row["idempotent"] == (row["job_kind"] in ("bulk_import", "reindex", "index_sync", "gin_backfill"))
    private = ["text", "html", "unsubscribe_url", "attachments", "headers"]
    assert row["redact"] == (private if row["job_kind"] == "email_send" else [])


def test_there_are_eight_kinds(conn: Connection) -> None:
    assert len(rows(conn, "select from mdm.aa_job_kind")) == len(SEEDED) == 8


@pytest.mark.parametrize(
    ("settings", "changed"),
    [
        ({}, {}),
        ({"priority": -5}, {"priority": -5}),
        ({"max_attempts": 2**31 - 1}, {"max_attempts": 2**31 - 1}),
        ({"jitter": 0}, {"jitter": 0.0}),
        ({"jitter": 1}, {"jitter": 1.0}),
        (
            {"base_delay": "1 second", "max_delay": "1 second"},
            {"base_delay": hours(1 / 3600), "max_delay": hours(1 / 3600)},
        ),
        ({"max_delay": "87600 hours"}, {"max_delay": hours(87600)}),
        ({"max_delay": "2 days"}, {"max_delay": hours(48)}),
        ({"stale_ttl": "15 seconds"}, {"stale_ttl": timedelta(seconds=15)}),
        ({"stale_ttl": "PT20M"}, {"stale_ttl": timedelta(minutes=20)}),
        ({"handler_timeout": "90 seconds"}, {"handler_timeout": timedelta(seconds=90)}),
        ({"retention_done": None, "retention_dlq": "30 days"}, {"retention_done": None, "retention_dlq": hours(720)}),
        ({"strict_order": True}, {"strict_order": True}),
        ({"audit_level": "exceptions"}, {"audit_level": "exceptions"}),
        ({"tenant_required": True, "enabled": False}, {"tenant_required": True, "enabled": False}),
        ({"redact": ["a", "b"], "description": "for people"}, {"redact": ["a", "b"], "description": "for people"}),
    ],
    ids=repr,
)
def test_set_job_kind_changes_what_is_given_and_nothing_else(conn: Connection, settings: Row, changed: Row) -> None:
    before = kind(conn, "reindex")
    make_kind(conn, "reindex", **settings)
    assert changes(before, kind(conn, "reindex")) == changed


@pytest.mark.parametrize("name", ["base_delay", "max_delay", "stale_ttl", "handler_timeout", "retention_done"])
def test_intervals_are_stored_in_hours_not_days(conn: Connection, name: str) -> None:
    conn.execute("set timezone = 'Europe/Berlin'")
    make_kind(conn, "new", max_delay="40 days")
    make_kind(conn, "new", **{name: "1 month 1 day 1 hour" if name == "retention_done" else "40 days"})
    query = "select {}::text ~ 'day|mon' from mdm.aa_job_kind where job_kind = 'new'"
    assert conn.execute(query.format(name).encode()).fetchall() == [(False,)]


@pytest.mark.parametrize(
    "settings",
    [
        {"base_delay": "0"},
        {"base_delay": "-1 second"},
        {"base_delay": "25 hours"},
        {"base_delay": "soon"},
        {"max_delay": "29 seconds"},
        {"max_delay": "87601 hours"},
        {"max_delay": "178000000 years"},
        {"max_delay": "infinity"},
        {"max_delay": None},
        {"jitter": -0.1},
        {"jitter": 1.1},
        {"jitter": "NaN"},
        {"jitter": "Infinity"},
        {"jitter": "much"},
        {"max_attempts": 0},
        {"max_attempts": 2**31},
        {"max_attempts": 1.5},
        {"max_attempts": None},
        {"priority": "high"},
        {"priority": None},
        {"priority": -(2**31) - 1},
        {"stale_ttl": "14 seconds"},
        {"stale_ttl": "0"},
        {"stale_ttl": None},
        {"stale_ttl": "87601 hours"},
        {"handler_timeout": "0"},
        {"handler_timeout": "-1 hour"},
        {"handler_timeout": "87601 hours"},
        {"retention_done": "876001 hours"},
        {"retention_dlq": "876001 hours"},
        {"retention_failed": "876001 hours"},
        {"audit_level": "none"},
        {"audit_level": None},
        {"tenant_required": "perhaps"},
        {"enabled": None},
        {"strict_order": None},
        {"strict_order": "mostly"},
        {"redact": None},
        {"redact": "x"},
        {"description": None},
    ],
    ids=repr,
)
@pytest.mark.parametrize("name", ["reindex", "new"])
def test_set_job_kind_refuses_a_bad_value(conn: Connection, name: str, settings: Row) -> None:
    before = rows(conn, "select * from mdm.aa_job_kind order by 1")
    with refused("MJ005", match=f"bad setting for kind {name}"):
        make_kind(conn, name, **settings)
    assert rows(conn, "select * from mdm.aa_job_kind order by 1") == before
    assert snapshot(conn) == []


def test_value_out_of_range_is_refused_with_its_own_rule(conn: Connection) -> None:
    with refused("MJ005", match="reindex: base_delay must be above 0"):
        make_kind(conn, "reindex", base_delay="0s")
    query = """select conname from pg_constraint
               where conrelid = 'mdm.aa_job_kind'::regclass and contype = 'c' and mdm._setting_rule(conname) is null"""
    parsed_first = {
        "aa_job_kind_max_rate_per_lock_key_check",
        "aa_job_kind_max_rate_check",
        "aa_job_kind_max_rate_per_tenant_check",
    }
    assert {row["conname"] for row in rows(conn, query)} == parsed_first


@pytest.mark.parametrize("setting", ["max_rate", "max_rate_per_tenant"])
def test_rate_is_stored_as_written_and_null_removes_it(conn: Connection, setting: str) -> None:
    rates = {"14/s": 14, "100/m": 100 / 60, "0.5/h": 0.5 / 3600, "999999999/s": 999999999, "0.000001/s": 1e-6}
    for rate, per_second in [*rates.items(), (None, None)]:
        make_kind(conn, "reindex", **{setting: rate})
        [row] = rows(conn, f"select {setting} as rate from mdm.v_job_kind where job_kind = 'reindex'")
        assert row["rate"] == rate
        assert rows(conn, "select mdm._per_second(%s) as value", rate) == [{"value": per_second}]


@pytest.mark.parametrize("setting", ["max_rate", "max_rate_per_tenant"])
def test_bad_rate_is_refused_with_examples(conn: Connection, setting: str) -> None:
    wrong = [14, True, ["1/s"], "", "14", "0/s", "0.0/m", "-1/s", "1/M", "1/0s", "1/x", "1e3/s", "NaN/s", "1./s", "٣/s"]
    for rate in [*wrong, "1000000000/s", "0.0000001/s"]:
        with refused("MJ005", match=f"bad setting for kind reindex: {setting} is not a rate"):
            make_kind(conn, "reindex", **{setting: rate})
        with refused("23514"):
            conn.execute(f"update mdm.aa_job_kind set {setting} = %s".encode(), [str(rate)])


def test_rate_takes_the_units_of_durations(conn: Connection) -> None:
    stored = {"100/min": "100/m", " 14 / Sec\n": "14/s", "2/hours": "2/h", "1.667/s": "1.667/s", "0.250/s": "0.250/s"}
    for rate, expected in (stored | {"1000/day": "41.666666/h", "168/w": "1/h", "100/15min": "400/h"}).items():
        make_kind(conn, "reindex", max_rate=rate)
        assert rows(conn, "select max_rate from mdm.v_job_kind where job_kind = 'reindex'") == [{"max_rate": expected}]


@pytest.mark.parametrize("rate", ["1.000/h", "2.500/min", "1,000/h", "1,5/s", "1.234.567/d"])
def test_rate_with_an_ambiguous_number_is_refused(conn: Connection, rate: str) -> None:
    with refused("MJ005", match="max_rate has an ambiguous number"):
        make_kind(conn, "reindex", max_rate=rate)


def test_kind_keeps_an_ambiguous_rate_that_it_already_has(conn: Connection) -> None:
    conn.execute("update mdm.aa_job_kind set max_rate = '2.500/s' where job_kind = 'reindex'")
    make_kind(conn, "reindex", max_rate="2.500/s")
    assert rows(conn, "select max_rate from mdm.v_job_kind where job_kind = 'reindex'") == [{"max_rate": "2.500/s"}]


@pytest.mark.parametrize("name", ["", "9lives", "a b", "a;b", ".x", "a*", "a" * 201, "é", "a\n", None])
def test_set_job_kind_refuses_a_bad_name(conn: Connection, name: str | None) -> None:
    with refused("MJ005", match="bad setting for kind"):
        call(conn, "set_job_kind", job_kind=name)
    assert len(rows(conn, "select from mdm.aa_job_kind")) == 8


@pytest.mark.parametrize("name", ["a", "a" * 200, "_x", "shop.tasks.SendMail", "a.b:c-d_e9"])
def test_set_job_kind_accepts_these_names(conn: Connection, name: str) -> None:
    make_kind(conn, name)
    assert kind(conn, name)["priority"] == 100


@pytest.mark.parametrize("setting", ["job_kind", "paused_until", "paused_reason", "max_attempt", "Priority", ""])
def test_set_job_kind_refuses_an_unknown_setting(conn: Connection, setting: str) -> None:
    with refused("MJ005", match=f"unknown setting '{setting}'"):
        make_kind(conn, "reindex", **{setting: None})


@pytest.mark.parametrize("settings", ["null", "[]", '"x"', "5"])
def test_set_job_kind_wants_an_object(conn: Connection, settings: str) -> None:
    with refused("MJ005", match="p_settings is not a JSON object"):
        call(conn, "set_job_kind", job_kind="reindex", settings=settings)


def test_null_settings_change_nothing(conn: Connection) -> None:
    before = kind(conn, "reindex")
    call(conn, "set_job_kind", job_kind="reindex", settings=None, actor_principal_id=None)
    call(conn, "set_job_kind", job_kind="new", settings=None)
    assert kind(conn, "reindex") == before
    assert kind(conn, "new")["max_attempts"] == 10
    assert audit(conn, "new")[-1]["payload"] == {}


def test_change_of_settings_is_audited(conn: Connection) -> None:
    actor = uuid4()
    settings = {"priority": 7, "retention_done": None, "redact": ["a"]}
    call(conn, "set_job_kind", job_kind="reindex", settings=Jsonb(settings), actor_principal_id=actor)
    [row] = audit(conn, "reindex")
    assert (row["action"], row["object_type"], row["tenant_id"]) == ("job_kind_changed", "job_kind", None)
    assert (row["actor_principal_id"], row["payload"]) == (actor, {**settings, "retention_done": "null"})


def test_pause_survives_a_change_of_settings(conn: Connection) -> None:
    call(conn, "pause_kind", job_kind="reindex", until="2090-01-01 00:00+00", reason="why")
    before = kind(conn, "reindex")
    make_kind(conn, "reindex", priority=1)
    assert changes(before, kind(conn, "reindex")) == {"priority": 1}
