"""What operators and exporters read works on a standby too, but for the runners, which it does not know."""

from collections.abc import Iterator

import psycopg
import pytest
from psycopg import sql

from browser import Browser, serving
from devkit import devserver
from devkit.devserver import Server
from factories.jobs import Connection, age, call, claim, enqueue, fail, make_kind, rows
from incli import run
from servers.cluster import OPTIONS

VIEWS = (
    *("v_job_audit", "v_job_counts", "v_job_dlq", "v_job_health", "v_job_history", "v_job_running", "v_job_stale"),
    *("v_job", "v_job_wait", "v_reindex_progress", "v_webhook_dlq"),
)


@pytest.fixture
def standby(migrated_server: Server) -> Iterator[Connection]:
    """A server in recovery, with a due job, a dead one, and one whose worker is silent."""
    with psycopg.connect(migrated_server.dsn(), autocommit=True) as conn:
        conn.execute("create role watcher login password 'secret' in role mdm_monitor")
        make_kind(conn, "mine")
        for _ in range(3):
            enqueue(conn, "mine")
        dead, silent = claim(conn, "mine", limit=2)
        fail(conn, dead, retryable=False)
        age(conn, silent["id"])
        call(conn, "announce_runner", runner_id="r1", kinds=["mine"])
    devserver.stop(migrated_server)
    (migrated_server.data / "standby.signal").touch()
    (migrated_server.data / "pg_hba.conf").write_text("local all postgres trust\nlocal all all scram-sha-256\n")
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


@pytest.mark.slow
def test_commands_and_the_dashboard_say_what_a_standby_cannot_tell(standby, migrated_server):
    dsn = migrated_server.dsn()
    assert rows(standby, "select warning from mdm.v_job_health where item = 'standby'") == [{"warning": None}]
    code, out, _ = run(dsn, "status")
    assert code == 0
    assert "standby: runners and replication are not checked here" in out
    assert "a standby knows only the runners that have jobs" in run(dsn, "top")[2]
    for which in ("--all", "r1"):
        code, _, error = run(dsn, "recover", which, "--yes")
        assert code == 1
        assert "is a standby" in error
    with serving(dsn) as address:
        browser = Browser(address).log_in("watcher", "secret")
        for path in ("/", "/kinds/mine", "/runners"):
            page = browser.text(path)
            assert "This server is a standby" in page
            assert not any(
                claim in page for claim in ("No warnings", "0 runners", "Unresponsive", "No runner is alive")
            )
