"""job_metrics: all gauges from one query."""

from collections.abc import Callable
from typing import Any

import psycopg
import pytest

from factories.jobs import call, enqueue, make_job, make_tenant, value

Connection = psycopg.Connection[Any]


def test_job_metrics_counts_per_tenant_and_kind(conn: Connection) -> None:
    tenant = make_tenant(conn)
    make_job(conn, "dlq", tenant_id=tenant)
    make_job(conn, "failed")
    make_job(conn, "done")
    make_job(conn, "running")
    for _ in range(2):
        enqueue(conn, tenant_id=tenant)
    enqueue(conn, "index_sync", available_at="2100-01-01T00:00:00Z")

    found = {
        (row["metric"], row["tenant_id"], row["job_kind"]): row["value"]
        for row in call(conn, "job_metrics")
        if row["metric"] in ("mdm_jobs_pending", "mdm_jobs_running", "mdm_jobs_dlq")
    }
    assert found == {
        ("mdm_jobs_pending", tenant, "reindex"): 2,
        ("mdm_jobs_pending", None, "index_sync"): 1,
        ("mdm_jobs_running", None, "reindex"): 1,
        ("mdm_jobs_dlq", tenant, "reindex"): 1,
    }


@pytest.mark.parametrize("priority", [-5, 50, 900])
def test_job_metrics_tells_the_age_of_the_oldest_due_job(conn: Connection, priority: int) -> None:
    enqueue(conn, priority=50)
    conn.execute(
        "insert into mdm.aa_job (job_kind, priority, max_attempts, available_at)"
        " values ('reindex', %s, 1, clock_timestamp() - interval '100 s')",
        (priority,),
    )
    enqueue(conn, "index_sync", available_at="2100-01-01T00:00:00Z")
    ages = {
        row["job_kind"]: row["value"]
        for row in call(conn, "job_metrics")
        if row["metric"] == "mdm_jobs_oldest_due_seconds"
    }
    assert 100 <= ages["reindex"] < 160
    assert ages["index_sync"] == 0
    assert set(ages) == {kind for (kind,) in conn.execute("select job_kind from mdm.aa_job_kind")}


def test_job_metrics_has_the_size_of_each_log_without_a_retention_even_if_it_is_locked(
    conn: Connection, connect: Callable[..., Connection]
) -> None:
    monitor = connect(role="mdm_monitor")
    monitor.execute("set statement_timeout = '20s'")

    def sizes() -> dict[str, float]:
        return {row["metric"]: row["value"] for row in call(monitor, "job_metrics") if "untrimmed" in row["metric"]}

    call(conn, "set_retention", table_name="aa_email_log", retention="1 year")
    names = {"mdm_jobs_untrimmed_audit_log_bytes", "mdm_jobs_untrimmed_import_row_bytes"}
    assert set(sizes()) == names
    exact = value(conn, "select pg_total_relation_size('mdm.aa_audit_log')")
    assert sizes()["mdm_jobs_untrimmed_audit_log_bytes"] == exact
    with conn.transaction():
        conn.execute("lock table mdm.aa_audit_log")
        assert set(sizes()) == names


def test_job_metrics_counts_live_runners_by_kind(conn: Connection) -> None:
    call(conn, "announce_runner", runner_id="r1", kinds=["reindex", "index_sync"])
    call(conn, "announce_runner", runner_id="r2", kinds=["reindex"])
    call(conn, "announce_runner", runner_id="r3", kinds=["reindex"])
    conn.execute("update mdm.aa_job_runner set expires_at = clock_timestamp() where runner_id = 'r3'")
    live = {row["job_kind"]: row["value"] for row in call(conn, "job_metrics") if row["metric"].endswith("runners")}
    assert (live["reindex"], live["index_sync"], live["email_send"]) == (2, 1, 0)


def test_job_metrics_reports_the_time_since_maintenance(conn: Connection) -> None:
    assert [row for row in call(conn, "job_metrics") if row["metric"].endswith("age_seconds")] == []
    conn.execute("call mdm.cleanup_jobs()")
    conn.execute("update mdm.aa_job_upkeep set last_at = last_at - interval '1000 s'")
    ages = {row["metric"]: row["value"] for row in call(conn, "job_metrics") if row["metric"].endswith("age_seconds")}
    parts = ("recover", "purge", "compact", "invariants", "waits")
    assert set(ages) == {f"mdm_jobs_{part}_age_seconds" for part in parts}
    assert all(1000 <= seconds < 1060 for seconds in ages.values())


@pytest.mark.slow
def test_job_metrics_does_not_scan_done_jobs(fresh_dsn: str, connect: Callable[..., Connection]) -> None:
    conn = connect(dsn=fresh_dsn)
    conn.execute(
        "insert into mdm.aa_job (job_kind, priority, max_attempts, status, completed_at)"
        " select 'reindex', 1, 1, 'done', clock_timestamp() from generate_series(1, 100000)"
    )
    conn.execute("analyze mdm.aa_job")
    for _ in range(2000):
        conn.execute("insert into mdm.aa_job (job_kind, priority, max_attempts) values ('reindex', 1, 1)")
    pages = "select pg_relation_size('mdm.aa_job') / 8192"
    # Unlike pg_statio_user_tables, this leaves out what autovacuum reads meanwhile.
    fetched = "select pg_stat_get_xact_blocks_fetched('mdm.aa_job'::regclass)"
    with conn.transaction():
        before = value(conn, fetched)
        call(conn, "job_metrics")
        assert 0 < value(conn, fetched) - before < value(conn, pages) / 4
