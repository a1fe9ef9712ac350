"""job_stats: throughput, failures, waiting time and run time, before and after maintenance records them."""

from collections.abc import Callable
from typing import Any

import pytest

from factories.dashboard import bind
from factories.jobs import Connection, call, claim_one, enqueue, fail, make_job, make_kind, make_tenant, refused, value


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
    for recorded in (None, 20_002):
        conn.execute("select mdm._record_statistics()")
        assert value(conn, "select sum(done) from mdm.aa_job_minute") == recorded
    assert totals(conn, "day")[0] == 20_002


# A timeout that is set inside a statement starts no timer. A round fits 100 jobs into this one.
HURRIED_ROUND = "select mdm.cleanup_step(length(t) * 100) from set_config('statement_timeout', '10ms', true) t"
RECORDED = """
    select coalesce((select sum(done + dead + errors) from mdm.aa_job_minute), 0)
      + coalesce(sum(done + dead + errors), 0)
    from mdm.aa_job_minute_part, jsonb_populate_recordset(null::mdm.aa_job_minute, totals)
"""


@pytest.mark.parametrize("seconds", [20, 300], ids=["one minute", "five minutes"])
def test_round_records_a_bounded_number_of_jobs_of_all_kinds_and_purges_those(conn: Connection, seconds: int) -> None:
    for kind in ("reindex", *(f"kind_{number}" for number in range(20))):
        make_kind(conn, kind, retention_done="1 minute")
    conn.execute(
        """insert into mdm.aa_job (job_kind, priority, max_attempts, status, claimed_at, completed_at)
           select 'kind_' || n %% 20, 1, 1, case when n %% 7 = 0 then 'dlq' else 'done' end::mdm.job_status,
             t - n * interval '1 ms', t
           from generate_series(1, 700) n,
             date_trunc('minute', now() - interval '1 hour') m,
             lateral (select m + n * %s / 700.0 * interval '1 s') c (t)""",
        (seconds,),
    )
    rounded = """select minute, job_kind, done, dead, timed, round(run_seconds::numeric, 3), max_run_seconds
        from {} order by 1, 2"""
    expected = conn.execute(rounded.format("mdm._measure_minutes('-infinity', 'infinity')")).fetchall()
    done(conn, "30 days")
    recorded = [0]
    while recorded[-1] < 700:
        conn.execute(HURRIED_ROUND)
        recorded.append(value(conn, RECORDED))
        assert 0 < recorded[-1] - recorded[-2] <= 100
        assert value(conn, "select count(*) from mdm.aa_job where job_kind = 'reindex'") == 0
    while value(conn, HURRIED_ROUND):
        pass
    assert conn.execute(rounded.format("mdm.aa_job_minute")).fetchall() == expected
    assert value(conn, "select count(*) from mdm.aa_job where status = 'done'") == 0
    assert value(conn, "select count(*) from mdm.aa_job_minute_part") == 0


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
