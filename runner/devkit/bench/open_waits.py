"""The parts of the scenario workflows that measure what waits cost idle runners and plain jobs."""

import re
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from time import monotonic, sleep
from typing import Final

import psycopg
from drains import load_and_drain
from kit import Bench
from machine import process_seconds
from pickups import SESSIONS, SETTLE_SECONDS, STATEMENT, pickup_seconds
from psycopg.conninfo import conninfo_to_dict
from queues import OURS, trust_seconds, worker
from tables import Connection, number_of, settle

# What wait_for_jobs leaves, without the minutes that it would take. Half wait for a signal with a timeout,
# and half for a delayed child. All are of the runner's own kind, so its claims have to pass them.
FILL: Final = """
    insert into mdm.aa_job (job_kind, priority, max_attempts, available_at)
    select 'noop', 100, 5, case when n <= {waits} then mdm._waiting_time() else now() + interval '1 day' end
    from generate_series(1, {waits} * 3 / 2) n;

    insert into mdm.aa_job_wait (job_id, wait_no, name, state, size, deadline)
    select n, 1, 'open', 'open', 1, case when n > {waits} / 2 then clock_timestamp() + interval '3 days' end
    from generate_series(1, {waits}) n;

    insert into mdm.aa_job_wait_item (job_id, wait_no, place, child_id, signal)
    select job_id, 1, 1, case when deadline is null then job_id + {waits} end,
      case when deadline is not null then 'review-' || job_id end
    from mdm.aa_job_wait;

    insert into mdm.aa_job_wait_event (due_at, waiter_id)
    select deadline, job_id from mdm.aa_job_wait where deadline is not null;
"""
OPEN: Final = """
    select count(*)
    from mdm.aa_job_wait w
    join mdm.aa_job j on j.id = w.job_id
    where w.state = 'open' and j.available_at = mdm._waiting_time()
"""
WAIT_ROWS: Final = """
    select (select count(*) from mdm.aa_job_wait) + (select count(*) from mdm.aa_job_wait_item)
      + (select count(*) from mdm.aa_job_wait_event)
"""
WAIT_CALL: Final = re.compile(
    r"LOG:  duration: [\d.]+ ms  (?:statement|execute ).*mdm\.(?:get_history(?!\(j)|open_waits)\("
)
NONE: Final = "no open waits"


def open_waits(bench: Bench) -> None:
    """Two runners side by side, of which one has the open waits in its database."""
    waits, pickups, idle_seconds = (1_000, 5, 0.5) if bench.quick else (100_000, 100, 10.0)
    with ExitStack() as stack:
        # The titles only tell the two apart.
        dsns = {replace(OURS, title=title): stack.enter_context(bench.database()) for title in ("open", "none")}
        filler = stack.enter_context(psycopg.connect(next(iter(dsns.values())), autocommit=True))
        filler.execute(FILL.format(waits=waits).encode())
        settle(filler)
        for dsn in dsns.values():
            stack.enter_context(worker(bench, OURS, dsn))
        conns = {queue: stack.enter_context(psycopg.connect(dsn)) for queue, dsn in dsns.items()}
        pickup_seconds(bench, conns, 1)  # both runners have started
        sleep(0 if bench.quick else SETTLE_SECONDS + trust_seconds(bench, OURS))
        idle = _idle_percent([*conns.values()], idle_seconds)
        pickup, baseline = pickup_seconds(bench, conns, pickups).values()
        with_waits, without = bench.alternate({dsn: partial(_maintenance_ms, dsn) for dsn in dsns.values()}).values()
        if (found := number_of(filler, OPEN)) != waits:
            raise SystemExit(f"bench: {found} of {waits} waits stayed open")
    what = f"{waits:,} open waits"
    bench.report("workflows", f"{what}: an idle runner's sessions, of one core", idle[0], "%", idle[1], NONE)
    bench.times("workflows", f"{what}: commit to start of other jobs", pickup, 50, 99, of=baseline, limit=NONE)
    for index, which in enumerate(("first", "next")):
        times, baseline = ([pair[index] for pair in pairs] for pairs in (with_waits, without))
        bench.report("workflows", f"{what}: {which} round of maintenance", times, "ms", baseline, NONE)


def _idle_percent(conns: list[Connection], seconds: float) -> list[float]:
    """Return the CPU that the runner's sessions use in each database."""
    sessions = []
    for conn in conns:
        sessions.append([pid for (pid,) in conn.execute(SESSIONS)])
        conn.commit()
    before = [sum(map(process_seconds, pids)) for pids in sessions]
    sleep(seconds)
    return [
        (sum(map(process_seconds, pids)) - used) / seconds * 100 for pids, used in zip(sessions, before, strict=True)
    ]


def _maintenance_ms(dsn: str) -> list[float]:
    """Time two rounds on a new connection. Each rechecks a slice of the open waits."""
    times = []
    with psycopg.connect(dsn, autocommit=True) as conn:
        for _ in range(2):
            began = monotonic()
            conn.execute("select mdm.cleanup_step()")
            times.append((monotonic() - began) * 1000)
    return times


def plain_jobs(bench: Bench) -> None:
    """Drain jobs that wait for nothing, and count what the runner sends and what the tables of waits get."""
    jobs = 1_000 if bench.quick else 10_000
    log = bench.server.base / "log"
    with bench.database() as dsn, psycopg.connect(dsn, autocommit=True) as conn:
        conn.execute(f"alter database {conninfo_to_dict(dsn)['dbname']} set log_min_duration_statement = 0".encode())
        offset = log.stat().st_size
        load_and_drain(bench, OURS, dsn, jobs)
        said = log.read_bytes()[offset:].decode(errors="replace")
        rows = number_of(conn, WAIT_ROWS)
    what = f"{jobs:,} plain jobs"
    bench.report("workflows", f"{what}: the runner's statements", len(STATEMENT.findall(said)) / jobs, "per job")
    bench.report("workflows", f"{what}: calls of get_history and open_waits", len(WAIT_CALL.findall(said)), "calls")
    bench.report("workflows", f"{what}: rows in the tables of waits", rows, "rows")
