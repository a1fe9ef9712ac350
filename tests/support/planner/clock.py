"""The row versions that a busy queue leaves in each table as time passes, written without waiting for it.

The queue has three runners and 30 jobs a second. A tenth of the jobs are workflows, and a tenth have their own expiry.
"""

from datetime import datetime, timedelta

from devkit.aging import TRAFFIC
from planner.plans import Connection

JOBS_PER_SECOND = 30
STEP_MINUTES = 3
KINDS = list(TRAFFIC)


def ticks(per_second: float) -> str:
    """Return SQL for moments `at` of the period, each with a negative number `n` that no other period has."""
    return f"""(
        select n::bigint, timestamptz '{{now}}' + make_interval(secs => n::float8 / {per_second}) as at
        from generate_series(-({{since}} * {per_second})::int, -({{until}} * {per_second})::int - 1) n) t"""


def deleted(table: str, columns: str, rows: str, which: str) -> str:
    return f"""
        insert into mdm.{table} ({columns}) overriding system value select {rows};
        delete from mdm.{table} where {which}"""


def replaced(table: str, column: str, per_second: float, which: str = "true") -> str:
    """Return SQL that leaves earlier copies of a table's rows, which differ in a column of time."""
    return f"""
        create temp table copies as
        select c.*
        from mdm.{table} r, {ticks(per_second)}, jsonb_populate_record(r, jsonb_build_object('{column}', t.at)) c
        where {which}
        order by t.n;
        insert into mdm.{table} select * from copies;
        delete from mdm.{table} where {column} in (select {column} from copies);
        drop table copies"""


def repeated(statement: str, per_second: float) -> str:
    return (
        f"do $$ declare t record; begin for t in select * from {ticks(per_second)} loop {statement}; end loop; end $$"
    )


