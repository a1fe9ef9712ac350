"""An application keeps its customers' schedules, with `mdm_producer` and one grant."""

import asyncio
from datetime import UTC, date, datetime, timedelta
from itertools import pairwise
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest
from opentelemetry.sdk.trace import TracerProvider
from psycopg.types.json import Jsonb

from drivers import ASYNC, SYNC
from factories.jobs import call, job, make_kind, make_tenant, refused, rows, value
from factories.schedules import YEARLY
from installed import bind_to_tenant
from jobrunner import Jobs, ScheduleError, ScheduleStatus
from jobrunner.client.default import awaited
from jobrunner.deploy.registration import register
from jobrunner.testing import clear, eager, enqueued, run_due, run_schedule

jobs = Jobs()
schedules = jobs.schedules
STORED = "select * from mdm.aa_job_schedule order by id"


@jobs.handler(redact=["token"])
def report(account_id: int, since: date | None = None, token: str = ""):
    return f"{account_id} since {since!r}"


@pytest.fixture(autouse=True)
def kinds(conn):
    make_kind(conn, "report", redact=["token"])


def report_of(tenant, account_id=7, **options):
    return report.options(tenant_id=tenant, **options).new(account_id)


def fire(conn):
    """Make the active schedules due, and return the jobs that a runner then enqueues."""
    last_id = value(conn, "select coalesce(max(id), 0) from mdm.aa_job")
    conn.execute("update mdm.aa_job_schedule set next_at = '2026-01-01Z', due_at = '2026-01-01Z' where not paused")
    call(conn, "run_schedules")
    return rows(conn, "select * from mdm.aa_job where id > %s order by id", last_id)


async def use_everything(transaction, conn, tenant):
    assert await awaited(jobs.create_tenant(transaction, tenant)) is True
    for cron, zone in (("61 * * * *", "UTC"), ("@daily", "Mars/Base"), ("30s", "UTC"), ("\x00", "UTC")):
        with pytest.raises(ScheduleError):
            await awaited(schedules.set(transaction, "weekly", cron, report_of(tenant), timezone=zone))
        with pytest.raises(ScheduleError):
            await awaited(schedules.preview(transaction, cron, timezone=zone))
    name = "ünï :x %s $1 {}"
    made = await awaited(schedules.set(transaction, name, YEARLY, report_of(tenant)))
    assert await awaited(schedules.preview(transaction, YEARLY, count=1)) == [made.next_at]
    assert await awaited(schedules.pause(transaction, name, tenant_id=tenant)) is True
    assert (await awaited(schedules.get(transaction, name, tenant_id=tenant))).paused
    assert await awaited(schedules.resume(transaction, name, tenant_id=tenant)) is True
    await awaited(schedules.set(transaction, "other", "@daily", report_of(tenant)))
    assert await awaited(schedules.drop(transaction, "other", tenant_id=tenant)) is True
    assert await awaited(schedules.drop(transaction, "other", tenant_id=tenant)) is False
    assert await awaited(schedules.list(transaction, tenant_id=tenant)) == [made]
    assert rows(conn, STORED) == []
    return made


@pytest.mark.parametrize("opened", SYNC + ASYNC, ids=lambda opened: opened.__name__)
def test_every_driver_keeps_its_transaction_through_bad_input(conn, dsn, web, opened):
    tenant = uuid4()

    async def use_async():
        async with opened(dsn) as transaction:
            return await use_everything(transaction, conn, tenant)

    if opened in ASYNC:
        made = asyncio.run(use_async())
    else:
        # Django refuses to work in an event loop, and with these drivers nothing is ever awaited.
        with opened(dsn) as transaction, pytest.raises(StopIteration) as stop:
            use_everything(transaction, conn, tenant).send(None)
        made = stop.value.value
    assert schedules.list(web, tenant_id=tenant) == [made]


