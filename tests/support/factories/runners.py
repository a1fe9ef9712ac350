"""Registered runners with real sessions, and the passing of time for them."""

from datetime import timedelta
from typing import Any

from factories.jobs import KIND, Connection, call, value
from runnerkit import eventually


def report(session: Connection, runner_id: str, *others: Connection, **options: Any) -> bool:
    """Report this session and the others as a runner's. Returns whether it is registered."""
    pids = [each.info.backend_pid for each in (session, *others)]
    [row] = call(session, "report_sessions", runner_id=runner_id, backend_pids=pids, options=options)
    return bool(row["report_sessions"]["registered"])


def announce(session: Connection, runner_id: str) -> None:
    call(session, "announce_runner", runner_id=runner_id, kinds=[KIND])


def register(session: Connection, runner_id: str, *others: Connection) -> Connection:
    announce(session, runner_id)
    assert report(session, runner_id, *others)
    return session


def disconnect(conn: Connection, session: Connection) -> None:
    """End a session, and wait until the server no longer lists it."""
    pid = session.info.backend_pid
    eventually(lambda: not value(conn, "select count(pg_terminate_backend(pid)) from pg_stat_get_activity(%s)", pid))


def let_time_pass(conn: Connection, seconds: float, *, reporting: str = "") -> None:
    """Backdate all runners and running jobs. The runners whose IDs are LIKE `reporting` have kept reporting."""
    given = {"by": timedelta(seconds=seconds), "reporting": reporting}
    conn.execute(
        "update mdm.aa_job_known_runner set connected_since = connected_since - %(by)s,"
        " reconnected_at = reconnected_at - %(by)s, grace_ends_at = grace_ends_at - %(by)s",
        given,
    )
    conn.execute(
        "update mdm.aa_job_runner"
        " set seen_at = case when runner_id like %(reporting)s then clock_timestamp() else seen_at - %(by)s end",
        given,
    )
    conn.execute(
        "update mdm.aa_job set claimed_at = claimed_at - %(by)s, heartbeat_at = heartbeat_at - %(by)s"
        " where status = 'running'",
        given,
    )
    conn.execute("update mdm.aa_job_pending_result set heartbeat_at = heartbeat_at - %(by)s", given)
