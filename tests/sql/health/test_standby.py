"""What operators and exporters read works on a standby too, but for the runners, which it does not know."""

from __future__ import annotations

from collections.abc import Iterator

import psycopg
import pytest
from psycopg import sql

from devkit import devserver
from devkit.devserver import Server
from factories.jobs import Connection, age, call, claim, enqueue, fail, make_kind, rows
from servers.cluster import OPTIONS

VIEWS = (
    *("v_job_audit", "v_job_counts", "v_job_dlq", "v_job_health", "v_job_history", "v_job_running", "v_job_stale"),
    *("v_job", "v_job_wait", "v_reindex_progress", "v_webhook_dlq"),
)


@pytest.fixture
def standby(migrated_server: Server) -> Iterator[Connection]:
    """A server in recovery, with a due job, a dead one, and one whose worker is silent."""
    with psycopg.connect(migrated_server.dsn(), autocommit=True) as conn:
        make_kind(conn, "mine")
        for _ in range(3):
            enqueue(conn, "mine")
        dead, silent = claim(conn, "mine", limit=2)
        fail(conn, dead, retryable=False)
        age(conn, silent["id"])
        call(conn, "announce_runner", runner_id="r1", kinds=["mine"])
    devserver.stop(migrated_server)
    (migrated_server.data / "standby.signal").touch()
    devserver.start(migrated_server.base, options=OPTIONS)
    with psycopg.connect(migrated_server.dsn(), autocommit=True) as conn:
        yield conn


@pytest.mark.slow  # the quick tests may run with SQL coverage, which cannot be read from a standby
def test_what_operators_read_works_on_a_standby(standby: Connection) -> None:
    assert standby.execute("select pg_is_in_recovery()").fetchone() == (True,)
    found = {view: len(rows(standby, sql.SQL("select * from mdm.{}").format(sql.Identifier(view)))) for view in VIEWS}
    assert {"v_job_dlq": 1, "v_job_running": 1, "v_job_stale": 1}.items() <= found.items()
    assert rows(standby, "select * from mdm.v_job_health where subject = '(runners)'") == []
    [due] = rows(standby, "select id from mdm.aa_job where status = 'pending'")
    assert [row["reason"] for row in call(standby, "explain_job", job_id=due["id"])] == ["next in line"]
    assert [row["seen_at"] for row in call(standby, "job_runners")] == [None], "it knows who has jobs"
    metrics = {row["metric"] for row in call(standby, "job_metrics")}
    assert "mdm_jobs_pending" in metrics
    assert "mdm_jobs_live_runners" not in metrics, "none would mean an alert"
    assert call(standby, "list_emails", address="ada@example.org") == []
    assert call(standby, "check_job_invariants") != []