def test_runs_have_the_arguments_and_options_of_the_job(conn, web, tenant):
    options = {"lock_key": "account:7", "priority": 5, "max_attempts": 2, "context": {"by": "Ada"}}
    weekly = report.options(tenant_id=tenant, **options).new(7, since=date(2026, 1, 31), token="made-up")
    made = schedules.set(web, "weekly", "0 9 * * mon", weekly, timezone="Europe/Berlin")
    payload = {"account_id": 7, "since": "2026-01-31", "token": "[redacted]"}
    timing = ("0 9 * * mon", "Europe/Berlin", "once", True, False, made.next_at)
    assert made == ScheduleStatus("weekly", tenant, "report", payload, "account:7", *timing, None, None, None)
    assert f"{made.next_at.astimezone(ZoneInfo('Europe/Berlin')):%a %H:%M}" == "Mon 09:00"

    [run] = fire(conn)
    assert {name: run[name] for name in options} == options
    assert (run["tenant_id"], run["payload"]["token"]) == (tenant, "made-up")
    assert schedules.get(web, "weekly", tenant_id=tenant).last_job_id == run["id"]
    assert "made-up" not in str(rows(conn, "select payload from mdm.aa_audit_log where object_type = 'job_schedule'"))


def test_set_replaces_everything_but_the_pause(conn, web, tenant):
    schedules.set(web, "weekly", "@weekly", report_of(tenant, lock_key="k", priority=5), missed="all")
    schedules.pause(web, "weekly", tenant_id=tenant)
    changed = schedules.set(web, "weekly", timedelta(hours=2), report_of(tenant, 8), overlap=False)
    assert (changed.cron, changed.missed, changed.overlap, changed.lock_key) == ("7200s", "once", False, None)
    assert (changed.paused, changed.next_at) == (True, None)
    assert fire(conn) == []
    schedules.resume(web, "weekly", tenant_id=tenant)
    [run] = fire(conn)
    assert (run["payload"], run["lock_key"], run["priority"]) == ({"account_id": 8}, "schedule:weekly", 100)


def test_repeated_set_changes_nothing(conn, web, tenant):
    made = schedules.set(web, "yearly", YEARLY, report_of(tenant, lock_key="k"))
    assert schedules.set(web, "yearly", YEARLY, report_of(tenant, lock_key="k")) == made
    audited = rows(conn, "select session_role from mdm.aa_audit_log where object_type = 'job_schedule'")
    assert audited == [{"session_role": "test_mdm_producer"}]


def test_tenants_can_use_the_same_name(conn, web, tenant):
    other = make_tenant(conn)
    for account_id, each in enumerate((tenant, other, None)):
        schedules.set(web, "daily", "@daily", report_of(each, account_id), overlap=False)
    assert {run["tenant_id"]: run["payload"]["account_id"] for run in fire(conn)} == {tenant: 0, other: 1, None: 2}
    schedules.drop(web, "daily", tenant_id=tenant)
    schedules.pause(web, "daily", tenant_id=other)
    assert schedules.get(web, "daily", tenant_id=tenant) is None
    assert [each.paused for each in schedules.list(web, tenant_id=other)] == [True]
    assert [each.paused for each in schedules.list(web)] == [False]


def test_default_connection_can_be_left_out(web):
    default = Jobs(connection=lambda: web).schedules
    for name in ("b", "a"):
        default.set(name, YEARLY, report.new(7))
    assert [each.name for each in default.list()] == ["a", "b"]
    assert default.preview(YEARLY, count=1) == [default.get("a").next_at]
    assert [default.pause("a"), default.resume("a"), default.drop("a")] == [True] * 3


def test_bound_login_stays_within_its_tenants(conn, web, tenant):
    other = make_tenant(conn)
    for each in (other, None):
        schedules.set(web, "daily", "@daily", report_of(each))
    before = rows(conn, STORED)
    bind_to_tenant(conn, "test_mdm_producer", tenant)
    for each in (other, None):
        assert schedules.list(web, tenant_id=each) == []
        assert not schedules.pause(web, "daily", tenant_id=each)
        assert not schedules.drop(web, "daily", tenant_id=each)
        with refused("MJ007"):
            schedules.set(web, "daily", "@hourly", report_of(each))
    assert rows(conn, STORED) == before
    made = schedules.set(web, "daily", "@daily", report_of(tenant))
    assert schedules.list(web, tenant_id=tenant) == [made]
    assert schedules.drop(web, "daily", tenant_id=tenant)


def declaring(cron):
    code = Jobs()
    (code.every(cron, name="report") if cron else code.handler("report"))(lambda: None)
    return code


