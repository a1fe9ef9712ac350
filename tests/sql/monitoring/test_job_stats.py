"""job_stats: throughput, failures, waiting time and run time, before and after maintenance records them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from psycopg.types.json import Jsonb

from factories.dashboard import bind
from factories.jobs import Connection, call, claim_one, enqueue, fail, make_job, make_tenant, refused, value


def done(conn: Connection, ago: str, *, waited: int = 0, ran: int = 0, count: int = 1) -> None:
    conn.execute(
        """insert into mdm.aa_job
             (job_kind, priority, max_attempts, status, created_at, available_at, claimed_at, completed_at)
           select 'reindex', 1, 1, 'done', t - interval '9 days', t - make_interval(secs => %s),
             t - make_interval(secs => %s), t
           from generate_series(1, %s), (select now() - %s::interval) c (t)""",
        (waited + ran, ran, count, ago),
    )


def totals(conn: Connection, period: str) -> Any:
    return conn.execute(
        """select sum(done), sum(dead), sum(errors), sum(wait_seconds), max(max_wait_seconds), sum(run_seconds)
           from mdm.job_stats(%s)""",
        (period,),
    ).fetchone()


def test_job_stats_count_each_job_once_and_survive_the_purge(conn: Connection) -> None:
    for ago, waited, ran in (("2 min", 1, 10), ("40 min", 2, 20), ("5 hours", 4, 40), ("3 days", 8, 80)):
        done(conn, ago, waited=waited, ran=ran)
    make_job(conn, "dlq")
    enqueue(conn)
    fail(conn, claim_one(conn))
    expected = {"hour": (2, 1, 2, 3, 2, 30), "day": (3, 1, 2, 7, 4, 70), "week": (4, 1, 2, 15, 8, 150)}
    cleanup = "select mdm.cleanup_step()"
    for statement in ("select", cleanup, "delete from mdm.aa_job where status = 'done'", cleanup):
        conn.execute(statement)
        assert {period: totals(conn, period) for period in expected} == expected, statement
    assert value(conn, "select sum(done) from mdm.aa_job_quarter_hour") >= 3


def test_job_stats_leave_a_flood_to_maintenance_and_say_so(fresh_dsn: str, connect: Callable[..., Connection]) -> None:
    conn = connect(dsn=fresh_dsn)
    done(conn, "5 hours", count=20_001)
    done(conn, "5 min")
    assert [row["job_kind"] for row in call(conn, "job_stats", period="day")] == [None]
    for recorded in (20_001, 20_002):
        conn.execute("select mdm._record_statistics()")
        assert value(conn, "select sum(done) from mdm.aa_job_minute") == recorded
        assert totals(conn, "day")[0] == 20_002


def test_maintenance_records_busy_minutes_one_at_a_time(fresh_dsn: str, connect: Callable[..., Connection]) -> None:
    conn = connect(dsn=fresh_dsn)
    done(conn, "6 min", count=10_001)
    done(conn, "4 min", count=10_001)
    done(conn, "2 min")
    call(conn, "set_job_kind", job_kind="reindex", settings=Jsonb({"retention_done": "1 minute"}))
    for recorded, kept in ((10_001, 20_003), (20_002, 20_003), (20_003, 19_503)):
        assert value(conn, "select mdm.cleanup_step()") is True
        assert value(conn, "select sum(done) from mdm.aa_job_minute") == recorded
        assert value(conn, "select count(*) from mdm.aa_job") == kept


def test_job_stats_hide_other_tenants(conn: Connection, connect: Callable[..., Connection]) -> None:
    ours = make_tenant(conn)
    done(conn, "40 min")
    make_job(conn, "dlq")
    make_job(conn, "done", tenant_id=ours)
    conn.execute("select mdm.cleanup_step()")
    bind(conn, "test_mdm_monitor", ours)
    monitor = connect(role="mdm_monitor")
    assert totals(monitor, "hour")[:3] == (1, 0, 0)
    with refused("MJ007"):
        totals(monitor, "week")


def test_job_stats_reject_an_unknown_period(conn: Connection) -> None:
    with refused("MJ005"):
        call(conn, "job_stats", period="year")
