"""After an hour under an old snapshot, no call that a runner or monitor repeats costs over three times as much."""

import re
from pathlib import Path

import psycopg
import pytest

from devkit.aging import TENANTS, TRAFFIC
from factories.floors import old_snapshot, report_old_snapshot, survey
from factories.jobs import claim_one, enqueue, value
from jobrunner.admin.queries import dashboard
from jobrunner.db.call import Call, nothing
from jobrunner.db.queries import maintenance, process, producer, worker
from jobrunner.worker.metrics import queries as metrics
from planner.clock import HISTORY, KINDS, NOT_BY_THE_CLOCK, pass_minutes
from planner.plans import NEITHER_SWEEP_NOR_SURVEY, buffers

pytestmark = pytest.mark.release  # test_old_snapshot.py has the same rule for fewer jobs and calls

SQL = Path(__file__).resolve().parents[2] / "sql"

RUNNERS = ["first", "second", "third"]
CLAIM = f"select * from mdm.claim_job('first', array{KINDS}, null, 16, '{{}}')"
LEASES = "select array_agg(id), array_agg(lease_no) from mdm.aa_job where claimed_by = 'first'"
RECORD_MINUTE = """
    insert into mdm.aa_job_minute (minute, job_kind, done, dead)
    values (date_trunc('minute', clock_timestamp()), 'plain', 0, 0)
    on conflict do nothing
"""
WRITTEN_TABLES = r"""
    select distinct c.relname
    from pg_proc p
    cross join regexp_matches(p.prosrc,
      '(?:update|delete from) mdm\.(\w+)|insert into mdm\.(\w+)(?=[^;]*do update)', 'g') m
    join pg_class c on c.relnamespace = p.pronamespace and c.relname = coalesce(m[1], m[2]) and c.relkind = 'r'
    where p.pronamespace = 'mdm'::regnamespace and p.proname = any (%s)
"""
# These lists read their whole table. An hour leaves 16 pages of row versions for a five-second schedule, and up to 30
# for a cool-down every two seconds.
EXTRA_PAGES = {"cool-downs": 30, "dashboard: schedules": 16}
# Whether these calls have work to do would otherwise depend on how long the test takes.
BEFORE = {
    "heartbeat": f"select mdm.announce_runner('second', array{KINDS})",
    "heartbeat's timers": "set local mdm.heartbeat_recover = 0",
    "dashboard: statistics": RECORD_MINUTE,
    "cleanup": RECORD_MINUTE,
    "schedule that fires": "update mdm.aa_job_schedule set cron = '5s', due_at = now(), next_at = now()",
    "schedule that moves its due time": "update mdm.aa_job_schedule set due_at = now(), next_at = now()",
    "announce that moves its expiry": "update mdm.aa_job_runner set expires_at = now() + '1 minute'",
}


def sql(text):
    return Call(text, nothing)


def runner_calls(ids, lease_nos):
    heartbeat = "select mdm.heartbeat_step('{}', 'second', array{}, array{}, array{}, '{{\"notify\": true}}')"
    announcement = {"wants_notify": True, "free": 1, "stuck": 0, "stopped_lease_nos": [], "stuck_job_ids": []}
    return {
        "claim": sql(CLAIM),
        "sweep": sql("select from set_config('mdm.sweep', 'always', true) s, mdm.claim_job(s, '{}')"),
        "finish": worker.finish_jobs(ids[1:], lease_nos[1:]),
        "fail": sql(f"select mdm.fail_job({ids[1]}, {lease_nos[1]}, 'error')"),
        "cool-down": sql(f"select mdm.start_cool_down({ids[1]}, {lease_nos[1]})"),
        "cooling jobs": sql(f"select mdm.find_cooling_jobs(array{ids})"),
        "extend": worker.extend_jobs(ids, lease_nos),
        "schedules and waits": maintenance.run_schedules(),
        "schedule that fires": maintenance.run_schedules(),
        "schedule that moves its due time": maintenance.run_schedules(),
        "announce that moves its expiry": process.announce_runner("first", KINDS, None, **announcement),
        "announce": process.announce_runner("first", KINDS, None, **announcement),
        "sync_holds": sql("select mdm.sync_holds('first', '{}')"),
        "kind settings": process.job_kind_settings(kinds=KINDS),
        "rate limits": process.rate_limits(kinds=KINDS),
        "heartbeat": sql(heartbeat.format("start", KINDS, ids, lease_nos)),
        "heartbeat's timers": sql(heartbeat.format("timers", KINDS, ids, lease_nos)),
        "recovery": maintenance.recover_stale_jobs(),
        "expiry": maintenance.expire_jobs(),
        "cleanup": sql("select mdm.cleanup_step()"),
        "due priorities": worker.get_due_priorities(kinds=KINDS, tenant_ids=None),
        "jobs to yield": worker.find_jobs_to_yield(ids, kinds=KINDS, tenant_ids=None),
        "drain": producer.count_waiting(kinds=KINDS),
    }