def test_schedules_of_operators_and_deployments_are_out_of_reach(conn, dsn, web, tenant):
    register(dsn, declaring("@daily"))
    call(conn, "set_schedule", name="billing", cron="@daily", job_kind="report", tenant_id=tenant)
    before = rows(conn, STORED)
    for name, owner in (("report", None), ("billing", tenant)):
        with pytest.raises(ScheduleError, match=f"The name '{name}' is reserved") as raised:
            schedules.set(web, name, "@hourly", report_of(owner))
        assert raised.value.field == "name"
        assert schedules.list(web, tenant_id=owner) == []
        for change in (schedules.pause, schedules.resume, schedules.drop):
            assert change(web, name, tenant_id=owner) is False
    assert rows(conn, STORED) == before
    assert schedules.set(web, "report", "@hourly", report_of(tenant)).cron == "@hourly"


def test_open_transaction_does_not_hold_up_the_schedule_of_an_operator(conn, web, tenant):
    for owner in (tenant, None):
        call(conn, "set_schedule", name="billing", cron="@daily", job_kind="report", tenant_id=owner)
    with web.transaction():
        for owner in (tenant, None):
            assert not schedules.pause(web, "billing", tenant_id=owner)
            with pytest.raises(ScheduleError, match="is reserved"):
                schedules.set(web, "billing", "@hourly", report_of(owner))
        assert len(rows(conn, f"{STORED} for no key update skip locked")) == 2


@pytest.mark.parametrize("mode", ["deploy", "start", "overwrite"])
def test_deployments_leave_the_schedules_alone(conn, dsn, web, tenant, mode):
    for each in (tenant, None):
        schedules.set(web, "report", YEARLY, report_of(each))
    before = rows(conn, STORED)
    for cron in ("@daily", "@hourly", None):
        [(_, outcome)] = register(dsn, declaring(cron), mode=mode)
        assert ("not scheduled, because a schedule of jobs.schedules has its name" in outcome) == bool(cron)
        assert rows(conn, STORED) == before


def test_declared_schedule_gets_its_name_once_that_is_free(conn, dsn, web):
    schedules.set(web, "report", YEARLY, report.new(7))
    register(dsn, declaring("@daily"))
    schedules.drop(web, "report")
    register(dsn, declaring("@daily"), mode="overwrite")
    assert rows(conn, "select cron, from_app from mdm.v_job_schedule") == [{"cron": "@daily", "from_app": False}]


def test_deployment_reports_a_missing_handler_once_for_all_schedules(dsn, web):
    for name in ("a", "b", "c"):
        schedules.set(web, name, YEARLY, report.new(7))
    code = Jobs()
    code.handler("other")(lambda: None)
    [_, (kind, outcome)] = register(dsn, code)
    assert kind == "report"
    assert outcome.startswith("its schedules have no handler here")


def test_renaming_a_handler_names_its_schedules_while_the_old_runner_is_up(conn, dsn, web, tenant):
    register(dsn, jobs)
    conn.execute("select mdm.announce_runner('host/1/1', '{report}', null, false)")
    for name, owner in (("daily", tenant), ("daily", None), ("two words", tenant)):
        schedules.set(web, name, YEARLY, report_of(owner))
    schedules.pause(web, "two words", tenant_id=tenant)
    call(conn, "set_schedule", name="audit", cron=YEARLY, job_kind="report")
    renamed = Jobs()
    renamed.handler("send_report")(lambda: None)
    [_, operators, customers] = register(dsn, renamed)
    assert operators.outcome.startswith("schedule audit has no handler here")
    assert "(3, such as 'daily', 'two words')" in customers.outcome
    assert 'add name="report" to its decorator' in customers.outcome
    assert register(dsn, jobs) == [("report", "unchanged")]


def test_saving_what_was_read_back_keeps_the_secret(conn, web, tenant):
    of_tenant = report.options(tenant_id=tenant)
    schedules.set(web, "daily", "@daily", of_tenant.new(7, since=date(2026, 1, 31), token="made-up"))
    shown = schedules.get(web, "daily", tenant_id=tenant).payload
    saved = schedules.set(web, "daily", "@hourly", of_tenant.new(**shown))
    assert saved.cron == "@hourly"
    assert saved.payload == shown
    assert [run["payload"]["token"] for run in fire(conn)] == ["made-up"]
    schedules.set(web, "daily", "@hourly", of_tenant.new(8, token="renewed"))
    assert value(conn, "select payload ->> 'token' from mdm.aa_job_schedule") == "renewed"


