"""Deployments apply what the code changed, keep what operators changed, and are not undone by old runners."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from factories.jobs import Connection, call, make_kind, refused, rows, snapshot, value
from jobrunner.model.settings import COLUMNS, Settings
from sessions import results


def declare(conn: Connection, cron: str | None = None, mode: str = "deploy", **settings: Any) -> list[str]:
    found = call(conn, "declare_job_kind", job_kind="k", settings=settings, schedule=cron and {"cron": cron}, mode=mode)
    return [" ".join(filter(None, row.values())) for row in found]


def stored(conn: Connection, *columns: str) -> tuple[Any, ...]:
    query = "select * from mdm.aa_job_kind left join mdm.aa_job_schedule using (job_kind) where job_kind = 'k'"
    [row] = rows(conn, query)
    return tuple(row[column] for column in columns)


@pytest.mark.parametrize("mode", ["deploy", "start"])
def test_a_changed_value_is_applied_and_other_overrides_stay(conn: Connection, mode: str) -> None:
    assert declare(conn, "0 2 * * *", mode, max_attempts=5, priority=1) == ["registered", "scheduled"]
    make_kind(conn, "k", max_attempts=8, priority=2)
    call(conn, "set_schedule", name="k", cron="0 2 * * *", job_kind="k", payload={"a": 1}, missed="skip")
    call(conn, "pause_schedule", name="k")
    make_kind(conn, "k", enabled=False)
    outcomes = declare(conn, "0 5 * * *", mode, max_attempts=5, priority=3)
    assert outcomes[:2] == ["changed priority 3", "overridden max_attempts 8"]
    assert outcomes[2:] == ["changed cron 0 5 * * *", "overridden missed skip"]
    assert call(conn, "run_schedules") == [{"jobs": 0, "next_at": None}]
    call(conn, "resume_schedule", name="k")
    assert stored(conn, "max_attempts", "priority", "cron", "missed", "payload") == (
        8,
        3,
        "0 5 * * *",
        "skip",
        {"a": 1},
    )


def test_the_same_declaration_in_other_words_writes_nothing(conn: Connection) -> None:
    declare(conn, "@daily", max_delay="1 day", redact=["pin"])
    make_kind(conn, "k", max_delay="1h")
    before = snapshot(conn)
    assert declare(conn, "@daily", max_delay="24h", redact=["pin"]) == ["overridden max_delay 01:00:00"]
    assert snapshot(conn) == before


def test_an_old_runner_reverts_nothing_but_a_rollback_does(conn: Connection) -> None:
    declare(conn, "@daily", max_attempts=1)
    declare(conn, "@hourly", max_attempts=2)
    assert declare(conn, max_attempts=3) == ["changed max_attempts 3", "unscheduled"]
    assert declare(conn, "@daily", "start", max_attempts=1) == ["superseded"]
    assert declare(conn, "@hourly", "start", max_attempts=2) == ["superseded"]
    call(conn, "register_job_kind", job_kind="k", settings={"max_attempts": 1})
    assert stored(conn, "max_attempts", "cron") == (3, None)
    declare(conn, "@daily", max_attempts=1)
    assert declare(conn, "@daily", "start", max_attempts=1) == []
    assert declare(conn, None, "start", max_attempts=3) == ["superseded"]
    assert stored(conn, "max_attempts", "cron") == (1, "@daily")


def test_a_removed_setting_returns_to_its_default_unless_overridden(conn: Connection) -> None:
    declare(conn, base_delay="1s", handler_timeout="1m", redact=["pin"], max_running=1, priority=1)
    make_kind(conn, "k", priority=2)
    declare(conn)
    found = stored(conn, "base_delay", "handler_timeout", "redact", "max_running", "priority")
    assert found == (timedelta(seconds=30), None, ["pin"], None, 2)


def test_every_setting_but_redact_can_be_removed(conn: Connection) -> None:
    names = [COLUMNS.get(name, name) for name in Settings.__annotations__ if name != "redact"]
    declare(conn)
    defaults = stored(conn, *names)
    special = {"jitter": 0, "audit_level": "exceptions", "fair": True, "tenant_required": True}
    special |= {
        "max_rate": "7/s",
        "max_rate_per_tenant": "7/m",
        "max_rate_per_lock_key": "7/m",
        "strict_order": True,
        "on_death": "other",
    }
    special |= {"react_to_cancel": True, "idempotent": True}
    call(conn, "set_shared_limit", name="api")
    special |= {"shared_limit": "api"}
    for left_out in ("strict_order", "max_running_per_lock_key"):  # they exclude each other
        settings = dict.fromkeys(names, "77") | special
        del settings[left_out]
        assert len(declare(conn, **settings)) >= len(settings)
        declare(conn)
        assert stored(conn, *names) == defaults


def test_values_from_before_the_first_declaration_stay_until_overwritten(conn: Connection) -> None:
    make_kind(conn, "k", max_attempts=8, priority=2)
    call(conn, "set_schedule", name="k", cron="@weekly", job_kind="k")
    for _ in range(2):
        assert declare(conn, "@daily", max_attempts=5) == ["overridden max_attempts 8", "overridden cron @weekly"]
    declare(conn, "@daily", "overwrite", max_attempts=5)
    assert stored(conn, "max_attempts", "cron", "priority") == (5, "@daily", 2)


def test_first_declaration_of_a_kind_from_sql_replaces_only_defaults(conn: Connection) -> None:
    make_kind(conn, "k", priority=2, redact=["pin"])
    outcomes = declare(conn, max_attempts=5, priority=1, handler_timeout="1m", redact=["card"])
    assert "overridden priority 2" in outcomes
    found = stored(conn, "max_attempts", "priority", "handler_timeout", "redact")
    assert found == (5, 2, timedelta(minutes=1), ["pin", "card"])


def test_operators_return_to_the_default_is_an_override_too(conn: Connection) -> None:
    declare(conn, max_attempts=5)
    make_kind(conn, "k", max_attempts=10)
    assert declare(conn, max_attempts=5) == ["overridden max_attempts 10"]


@pytest.mark.parametrize("mode", ["deploy", "start"])
@pytest.mark.parametrize("later", [{}, {"redact": []}, {"redact": ["key"]}])
def test_only_overwrite_removes_a_key_that_the_code_has_dropped(conn: Connection, mode: str, later: Any) -> None:
    declare(conn, redact=["token"])
    for _ in range(2):
        assert declare(conn, None, mode, **later)[-1] == "still_redacted redact token"
        assert stored(conn, "redact") == (["token", *later.get("redact", ())],)
    declare(conn, None, "overwrite", **later)
    assert stored(conn, "redact") == (later.get("redact", []),)
    assert declare(conn, None, mode, **later) == []


def test_rollback_keeps_a_key_until_an_operator_removes_it(conn: Connection) -> None:
    declare(conn)
    declare(conn, redact=["token"])
    assert declare(conn) == ["still_redacted redact token"]
    make_kind(conn, "k", redact=[])
    assert declare(conn) == []
    assert stored(conn, "redact") == ([],)


def test_overwrite_keeps_an_operators_key_if_the_code_declares_none(conn: Connection) -> None:
    declare(conn, redact=["token"])
    make_kind(conn, "k", redact=["token", "pin"])
    assert declare(conn, None, "overwrite") == ['changed redact ["pin"]']
    assert declare(conn) == []


def test_every_deployment_adds_the_declared_keys(conn: Connection) -> None:
    declare(conn, redact=["token"])
    make_kind(conn, "k", redact=[])
    assert declare(conn, redact=["token"]) == ['changed redact ["token"]']


def test_a_dropped_schedule_returns_only_on_request_or_with_a_change(conn: Connection) -> None:
    declare(conn, "@daily")
    for cron, mode in (("@daily", "overwrite"), ("@hourly", "start")):
        call(conn, "drop_schedule", name="k")
        assert declare(conn, "@daily") == ["schedule_dropped"]
        assert declare(conn, cron, mode) == ["scheduled"]


def test_a_schedule_of_another_kind_is_left_alone(conn: Connection) -> None:
    call(conn, "set_schedule", name="k", cron="@weekly", job_kind="reindex")
    declare(conn)
    assert declare(conn, "@daily") == ["overridden job_kind reindex"]
    declare(conn)
    assert value(conn, "select cron from mdm.aa_job_schedule") == "@weekly"


def test_an_invalid_declaration_changes_nothing(conn: Connection) -> None:
    declare(conn, "@daily", priority=1)
    for wrong in ({"cron": "soon"}, {"mode": "later"}, {"max_attempts": 0}, {"max_attempts": "many"}, {"retries": 1}):
        with refused("MJ005"):
            declare(conn, priority=2, **wrong)
    with refused("MJ005", match="has no cron"):
        call(conn, "declare_job_kind", job_kind="k", schedule={})
    assert declare(conn, "@daily", "start", priority=1) == []


def test_old_and_new_runners_may_start_together(conn: Connection, connect: Callable[..., Connection]) -> None:
    sessions = [connect(role="mdm_admin") for _ in range(4)]
    results([lambda each=each: declare(each, "1h", "start") for each in sessions])
    for release in range(2, 7):
        crons = [f"{release - n % 2}h" for n in range(4)]
        results([lambda pair=pair: declare(*pair, "start") for pair in zip(sessions, crons, strict=True)])
        assert stored(conn, "cron") == (f"{release}h",)
    assert value(conn, "select count(*) from mdm.aa_audit_log where action = 'job_schedule_changed'") == 6