MONITOR_CALLS = {
    "health": sql("select * from mdm.v_job_health"),
    "metrics": metrics.job_metrics(),
    "runners": sql("select * from mdm.job_runners()"),
    "running jobs": sql("select * from mdm.v_job_running"),
    "cool-downs": sql("select * from mdm.v_job_cool_down"),
    "stale jobs": sql("select * from mdm.v_job_stale"),
    "open jobs": producer.open_jobs(kinds=KINDS),
    "status": producer.job_counts(limit=100),
    "dashboard: backlog": dashboard.job_backlog(),
    "dashboard: checks": dashboard.job_checks(),
    "dashboard: kinds": dashboard.job_kinds(),
    "dashboard: schedules": dashboard.job_schedules(),
    "dashboard: statistics": dashboard.job_stats("hour"),
    "dashboard: tenants": dashboard.job_tenants(),
    **{
        f"dashboard: {state} jobs": dashboard.search_jobs({"status": state}, limit=50, budget_seconds=10)
        for state in ("pending", "running", "done", "dlq")
    },
}
PRODUCER_CALLS = {
    # No runner serves this kind, so the search for one does not end early.
    "enqueue_job": sql("select mdm.enqueue_job('foreign')"),
    "enqueue_jobs": sql("""select mdm.enqueue_jobs('[{"job_kind": "foreign"}]')"""),
}


def pages(conn, role, name, call):
    """Return the pages that a call touches when it is repeated. What it does is undone."""
    query = psycopg.ClientCursor(conn).mogrify(call.sql, call.params or None).replace("%", "%%")
    for _ in range(2):  # the first loads catalogs
        with conn.transaction(force_rollback=True):
            conn.execute(BEFORE.get(name, "select"))
            conn.execute(NEITHER_SWEEP_NOR_SURVEY)
            conn.execute(f"set local session authorization test_mdm_{role}")
            touched = buffers(conn, query)
    return touched


def clean_up(conn):
    """Repeat the rounds as a runner does. If a busy minute has just ended, its statistics take several."""
    assert any(not value(conn, "select mdm.cleanup_step()") for _ in range(20))


def costs(conn, long_job):
    # Claims would have served the requests for wake-ups meanwhile.
    conn.execute("delete from mdm.aa_job_wake_up")
    conn.execute("select mdm._store_wake_up_scan(0, pg_current_snapshot())")
    clean_up(conn)
    survey(conn)
    # The time has passed without these calls, so they catch up as they would have meanwhile.
    conn.execute("reset mdm.schedule_scan; reset mdm.runner_scan; reset mdm.expiry_scan; reset mdm.retention_scan")
    clean_up(conn)
    conn.execute("select mdm.announce_runner('first', %s)", [KINDS])
    conn.execute(maintenance.run_schedules().sql)
    with conn.transaction(force_rollback=True):
        for traffic in TRAFFIC.values():
            conn.execute(f"select {traffic.enqueue('(n / 4)')} from generate_series(1, 20) n")
        conn.execute(NEITHER_SWEEP_NOR_SURVEY)
        conn.execute(CLAIM)
        ids, lease_nos = conn.execute(LEASES).fetchone()
        calls = {
            "worker": runner_calls([long_job["id"], *ids], [long_job["lease_no"], *lease_nos]),
            "monitor": MONITOR_CALLS,
            "producer": PRODUCER_CALLS,
        }
        found = {name: pages(conn, role, name, call) for role in calls for name, call in calls[role].items()}
        found["a minute's announcements"] = 11 * found["announce"] + found.pop("announce that moves its expiry")
        conn.execute("update mdm.aa_job_survey set recheck_at = 'infinity'")
        found["survey"] = buffers(conn, "select mdm._survey()")
        conn.execute("update mdm.aa_job_upkeep set next_at = null where part = 'invariants'")
        found["invariants"] = buffers(conn, "select mdm.watch_invariants()")
    return found