@pytest.mark.parametrize("secret", [{"token": "made-up"}, {"targets": [{"Token": {"key": "made-up"}}]}])
@pytest.mark.parametrize("change", ["name", "tenant_id", "job_kind", "payload"])
def test_placeholder_is_refused_in_any_other_job(conn, web, tenant, secret, change):
    first = {**report_of(tenant), "payload": secret}
    shown = schedules.set(web, "daily", "@daily", first).payload
    schedules.set(web, "daily", "@weekly", {"job_kind": "report", "tenant_id": tenant, "payload": shown})
    before = rows(conn, STORED)
    assert before[0]["payload"] == secret
    other = {"name": "copy", "tenant_id": None, "job_kind": make_kind(conn, "open"), "payload": {**shown, "to": "b"}}
    again = {**first, "name": "daily", "payload": shown, change: other[change]}
    with pytest.raises(ScheduleError, match=r"'[Tt]oken' is hidden") as raised:
        schedules.set(web, again.pop("name"), "@hourly", again)
    assert raised.value.field == "job"
    assert rows(conn, STORED) == before


def test_placeholder_is_plain_text_in_an_argument_that_is_no_secret(web):
    payload = {"replace_with": "[redacted]"}
    assert schedules.set(web, "daily", "@daily", {**report.new(7), "payload": payload}).payload == payload


@pytest.mark.parametrize(
    ("cron", "period"),
    [
        ("*/90 * * * *", "hour"),
        ("0 */48 * * *", "day"),
        ("0 0 1/45 * *", "month"),
        ("0 0 1 */18 *", "year"),
        ("0 0 * * */14", "week"),
    ],
)
def test_step_beyond_its_field_is_refused_unless_asked_for(web, cron, period):
    with pytest.raises(ScheduleError, match=f"once every {period}"):
        schedules.preview(web, cron)
    with pytest.raises(ScheduleError, match=f"once every {period}") as raised:
        schedules.set(web, "often", cron, report.new(7))
    assert raised.value.field == "cron"
    assert len(schedules.preview(web, cron, strict=False)) == 5
    assert schedules.set(web, "often", cron, report.new(7), strict=False).cron == cron


def test_stored_step_beyond_its_field_can_be_saved_again_but_not_copied(web, tenant):
    schedules.set(web, "often", "*/90 * * * *", report.new(7), strict=False)
    assert schedules.set(web, "often", "*/90 * * * *", report.new(8)).payload == report.new(8)["payload"]
    for name, cron, scheduled in [
        ("often", "*/75 * * * *", report.new(8)),
        ("other", "*/90 * * * *", report.new(8)),
        ("often", "*/90 * * * *", report_of(tenant)),
    ]:
        with pytest.raises(ScheduleError, match="once every hour"):
            schedules.set(web, name, cron, scheduled)


@pytest.mark.parametrize("cron", ["*/60 */24 * * *", "*/15 9-17 * * mon-fri", "@daily", "90m", "36h", "45d"])
def test_strict_accepts_usual_steps_and_the_intervals_that_it_recommends(web, cron):
    assert schedules.set(web, "often", cron, report.new(7), timezone="Europe/Berlin", strict=True).cron == cron


def test_operator_can_change_the_schedule_but_not_void_its_lock_key(conn, web, tenant):
    schedules.set(web, "daily", "@daily", report_of(tenant, lock_key="k"))
    call(conn, "set_schedule", name="daily", cron="@hourly", job_kind="report", tenant_id=tenant)
    changed = schedules.get(web, "daily", tenant_id=tenant)
    assert (changed.cron, changed.lock_key) == ("@hourly", "k")
    with refused("MJ005", match="both a lock key and overlap false"):
        call(conn, "alter_schedule", name="daily", settings={"overlap": False}, tenant_id=tenant)


def test_purge_deletes_the_schedules_of_its_tenant(conn, web, tenant):
    for each in (tenant, None):
        schedules.set(web, "daily", "@daily", report_of(each))
    assert call(conn, "purge_tenant", tenant_id=tenant, reason="closed")[0]["schedules"] == 1
    assert [run["tenant_id"] for run in fire(conn)] == [None]


