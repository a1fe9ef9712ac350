"""What people who come from Celery write: retry settings, seconds, lazy strings and a look at the queue."""

import sqlite3
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest
import sqlalchemy
from django.db import DatabaseError
from django.utils.functional import lazy, lazystr
from sqlalchemy.orm import Session

from factories.jobs import enqueue, make_kind
from jobrunner import JobCounts, Jobs, RetryLater, Snooze
from jobrunner.cli.run.caps import read_caps
from jobrunner.client.default import DefaultConnection
from jobrunner.testing import run_due
from jobrunner.worker.limits.local_rates import Cap
from orms import django_connection
from runnerkit import drain


def ship(order_id: int): ...


@pytest.mark.parametrize(
    ("defaults", "own"),
    [
        ({"max_attempts": 1}, {"retry_on": (OSError,)}),
        ({"max_attempts": 1, "retry_on": OSError}, {}),
        ({}, {"max_attempts": 1, "base_delay": "5s"}),
        ({"max_attempts": 1}, {"idempotent": True}),
    ],
)
def test_retry_setting_without_retries_warns_at_the_handler(defaults, own):
    with pytest.warns(UserWarning, match="ship: .* has no effect with max_attempts=1") as caught:
        Jobs(**defaults).handler(**own)(ship)
    assert caught[0].filename == __file__


def test_handler_may_opt_out_of_retries_without_a_warning(recwarn):
    Jobs(retry_on=(OSError,), base_delay="5s").handler(max_attempts=1)(ship)
    Jobs(max_attempts=1, retry_on=()).handler(ship)
    assert list(recwarn) == []


def test_recommended_settings_retry_only_when_asked(conn, dsn):
    jobs = Jobs(max_attempts=4, retry_on=())

    def fail(asks: bool):
        raise RetryLater(60, "busy") if asks else OSError()

    plain = jobs.handler("plain")(fail)
    automatic = jobs.handler("automatic", retry_on=(OSError,))(fail)
    for name in jobs:
        make_kind(conn, name, max_attempts=4)
    ids = [plain.enqueue(conn, True), plain.enqueue(conn, False), automatic.enqueue(conn, False)]
    run_due(conn, jobs, raise_errors=False, delayed=True)
    assert [jobs.status(conn, job_id).attempts for job_id in ids] == [4, 1, 4]


def test_runner_says_why_a_requested_retry_did_not_happen(conn, dsn):
    def busy(job, ctx):
        raise RetryLater(1, "busy")

    job_id = enqueue(conn, make_kind(conn, "busy", max_attempts=1))
    drain(dsn, {"busy": busy})
    assert Jobs().status(conn, job_id).last_error == "RetryLater: busy; no attempts left (max_attempts=1)"


def test_seconds_and_timedeltas_are_accepted_everywhere():
    kind = Jobs().every(90, timeout=30, base_delay=0.5)(lambda: None)
    assert kind.kind_settings == {"handler_timeout": "30.0 seconds", "base_delay": "0.5 seconds"}
    assert kind.kind_schedule["cron"] == "90s"
    before = datetime.now(UTC)
    at = kind.options(at=10).new()["available_at"]
    assert before <= at - timedelta(seconds=10) <= datetime.now(UTC)
    for delay in (120, "120", "2m", timedelta(minutes=2)):
        assert RetryLater(delay, "").seconds == Snooze(delay, "").seconds == 120


@pytest.mark.parametrize("at", [time.time(), float("nan"), True], ids=["unix time", "nan", "bool"])
def test_number_that_is_no_delay_is_refused(at):
    with pytest.raises(ValueError, match=r"^at="):
        Jobs().handler(ship).options(at=at)


def test_rate_limit_may_be_per_minute_or_hour():
    assert read_caps(["a=30/m,b=7200/h,c=5/s,d=10/20"]) == {
        "a": Cap(0.5, 1),
        "b": Cap(2, 2),
        "c": Cap(5, 5),
        "d": Cap(10, 20),
    }


def test_rate_limit_takes_the_units_of_durations():
    caps = read_caps(["a=30/min,b=14/sec,c=86400/day,d=10/5s"])
    assert caps == {"a": Cap(0.5, 1), "b": Cap(14, 14), "c": Cap(1, 1), "d": Cap(2, 2)}


def test_lazy_string_is_sent_as_text():
    @Jobs().handler
    def send(subject: str, extra=None): ...

    payload = send.new(lazystr("Hello"), {"lines": [lazystr("Bye")]})["payload"]
    assert payload == {"subject": "Hello", "extra": {"lines": ["Bye"]}}
    with pytest.raises(TypeError, match="cannot be written as JSON"):
        send.new(lazy(lambda: 7, int)())


def test_missing_connection_is_not_reported_as_a_missing_argument():
    with pytest.raises(TypeError, match="the first argument, of type int, holds no transaction"):
        Jobs().handler(ship).enqueue(7)


def test_sqlite_is_refused_by_name():
    engine = sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.pool.NullPool)
    with Session(engine) as session, closing(sqlite3.connect(":memory:")) as connection:
        for transaction in (session, connection):
            with pytest.raises(TypeError, match="jobs need PostgreSQL, but this connection is to SQLite"):
                Jobs().handler(ship).enqueue(transaction, 7)


def test_unregistered_kind_in_django_names_migrate(dsn, monkeypatch):
    with django_connection(dsn) as (connection, _):
        monkeypatch.setattr(DefaultConnection, "of_framework", lambda: connection)
        with pytest.raises(DatabaseError, match=r"`manage\.py migrate`"):
            Jobs().handler(ship).enqueue(7)


def test_counts_show_the_queue_and_its_runners(conn, connect):
    jobs = Jobs(connection=lambda: conn)
    kind = jobs.handler(ship)
    make_kind(conn, "ship")
    make_kind(conn, "other")
    conn.execute("select mdm.enqueue_job('other')")
    assert jobs.counts() == Jobs().counts(conn) == JobCounts(0, 0, 0, 0, 0)

    kind.options(max_attempts=1).enqueue(0)
    run_due(conn, {"ship": lambda job, ctx: 1 / 0}, raise_errors=False)
    jobs.enqueue_many([kind.new(1)] * 4 + [kind.options(at="1h").new(2)] * 2)
    conn.execute("select mdm.claim_job('host/1/a', array['ship'])")
    conn.execute("select mdm.announce_runner('host/1/a', array['ship'])")
    counts = jobs.counts(connect(role="mdm_monitor"))
    assert (counts, counts.pending) == (JobCounts(due=3, delayed=2, running=1, dead=1, runners=1), 5)
    assert jobs.counts(kind=kind) == counts
    assert jobs.counts(kind="other") == JobCounts(due=1, delayed=0, running=0, dead=0, runners=0)
