"""job_backlog: the size of each backlog and the time to drain it."""

from collections.abc import Callable
from typing import Any

import pytest

from factories.jobs import Connection, call

INSERT = """
    insert into mdm.aa_job (job_kind, priority, max_attempts, available_at)
    select %s, 100, 1, now() + %s::interval from generate_series(1, %s)"""


def backlog(conn: Connection, kind: str = "reindex") -> dict[str, Any]:
    return next(row for row in call(conn, "job_backlog") if row["job_kind"] == kind)


def test_job_backlog_divides_due_jobs_by_recent_throughput(conn: Connection) -> None:
    conn.execute(INSERT, ("reindex", "-1 hour", 1290))
    found = backlog(conn)
    assert (found["due"], found["estimated"], found["drain_seconds"]) == (1290, [], None)
    conn.execute(
        "update mdm.aa_job set status = 'done', completed_at = now() where id in (select id from mdm.aa_job limit 90)"
    )
    assert backlog(conn)["drain_seconds"] == pytest.approx(1200 / (90 / 900), rel=0.05)
    call(conn, "pause_kind", job_kind="reindex")
    assert backlog(conn)["drain_seconds"] is None


@pytest.mark.slow
def test_job_backlog_estimates_only_large_counts(fresh_dsn: str, connect: Callable[..., Connection]) -> None:
    conn = connect(dsn=fresh_dsn)
    conn.execute(INSERT, ("reindex", "-1 hour", 150_000))
    conn.execute(INSERT, ("reindex", "1 hour", 1234))
    found = backlog(conn)
    assert (found["due"], found["later"], found["estimated"]) == (pytest.approx(150_000, rel=0.1), 1234, ["due"])