@pytest.mark.parametrize(
    ("field", "given", "text"),
    [
        ("cron", "", "'' has fewer than the five fields of a cron expression. The fields are minute, "),
        ("cron", "0 25 * * *", "'25' is not a valid hour in a cron expression. The allowed values are 0 to 23. Use "),
        ("cron", "0 0 30 2 *", "The cron expression '0 0 30 2 *' never matches. Correct the day or the month."),
        ("cron", "59s", "'59s' has runs only 59 seconds apart. Leave at least 1 minute between runs."),
        ("cron", "-5m", "'-5m' is not a valid interval for a schedule."),
        ("cron", "50000d", "The interval '50000d' is too long. Use at most ten years."),
        ("cron", 1e20, "An interval cannot have 1e+20 seconds."),
        ("cron", "1," * 200, "The expression is too long."),
        ("cron", "0 9 * * \ud800", r"The expression cannot contain the character '\ud800'."),
        ("timezone", "Mars/Base", "There is no time zone 'Mars/Base'. Use a zone name such as Europe/Berlin."),
        ("timezone", "right/Europe/Berlin", "There is no time zone 'right/Europe/Berlin'."),
        ("timezone", "+02:00", "There is no time zone '+02:00'."),
        ("timezone", "a/" + "b" * 5000, "There is no time zone 'a/bbb"),
        ("timezone", "UTC\x00", r"The time zone cannot contain the character '\x00'."),
        ("name", "", "The name is empty."),
        ("name", "é" * 101, "The name is too long."),
        ("name", "a\x00", r"The name cannot contain the character '\x00'."),
    ],
    ids=lambda each: ascii(each)[:20],
)
def test_bad_input_has_a_text_to_show_and_changes_nothing(web, field, given, text):
    made = schedules.set(web, "daily", "@daily", report.new(7))
    form = {"name": "daily", "cron": "@hourly", "timezone": "UTC", field: given}
    with web.transaction():
        with pytest.raises(ScheduleError) as raised:
            schedules.set(web, form["name"], form["cron"], report.new(8), timezone=form["timezone"])
        assert str(raised.value).startswith(text)
        assert raised.value.field == field
        assert schedules.get(web, form["name"]) == (None if field == "name" else made)
        assert schedules.list(web) == [made]


@pytest.mark.parametrize(
    ("cron", "shortest_gap"),
    [
        ("* * * * *", timedelta(minutes=1)),
        ("10s", timedelta(seconds=10)),
        ("0,1 9 1 1 *", timedelta(minutes=1)),
        ("*/25 * * * *", timedelta(minutes=10)),
        ("0 1,23 * * *", timedelta(hours=2)),
        ("0 1,23 * * mon", timedelta(hours=22)),
        ("0 9 * * *", timedelta(days=1)),  # although daylight saving shortens one day
        ("0 0 1,31 * *", timedelta(days=1)),
        ("0 0 13 * fri", timedelta(days=1)),
        ("0 0 */7 * *", timedelta(days=1)),  # from February 29 to March 1
        ("0 0 1-7 * +mon", timedelta(days=28)),
        ("@monthly", timedelta(days=28)),
        ("0 0 29 2 *", timedelta(days=1461)),
    ],
)
def test_min_interval_holds_for_the_closest_two_runs(web, cron, shortest_gap):
    assert len(schedules.preview(web, cron, timezone="Europe/Berlin", min_interval=shortest_gap)) == 5
    with pytest.raises(ScheduleError, match="has runs only"):
        schedules.set(web, "s", cron, report.new(7), min_interval=shortest_gap + timedelta(seconds=1))


def test_preview_follows_the_zone_and_stores_nothing(conn, web):
    times = schedules.preview(web, " 30\u00a09 1 * * ", timezone="America/New_York", count=12)
    assert {f"{each.astimezone(ZoneInfo('America/New_York')):%d %H:%M}" for each in times} == {"01 09:30"}
    assert {each.astimezone(UTC).hour for each in times} == {13, 14}
    assert datetime.now(UTC) < times[0]
    assert times == sorted(set(times))
    assert rows(conn, STORED) == []


def test_expression_that_matches_once_in_decades_keeps_its_runs(web):
    times = schedules.preview(web, "0 0 29 2 +tue", count=6)
    assert {later.year - earlier.year for earlier, later in pairwise(times)} == {28, 40}


