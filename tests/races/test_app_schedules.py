"""Two requests of an application at once, and a request beside a runner or a deployment."""

from uuid import uuid4

import pytest

from factories.jobs import call, make_kind, rows, value
from jobrunner import Jobs, ScheduleError

jobs = Jobs()
schedules = jobs.schedules
CRONS = "select cron, from_app from mdm.aa_job_schedule"


@jobs.handler
def report():
    """Nothing."""


@pytest.fixture(autouse=True)
def kinds(conn):
    make_kind(conn, "report")


def setting(cron):
    return lambda session: schedules.set(session, "report", cron, report.new())


def deploy(session):
    return [row["outcome"] for row in call(session, "declare_job_kind", job_kind="report", schedule={"cron": "1h"})]


def test_one_of_two_sign_ups_creates_the_tenant(conn, overlap):
    tenant = uuid4()
    created = overlap(
        lambda session: jobs.create_tenant(session, tenant, name="first"),
        lambda session: jobs.create_tenant(session, tenant, name="second"),
    )
    assert created is False
    assert value(conn, "select name from mdm.aa_tenant") == "first"


def test_later_of_two_requests_wins(conn, overlap):
    assert overlap(setting("@daily"), setting("@hourly")).cron == "@hourly"
    assert rows(conn, CRONS) == [{"cron": "@hourly", "from_app": True}]


def test_saving_what_was_read_back_does_not_undo_a_change_of_the_secret(conn, overlap):
    def saving(cron, token):
        return lambda session: schedules.set(session, "report", cron, {**report.new(), "payload": {"token": token}})

    make_kind(conn, "report", redact=["token"])
    saving("@daily", "old")(conn)
    overlap(saving("@daily", "new"), saving("@hourly", "[redacted]"))
    assert value(conn, "select payload from mdm.aa_job_schedule") == {"token": "new"}


def test_pause_after_a_drop_finds_nothing(conn, overlap):
    setting("@daily")(conn)
    assert overlap(lambda first: schedules.drop(first, "report"), lambda then: schedules.pause(then, "report")) is False


def test_set_after_a_drop_creates_the_schedule_again(conn, overlap):
    setting("@daily")(conn)
    overlap(lambda session: schedules.drop(session, "report"), setting("@hourly"))
    assert rows(conn, CRONS) == [{"cron": "@hourly", "from_app": True}]


def test_request_leaves_the_schedule_that_a_deployment_is_creating(conn, overlap):
    with pytest.raises(ScheduleError, match="is reserved"):
        overlap(deploy, setting("@daily"))
    assert rows(conn, CRONS) == [{"cron": "1h", "from_app": False}]


def test_deployment_leaves_the_schedule_that_a_request_is_creating(conn, overlap):
    assert overlap(setting("@daily"), deploy) == ["schedule_name_taken"]
    assert rows(conn, CRONS) == [{"cron": "@daily", "from_app": True}]


def run_now(session):
    return schedules.run(session, "report")


def fire(session):
    return call(session, "run_schedules")[0]["jobs"]


@pytest.fixture
def due_without_overlap(conn):
    schedules.set(conn, "report", "@daily", report.new(), overlap=False)
    conn.execute("update mdm.aa_job_schedule set next_at = '2026-01-01Z', due_at = '2026-01-01Z'")


@pytest.mark.usefixtures("due_without_overlap")
@pytest.mark.parametrize("first", [run_now, fire])
def test_run_joins_the_one_that_another_transaction_is_starting(conn, overlap, first):
    job_id = overlap(first, run_now)
    assert rows(conn, "select id from mdm.aa_job") == [{"id": job_id}]


@pytest.mark.usefixtures("due_without_overlap")
def test_runner_adds_no_run_to_the_one_that_a_request_is_starting(conn, other, no_wait):
    job_id = run_now(other)
    assert fire(no_wait) == 0
    other.commit()
    assert fire(no_wait) == 0
    assert rows(conn, "select id from mdm.aa_job") == [{"id": job_id}]


def test_double_click_on_connect_starts_one_run(conn, overlap):
    def connect(session):
        schedules.set(session, "report", "@daily", report.new(), overlap=False)
        return run_now(session)

    job_id = overlap(connect, connect)
    assert rows(conn, "select id from mdm.aa_job") == [{"id": job_id}]


def test_run_after_a_drop_finds_nothing(conn, overlap):
    setting("@daily")(conn)
    assert overlap(lambda session: schedules.drop(session, "report"), run_now) is None


def test_run_leaves_the_schedule_by_which_an_operator_has_just_replaced_it(conn, overlap):
    def replace(session):
        call(session, "drop_schedule", name="report")
        call(session, "set_schedule", name="report", cron="@daily", job_kind="report")

    setting("@daily")(conn)
    assert overlap(replace, run_now) is None
    assert rows(conn, "select id from mdm.aa_job") == []


def test_open_request_holds_up_no_other_schedule(conn, other, no_wait):
    for name in ("report", "other"):
        schedules.set(conn, name, "@daily", report.new())
    conn.execute("update mdm.aa_job_schedule set next_at = '2026-01-01Z', due_at = '2026-01-01Z'")
    setting("@hourly")(other)
    assert call(no_wait, "run_schedules")[0]["jobs"] == 1
    other.commit()
    assert call(no_wait, "run_schedules")[0]["jobs"] == 1