REPORT = "update mdm.aa_job_runner set seen_at = {0}, expires_at = mdm._next_expires_at(expires_at, {0})"
HISTORY = {
    "aa_job": repeated("update mdm.aa_job set heartbeat_at = now() where id = {long_job}", 1 / 30)
    + ";"
    + deleted(  # by retention
        "aa_job",
        "id, job_kind, priority, max_attempts, status, completed_at",
        f"n, 'plain', 100, 1, 'done', at - interval '1 year' from {ticks(JOBS_PER_SECOND)}",
        "id < 0",
    ),
    "aa_job_runner": repeated(REPORT.format("t.at"), 0.2) + ";" + REPORT.format("now()"),
    "aa_job_schedule": "update mdm.aa_job_schedule set due_at = '-infinity';"
    + repeated("update mdm.aa_job_schedule set last_at = t.at, due_at = mdm._next_due_at(due_at, t.at)", 0.2)
    + "; update mdm.aa_job_schedule set due_at = next_at, last_job_id = {long_job}",
    "aa_job_upkeep": repeated("perform mdm.note_upkeep('recover', 0)", 0.2),
    "aa_job_survey": replaced("aa_job_survey", "mark", 5),
    "aa_job_floor": replaced("aa_job_floor", "horizon", 5, "r.line like 'kind %' or t.n % 100 = 0"),
    "aa_job_floor_note": deleted(
        "aa_job_floor_note",
        "line, mark, job_kind, priority, times, job_id",
        f"mdm._kind_limit('plain'), at, 'plain', 100, tstzrange(at, at, '[]'), n from {ticks(5)}",
        "job_id < 0",
    ),
    "aa_job_bucket": deleted(
        "aa_job_bucket",
        "name, id, job_kind, spare, tokens, tokens_at, wake_at",
        f"mdm._kind_limit('rates'), n, 'rates', 0, 0, at, at from {ticks(5)}",
        "id < 0",
    ),
    "aa_job_member_turn": deleted(
        "aa_job_member_turn",
        "job_kind, id, priority, waits_since, asked_at, expires_at",
        f"'shared', n, 100, at, at, at from {ticks(5)}",
        "id < (select max(id) from mdm.aa_job_member_turn)",
    ),
    "aa_job_cool_down": deleted(  # of the whole limit and of four tenants; each leaves its latest row
        "aa_job_cool_down",
        "id, limit_name, per_tenant, tenant_id, started_at, ends_at, reason, job_kind, job_id",
        "n, 'shared_limit', n % 5 < 0, lpad(to_hex(nullif(-n % 5, 0)), 32, '0')::uuid, at - interval '1 s', at, '',"
        f" 'shared', n from {ticks(0.5)}",
        "id not in (select max(id) from mdm.aa_job_cool_down group by tenant_id)",
    ),
    "aa_job_refusal": deleted(
        "aa_job_refusal",
        "job_id, job_kind, per_tenant, refused_at, progress, refusals, strikes, began_cool_down, delayed_until,"
        " stands_aside, cool_down_left",
        f"n, 'shared', false, at - interval '3 s', '', 2, 0, true, at, true, interval '1 s' from {ticks(0.5)}",
        "job_id < 0",
    ),
    "aa_job_sweep": deleted(  # a sweep leaves its latest row
        "aa_job_sweep",
        "paused_until",
        f"at from {ticks(2)}",
        "paused_until < (select max(paused_until) from mdm.aa_job_sweep)",
    ),
    "aa_job_wake_up": deleted(
        "aa_job_wake_up", "name", f"'key  lock_keys ' || -n % 32 from {ticks(JOBS_PER_SECOND)}", "true"
    ),
    "aa_job_wake_up_scan": f"""
        insert into mdm.aa_job_wake_up_scan select 0, at, '1', array[]::xid8[] from {ticks(1)}""",
    "aa_job_hold": deleted(
        "aa_job_hold",
        "lease_no, job_id, job_kind, lock_key, runner_id",
        f"n, n, 'lock_keys', 'lock_keys ' || -n % 32, 'first' from {ticks(1 / 60)}",
        "true",
    ),
    "aa_job_step": deleted(
        "aa_job_step", "job_id, name, value, saved_at", f"n, 'attempt 1', '1', at from {ticks(3)}", "job_id < 0"
    ),
    "aa_job_expiry": deleted("aa_job_expiry", "job_id, check_at", f"n, at from {ticks(3)}", "job_id < 0"),
    "aa_job_wait": deleted(
        "aa_job_wait", "job_id, wait_no, name, state, size", f"n, 1, 'w', 'open', 1 from {ticks(3)}", "job_id < 0"
    ),
    "aa_job_wait_item": deleted(
        "aa_job_wait_item", "job_id, wait_no, place, child_id", f"n, 1, 1, n from {ticks(3)}", "job_id < 0"
    ),
    "aa_job_wait_event": deleted("aa_job_wait_event", "due_at, waiter_id", f"at, n from {ticks(9)}", "waiter_id < 0"),
    "aa_job_wait_pass": repeated(
        "insert into mdm.aa_job_wait_pass (login) values ('test_mdm_worker'); delete from mdm.aa_job_wait_pass", 1 / 60
    ),
    "aa_job_continuation": deleted("aa_job_continuation", "job_id, first_id", f"n, n from {ticks(1)}", "job_id < 0"),
    "aa_job_pending_result": deleted("aa_job_pending_result", "job_id", f"n from {ticks(3)}", "job_id < 0"),
    "aa_job_handover": deleted("aa_job_handover", "job_id, target_id", f"n, n from {ticks(1)}", "job_id < 0"),
    "aa_job_schedule_run": deleted(
        "aa_job_schedule_run",
        "lock_key, tenant, first_id",
        f"mdm._schedule_lock_key(s.name), mdm._tenant_or_nil(s.tenant_id), n from mdm.aa_job_schedule s, {ticks(0.2)}",
        "first_id < 0",
    ),
    "aa_job_signal": deleted("aa_job_signal", "id, key, value, expires_at", f"n, n, '1', at from {ticks(3)}", "id < 0"),
    "aa_job_value": deleted("aa_job_value", "name, expires_at", f"n, at from {ticks(3)}", "true"),
    "aa_job_minute": deleted(
        "aa_job_minute",
        "minute, job_kind, done, dead",
        f"at - interval '7 days', k, 1, 0 from {ticks(1 / 60)}, unnest(array{KINDS}) k",
        "minute < now() - interval '7 days'",
    ),
    "aa_job_quarter_hour": deleted(
        "aa_job_quarter_hour",
        "minute, job_kind, done, dead, errors, timed, wait_seconds, run_seconds",
        f"at - interval '7 days', k, 1, 0, 0, 0, 0, 0 from {ticks(1 / 900)}, unnest(array{KINDS}) k",
        "minute < now() - interval '7 days'",
    ),
}
# The other tables that the engine updates or deletes from, and what makes it do so.
NOT_BY_THE_CLOCK = {
    "a deployment or an operator": {
        "aa_job_declaration",
        "aa_job_kind",
        "aa_job_retention",
        "aa_job_shared_limit",
        "aa_tenant",
    },
    "a runner that starts, reconnects or ends": {"aa_job_known_runner"},
    "a restore or an upgrade of the server": {"aa_job_served_name"},
    "a fault": {"aa_job_housekeeping_error", "aa_job_refused_reaction", "aa_job_violation"},
    "a retention that is off by default": {"aa_audit_log"},
    "more due schedules than one call can fire": {"aa_job_schedule_backlog"},
    "a minute with over 10,000 jobs": {"aa_job_minute_part"},
    "a value, through whose key alone it is read": {"aa_job_value_part"},
}


def pass_minutes(conn: Connection, now: datetime, since: int, until: int, long_job: int) -> None:
    """Leave what the time from `since` to `until` minutes before `now` would have, and vacuum as far as possible."""
    conn.execute("set enable_seqscan = off; set jit = off")
    for minute in range(since, until, -STEP_MINUTES):
        for traffic in TRAFFIC.values():
            traffic.age(conn, STEP_MINUTES * 60 * JOBS_PER_SECOND // len(TRAFFIC), timedelta(minutes=minute))
    conn.execute("reset enable_seqscan; reset jit")
    for traffic in TRAFFIC.values():  # a survey measures only the lines that are busy now
        traffic.age(conn, 1_000)
    for script in HISTORY.values():
        conn.execute(script.format(now=now, since=60 * since, until=60 * until, long_job=long_job).encode())
    conn.execute(f"vacuum analyze {', '.join(f'mdm.{table}' for table in HISTORY)}".encode())