def test_mistakes_of_the_program_are_not_shown_to_customers(conn, web):
    for error, text, new_job, options in (
        (TypeError, "account_id is missing", lambda: report.new(), {}),
        (TypeError, "since is not a valid date", lambda: report.new(7, since="soon"), {}),
        (TypeError, "expected a job created with `new`", lambda: report, {}),
        (TypeError, "a schedule cannot use key", lambda: report_of(None, key="k"), {}),
        (TypeError, "a schedule cannot use expires", lambda: report_of(None, expires="1h"), {}),
        (ValueError, "overlap=False gives", lambda: report_of(None, lock_key="k"), {"overlap": False}),
        (ValueError, "missed must be", lambda: report.new(7), {"missed": "never"}),
        (ValueError, "min_interval=", lambda: report.new(7), {"min_interval": "often"}),
    ):
        with pytest.raises(error, match=text) as raised:
            schedules.set(web, "daily", "@daily", new_job(), **options)
        assert not isinstance(raised.value, ScheduleError)
    with pytest.raises(TypeError, match=r"write jobs\.schedules\.set\(session, "):
        schedules.set(web, "@daily", report.new(7))
    with pytest.raises(ValueError, match="count must be a whole number from 1 to 100"):
        schedules.preview(web, "@daily", count=101)
    with refused("MJ003", match="unknown job kind 'new'"):
        schedules.set(web, "daily", "@daily", Jobs().handler("new")(lambda: None).new())
    with refused("MJ005", match="unknown tenant"):
        schedules.set(web, "daily", "@daily", report_of(uuid4()))
    for options in ({"zone": "UTC"}, {"overlap": "no"}, {"min_interval": "often"}, "UTC"):
        with refused("MJ005"):
            value(web, "select mdm.preview_schedule('@daily', %s)", Jsonb(options))
    assert rows(conn, STORED) == []


def test_problem_says_why_a_schedule_does_not_run(conn, web):
    schedules.set(web, "daily", "@daily", report.new(7))
    make_kind(conn, "report", enabled=False)
    assert fire(conn) == []
    assert schedules.get(web, "daily").problem == "job kind report is disabled"
    assert schedules.drop(web, "daily")


def test_health_has_one_row_for_the_stalled_schedules_of_a_kind(conn, web):
    for name in ("a", "b", "c"):
        schedules.set(web, name, "@daily", report_of(make_tenant(conn)))
    for name in ("billing", "cleaning"):
        call(conn, "set_schedule", name=name, cron="@daily", job_kind="report")
    make_kind(conn, "report", enabled=False)
    fire(conn)
    health = rows(conn, "select item, value from mdm.v_job_health where subject = '(schedules)' order by item")
    assert [row["item"] for row in health] == ["a (and 4 more of report)"]
    assert {row["value"] for row in health} == {"job kind report is disabled"}


def test_runs_do_not_belong_to_the_trace_of_the_request(conn, web):
    with TracerProvider().get_tracer("test").start_as_current_span("request"):
        assert "traceparent" in report.new(7)["context"]
        schedules.set(web, "plain", "@daily", report.new(7))
        schedules.set(web, "with context", "@daily", report_of(None, 8, context={"by": "Ada"}))
    assert {run["payload"]["account_id"]: run["context"] for run in fire(conn)} == {7: None, 8: {"by": "Ada"}}


def test_helpers_run_a_schedule_in_the_transaction_of_a_test(conn, tenant):
    with conn.transaction(force_rollback=True):
        with eager():
            schedules.set(conn, "daily", "@daily", report.options(tenant_id=tenant).new(7, date(2026, 1, 31)))
        assert run_due(conn, jobs, delayed=True) == []
        job_id = run_schedule(conn, "daily", tenant_id=tenant)
        assert enqueued(conn, report) == [{"account_id": 7, "since": "2026-01-31"}]
        run_due(conn, jobs)
        assert jobs.status(conn, job_id).result == "7 since datetime.date(2026, 1, 31)"
        with eager(jobs):
            assert job(conn, run_schedule(conn, "daily", tenant_id=tenant))["status"] == "done"


def test_clear_deletes_only_the_schedules_of_the_application(conn):
    schedules.set(conn, "daily", "@daily", report.new(7))
    call(conn, "set_schedule", name="billing", cron="@daily", job_kind="report")
    clear(conn)
    assert [each["name"] for each in rows(conn, STORED)] == ["billing"]


def test_timing_that_is_rarely_meant_is_logged_and_stored(web, caplog):
    schedules.set(web, "local", "0 9 * * *", report_of(None), timezone="America/New_York")
    assert caplog.messages == []
    stored = schedules.set(web, "daily", "1d", report_of(None), timezone="America/New_York", strict=True)
    assert stored.cron == "1d"
    assert [(record.levelname, record.getMessage()) for record in caplog.records] == [
        (
            "WARNING",
            "schedule 'daily': the interval '1d' is aligned to UTC, not to America/New_York. "
            "To run at a local time of day, use a cron expression.",
        )
    ]