def test_repeated_calls_cost_at_most_three_times_as_much_after_an_hour(make_database):
    connect = make_database()
    conn = connect()
    for table in HISTORY:
        conn.execute(f"alter table mdm.{table} set (autovacuum_enabled = off)")
    for traffic in TRAFFIC.values():
        traffic.register(conn)
    conn.execute("select mdm.set_schedule('tick', '0 0 1 1 *', 'plain')")
    for runner in RUNNERS:
        conn.execute("select mdm.sync_holds(%s, '{}') from mdm.announce_runner(%s, %s)", (runner, runner, KINDS))
    enqueue(conn, "plain", tenant_id=TENANTS[0], lock_key="long")
    long_job = claim_one(conn, "plain", worker_id="third")
    # The check of invariants is measured apart, because its cost would hide the rest of a cleanup.
    conn.execute("select mdm.watch_invariants()")
    conn.execute("update mdm.aa_job_upkeep set next_at = 'infinity' where part = 'invariants'")
    now = value(conn, "select now()")
    with old_snapshot(connect()):
        for traffic in TRAFFIC.values():
            traffic.age(conn, 1_000)
        survey(conn)
        pass_minutes(conn, now, 3, 0, long_job["id"])
        early = costs(conn, long_job)
        pass_minutes(conn, now, 60, 3, long_job["id"])
        late = costs(conn, long_job)
    print(*(f"{name:34} {early[name]:7} {late[name]:7}" for name in early), sep="\n")  # shown by pytest -s
    limits = {name: 3 * early[name] + EXTRA_PAGES.get(name, 0) for name in early}
    assert {name: (early[name], late[name]) for name in early if late[name] > limits[name]} == {}


def test_announcements_of_a_large_fleet_cost_at_most_three_times_as_much_after_an_hour(make_database):
    connect = make_database()
    conn = connect()
    now = value(conn, "select now()")
    runners = 100
    announce = f"select mdm.announce_runner('host/' || n, array{KINDS}) from generate_series(1, {runners}) n"

    def pages_per_announcement(since, until):
        conn.execute(announce)
        conn.execute(HISTORY["aa_job_runner"].format(now=now, since=60 * since, until=60 * until))
        conn.execute("reset mdm.runner_scan")
        conn.execute(announce)
        return sum(buffers(conn, announce) for _ in range(12)) / 12 / runners

    with old_snapshot(connect()):
        report_old_snapshot(conn)
        early = pages_per_announcement(3, 0)
        late = pages_per_announcement(60, 3)
    assert early <= 2 * runners, "only the search for expired runners reads the rows of others"
    assert late <= 3 * early


def test_every_table_that_changes_is_aged(conn):
    files = [path for path in SQL.glob("*/**/*.sql") if path.relative_to(SQL).parts[0] not in ("kinds", "setup")]
    functions = [name for path in files for name in re.findall(r"(?:function|procedure) mdm\.(\w+)", path.read_text())]
    written = {table for (table,) in conn.execute(WRITTEN_TABLES, [functions])}
    assert written == set(HISTORY).union(*NOT_BY_THE_CLOCK.values())
