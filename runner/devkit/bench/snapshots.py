"""The scenarios held-snapshot and mixed: streams of jobs with limits, long after a backup has begun."""

from collections.abc import Sequence
from contextlib import ExitStack
from time import monotonic, sleep, time
from typing import Final

import psycopg
from kit import Bench
from machine import CORES, busy_seconds
from queues import NOW
from streams import AFTER_SECONDS, Stream, count_left, hold_snapshot, wait_for_runner
from tables import Connection, number_of

from devkit.aging import TENANTS, TRAFFIC, Traffic

AGE_FACTOR: Final = 30  # the snapshot is older than the stream is long by this: an hour for two minutes
AGING_STEP_JOBS: Final = 20_000
CATCH_UP_SECONDS: Final = 60
CLAIM: Final = "select mdm.claim_job('bench', %s)"
CAUGHT_UP: Final = """
    select count(*) from mdm.aa_job_survey s
    where s.horizon > (select completed_at from mdm.aa_job order by id desc limit 1) and s.next_at < clock_timestamp()
"""
QUIET: Final = Traffic("quiet")
BIND: Final = """
    with principal as (insert into mdm.aa_principal (name, role_name) values ('bound', 'bound') returning id)
    insert into mdm.aa_principal_tenant select id, %s from principal
"""
MONITORING: Final = {"health view": "mdm.v_job_health", "metrics": "mdm.job_metrics()", "status": "mdm.job_backlog()"}


def held_snapshot(bench: Bench) -> None:
    """Each kind of limit by itself. For plain jobs, the earlier ones were of a kind that has gone quiet."""
    for name, traffic in TRAFFIC.items():
        if name in (bench.options.workloads or TRAFFIC):
            aged = [QUIET] if name == "plain" else [traffic]
            _measure(bench, "held-snapshot", name, [traffic], aged, 500 if traffic.lock_keys else 800)


def mixed(bench: Bench) -> None:
    """All kinds of limit in one runner, with a login bound to a tenant."""
    everything = list(TRAFFIC.values())
    _measure(bench, "mixed", "all features", everything, [QUIET, *everything], 500, has_binding=True)


def _measure(
    bench: Bench,
    scenario: str,
    name: str,
    streams: Sequence[Traffic],
    aged: Sequence[Traffic],
    rate: int,
    *,
    has_binding: bool = False,
) -> None:
    rate = 100 if bench.quick else rate
    found = Stream(60 * bench.options.minutes if bench.options.minutes else 12 if bench.quick else 120)
    what = f"{name}, {rate}/s for {found.seconds:.0f} s"
    kinds = {traffic.kind: traffic for traffic in (*streams, *aged)}
    with ExitStack() as stack:
        dsn = stack.enter_context(bench.database())
        conn = stack.enter_context(psycopg.connect(dsn, autocommit=True))
        for traffic in kinds.values():
            traffic.register(conn)
        if has_binding:
            conn.execute(BIND, (TENANTS[0],))
        hold_snapshot(stack.enter_context(psycopg.connect(dsn)))
        _age(conn, aged, int(rate * found.seconds * AGE_FACTOR))

        runner = bench.runner(dsn, "--concurrency", "16", kinds=",".join(kinds), handlers="streamhandlers")
        stack.enter_context(runner)
        wait_for_runner(dsn)
        began, clock, busy = time(), monotonic(), busy_seconds()
        produced = bench.pgbench(dsn, _script(streams), clients=4, seconds=found.seconds, rate=rate)
        found.busy = (busy_seconds() - busy) / (monotonic() - clock) / CORES
        found.left = count_left(bench, produced.done)
        found.waits = [(asked - began, at - asked) for asked, at in bench.starts()]
        for title, source in MONITORING.items():
            clock = monotonic()
            conn.execute(f"select * from {source}".encode())
            bench.report(scenario, f"{what}: {title}", (monotonic() - clock) * 1000, "ms")
    bench.report(scenario, f"{what}: produced", produced.rate, "jobs/s", rate, "the rate asked for")
    bench.report(scenario, f"{what}: of all {CORES} cores", found.busy * 100, "%")
    bench.report(scenario, f"{what}: left {AFTER_SECONDS:.0f} s after the end", found.left, "jobs")
    first, last = found.of(last=0.25), found.of(first=0.75)
    if last:
        bench.times(scenario, f"{what}: last quarter", last, 50, 95, of=first, limit="the first quarter")


def _age(conn: Connection, aged: Sequence[Traffic], jobs: int) -> None:
    """Leave what so many jobs would. The claims find nothing, and raise the floors as a runner's would have."""
    kinds = [traffic.kind for traffic in aged]
    steps = jobs // AGING_STEP_JOBS + 1
    for _ in range(steps):
        for traffic in aged:
            traffic.age(conn, jobs // steps // len(aged))
        conn.execute(CLAIM, (kinds,))
    deadline = monotonic() + CATCH_UP_SECONDS
    while not number_of(conn, CAUGHT_UP) and monotonic() < deadline:
        sleep(0.1)
        conn.execute(CLAIM, (kinds,))
    conn.execute("analyze")
    conn.execute("checkpoint")


def _script(streams: Sequence[Traffic]) -> str:
    """Return a pgbench script that enqueues one job of any of these kinds."""
    branches = [
        f"\\{'elif' if place else 'if'} :kind = {place}\nselect {traffic.enqueue('(:n)::int', NOW)};\n"
        for place, traffic in enumerate(streams)
    ]
    return f"\\set n random(0, 999999)\n\\set kind random(0, {len(streams) - 1})\n{''.join(branches)}\\endif\n"
