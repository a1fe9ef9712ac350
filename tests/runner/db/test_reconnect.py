"""Pauses and reports while the database is away."""

import threading
from itertools import pairwise

import psycopg
import pytest

from jobrunner.db import reconnect as module
from jobrunner.db.reconnect import TRUSTED_SECONDS, Backoff, OutageTracker, is_transient
from runnerkit import eventually, said


def backoff(drawn: float = 0.0, database: OutageTracker | None = None) -> Backoff:
    return Backoff(database or OutageTracker(), lambda: drawn)


def test_backoff_grows_from_a_tenth_of_a_second_to_one_second() -> None:
    waiting = backoff()
    pauses = [waiting.seconds_after(psycopg.OperationalError()) for _ in range(2000)]
    assert pauses[0] == pytest.approx(0.1)
    assert all(earlier <= later for earlier, later in pairwise(pauses))
    assert pauses[-1] == pytest.approx(1.0)


def test_backoff_jitter_cuts_a_pause_by_up_to_half() -> None:
    assert backoff(drawn=0.999).seconds_after(psycopg.OperationalError()) == pytest.approx(0.05, rel=0.01)


def test_backoff_resets_after_a_success() -> None:
    waiting = backoff()
    for _ in range(5):
        waiting.seconds_after(psycopg.OperationalError())
    waiting.reset()
    assert waiting.seconds_after(psycopg.OperationalError()) == pytest.approx(0.1)


def test_backoff_pause_ends_when_the_event_is_set(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FIRST_PAUSE_SECONDS", 3600)
    monkeypatch.setattr(module, "LONGEST_PAUSE_SECONDS", 3600)
    waiting, stop = backoff(), threading.Event()
    thread = threading.Thread(target=waiting.wait, args=(psycopg.OperationalError(), stop), daemon=True)
    thread.start()
    eventually(lambda: waiting.failing)
    thread.join(0.05)
    assert thread.is_alive(), "it did not pause"
    stop.set()
    thread.join(60)
    assert not thread.is_alive()


def test_outage_is_logged_once_for_all_threads(lines: pytest.LogCaptureFixture) -> None:
    database = OutageTracker()
    threads = [backoff(database=database) for _ in range(6)]
    for _ in range(50):
        for each in threads:
            each.seconds_after(psycopg.OperationalError("the server is away\nfor a while"))
    for each in threads:
        each.reset()
    assert [record.getMessage() for record in lines.records] == ["database_lost", "database_back"]


def test_read_only_server_is_one_cause_whatever_the_statement(connect, lines):
    conn = connect()
    conn.execute("set default_transaction_read_only = on")
    database = OutageTracker()
    for statement in ("delete from mdm.aa_job", "select from mdm.aa_job for update", "select 1 / 0"):
        with pytest.raises(psycopg.Error) as raised:
            conn.execute(statement)
        database.failed(raised.value)
    assert [line["sqlstate"] for line in said(lines, "database_lost")] == ["25006", "22012"]


@pytest.mark.parametrize(("timeout", "sqlstate"), [("statement_timeout", "57014"), ("lock_timeout", "55P03")])
def test_timeout_is_logged_with_its_call_and_is_no_outage(connect, lines, timeout, sqlstate):
    conn, holder = connect(), connect(autocommit=False)
    calls = ["select mdm.recover_stale_jobs()", "select mdm.purge_jobs()"]
    for statement in calls:  # compiles the functions
        conn.execute(statement)
    holder.execute("lock mdm.aa_job_kind")
    conn.execute(f"set {timeout} = '100ms'")
    waiting = backoff()
    for statement in calls * 2:
        with pytest.raises(psycopg.Error) as raised:
            conn.execute(statement)
        waiting.seconds_after(raised.value)
    waiting.reset()
    assert [record.getMessage() for record in lines.records] == ["call_timed_out"] * 2
    logged = [(line["call"], line["sqlstate"]) for line in said(lines, "call_timed_out")]
    assert logged == [("recover_stale_jobs", sqlstate), ("purge_jobs", sqlstate)]


def test_backoff_trusts_a_database_that_has_been_there_for_a_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 1000.0
    monkeypatch.setattr(module, "monotonic", lambda: now)
    database = OutageTracker()
    assert not database.trusted
    now += TRUSTED_SECONDS
    assert not database.trusted
    now += 0.1
    assert database.trusted
    database.answered()
    assert database.trusted, "no loss, no return"
    database.failed(psycopg.OperationalError())
    assert not database.trusted
    now += 1000
    assert not database.trusted, "still away"
    database.answered()
    assert not database.trusted
    now += TRUSTED_SECONDS + 0.1
    assert database.trusted


@pytest.mark.parametrize(
    "error",
    [
        psycopg.OperationalError("connection refused"),
        psycopg.errors.AdminShutdown(),
        psycopg.errors.CannotConnectNow(),
        psycopg.errors.TooManyConnections(),
        psycopg.errors.ReadOnlySqlTransaction(),
        psycopg.errors.LockNotAvailable(),
        psycopg.errors.SerializationFailure(),
        psycopg.errors.DeadlockDetected(),
        psycopg.errors.IdleInTransactionSessionTimeout(),
        psycopg.errors.QueryCanceled(),
    ],
)
def test_transient_errors_are_recognized(error: psycopg.Error) -> None:
    assert is_transient(error)


@pytest.mark.parametrize(
    "error",
    [
        psycopg.errors.InsufficientPrivilege(),
        psycopg.errors.UndefinedFunction(),
        psycopg.DataError("PostgreSQL text fields cannot contain NUL (0x00) bytes"),
        psycopg.ProgrammingError("cannot adapt type 'dict'"),
    ],
)
def test_permanent_errors_are_recognized(error: psycopg.Error) -> None:
    assert not is_transient(error)
