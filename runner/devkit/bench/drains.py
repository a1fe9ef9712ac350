"""The scenario drain: no-op jobs from the first handler's start until nothing is left; what it costs."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from statistics import median
from time import monotonic, sleep, time
from typing import Final

import psycopg
from chart import draw
from figures import number, ratio_spread, spread
from kit import SLOW_RUNS, Bench
from machine import CORES, busy_seconds, family_mb, wal_bytes
from queues import OURS, REFERENCE, Queue, beside, database, label, load, peers, unfinished, worker
from tables import Connection, fill, number_of, settle, together, wait_until
from work import Work

BATCH: Final = 500
CLIENTS: Final = 2
LONGEST_SECONDS: Final = 60.0
PEER_SECONDS: Final = 6.0
LOOK_SECONDS: Final = 0.2
# claim and finish of a batch, with the audit rows, as bare statements
BARE: Final = f"""
    with claimed as (
      update mdm.aa_job
      set status = 'running', claimed_by = 'bare', claimed_at = clock_timestamp(), lease_no = 1, attempts = attempts + 1
      where id = any (array(
        select id
        from mdm.aa_job
        where status = 'pending' and job_kind = 'noop' and priority = 100 and available_at <= now()
        order by available_at, id
        limit {BATCH}
        for update skip locked))
      returning id)
    select quote_literal(coalesce(array_agg(id), '{{}}')) as ids from claimed \\gset
    with done as (
      update mdm.aa_job
      set status = 'done', completed_at = clock_timestamp()
      where id = any (:ids::bigint[])
      returning id)
    insert into mdm.aa_audit_log (action, object_type, object_id, payload)
    select 'job_done', 'job', id::text, '{{"job_kind": "noop"}}' from done;
"""


@dataclass(frozen=True, slots=True)
class Drained:
    """The result of a drain. CPU is that of the whole machine, memory that of the largest worker with its children."""

    rate: float
    cpu_microseconds: float
    wal_bytes: float
    resident_mb: float


def drain(bench: Bench) -> None:
    """Drain no-op jobs with each system in turn, and with bare statements as the upper bound."""
    work = Work(jobs=5_000 if bench.quick else 50_000)
    theirs = {peer.name: replace(peer, work=work) for peer in peers(bench, on_redis=True)}
    ours = {
        "audit full": replace(OURS, work=work),
        "audit exceptions": replace(OURS, work=replace(work, audit_level="exceptions")),
        "--processes 2": replace(OURS, work=work, processes=2),
    }
    queues = ours | theirs
    runs = dict(zip(queues, measure_in_turn(bench, [*queues.values()]).values(), strict=True))
    bare = [_bare(bench, work.jobs) for _ in range(min(bench.options.runs, SLOW_RUNS))]
    rates = {name: [run.rate for run in drains] for name, drains in runs.items()}
    for name, queue in queues.items():
        what = f"{min(work.jobs, queue.max_jobs):,} no-op jobs, {name}"
        bench.report("drain", what, rates[name], "jobs/s", bare, f"bare statements by pgbench, {CLIENTS} clients")
        bench.report("drain", f"{what}: CPU of the machine", [run.cpu_microseconds for run in runs[name]], "µs/job")
        bench.report("drain", f"{what}: memory of the process", [run.resident_mb for run in runs[name]], "MB")
        if not queue.on_redis:
            bench.report("drain", f"{what}: WAL", [run.wal_bytes for run in runs[name]], "bytes/job")
    medians = {name: median(rate) for name, rate in rates.items()}
    for name in ours:
        beside(bench, "drain", f"{name}, drain", medians[name], "jobs/s", medians, most=True)
    labels = {name: f"mdm jobs, {name}" for name in ours} | {name: label(bench, theirs[name]) for name in theirs}
    bench.table(
        ["System", "Jobs per second", f"Against {REFERENCE}", "CPU per job, µs", "WAL per job, bytes", "Memory, MB"],
        [
            [
                labels[name],
                spread(rates[name]),
                ratio_spread(rates[name], rates.get(REFERENCE)),
                _whole(run.cpu_microseconds for run in runs[name]),
                "" if queues[name].on_redis else _whole(run.wal_bytes for run in runs[name]),
                _whole(run.resident_mb for run in runs[name]),
            ]
            for name in sorted(queues, key=lambda name: -medians[name])
        ],
    )
    if bench.options.chart:
        bars = {labels[name]: rates[name] for name in queues}
        title = f"No-op jobs per second: median and range, on {CORES} cores"
        bench.options.chart.write_text(draw(title, bars, highlight="mdm jobs"), encoding="utf-8")


def _whole(values: Iterable[float]) -> str:
    return number(round(median(values)))


def measure_in_turn(bench: Bench, queues: Sequence[Queue]) -> dict[Queue, list[Drained]]:
    """Drain each queue's workload once per round."""
    systems = {queue: partial(measure, bench, queue) for queue in queues}
    return bench.alternate(systems, slow=[queue for queue in queues if queue.slow])


def measure(bench: Bench, queue: Queue) -> Drained:
    """Drain the queue's workload in a fresh database. The jobs are enqueued once, and each round gets a copy."""
    jobs = min(queue.work.jobs, queue.max_jobs)
    if queue.on_redis or bench.options.runs == 1:
        with database(bench, queue) as dsn:
            return load_and_drain(bench, queue, dsn, jobs)
    key = queue.name, queue.work
    if key not in bench.templates:
        with database(bench, queue) as dsn:
            load(queue, dsn, jobs)
            with psycopg.connect(dsn, autocommit=True) as conn:
                settle(conn)
            bench.keep_template(key, dsn)
    with bench.empty_database(bench.templates[key]) as dsn, psycopg.connect(dsn, autocommit=True) as conn:
        conn.execute("checkpoint")
        return drain_loaded(bench, queue, dsn, conn, jobs)


def load_and_drain(bench: Bench, queue: Queue, dsn: str, jobs: int) -> Drained:
    """Enqueue so many jobs, let the server come to rest, and drain them."""
    load(queue, dsn, jobs)
    with psycopg.connect(bench.server.dsn("postgres") if queue.on_redis else dsn, autocommit=True) as conn:
        settle(conn)
        return drain_loaded(bench, queue, dsn, conn, jobs)


def drain_loaded(bench: Bench, queue: Queue, dsn: str, conn: Connection, jobs: int, commands: int = 1) -> Drained:
    """Drain so many due jobs, from the first start to the last stored completion. All processes begin together.

    A peer that needs more than PEER_SECONDS is measured by what it has completed until then, unless its jobs write.
    """
    bench.forget()
    wal = wal_bytes(conn)
    may_stop_early = bool(queue.driver) and not queue.work.writes
    processes = commands * queue.processes
    with unfinished(queue, dsn) as left, ExitStack() as stack:
        rest = 0 if queue.driver else left()
        with together(dsn, processes) if processes > 1 else nullcontext():
            route = dsn.replace(f"port={bench.server.port}", f"port={queue.worker_port or bench.server.port}")
            pids = [stack.enter_context(worker(bench, queue, route)).pid for _ in range(commands)]
        wait_until(lambda: bench.started() > 0, 60, f"the start of the first job of {queue.name}")
        cpu = busy_seconds()
        longest = PEER_SECONDS if may_stop_early else LONGEST_SECONDS
        resident = _watch(lambda: bench.started() >= jobs and left() <= rest, pids, longest)
        ended = time()
        cpu = busy_seconds() - cpu
        done = (jobs if queue.driver else bench.started()) - (left() - rest)
        wal = wal_bytes(conn) - wal
    if not done or (done != jobs and not may_stop_early):
        raise SystemExit(f"bench: {queue.name} completed {done} of {jobs} jobs ({queue.work.name})")
    if queue.work.writes:
        _check_rows(conn, queue, jobs)
    seconds = ended - min(at for _, at in bench.starts())
    return Drained(done / seconds, cpu / done * 1e6, wal / done, resident)


def _check_rows(conn: Connection, queue: Queue, jobs: int) -> None:
    """End the run unless each job wrote exactly one row."""
    [(rows, writers)] = conn.execute("select count(*), count(distinct job_id) from bench_effect").fetchall()
    if not rows == writers == jobs:
        raise SystemExit(
            f"bench: {queue.name} completed {jobs} jobs, but wrote {rows} rows for {writers} jobs ({queue.work.name})"
        )


def _watch(over: Callable[[], bool], pids: list[int], seconds: float) -> float:
    """Wait until all is over, or for the longest time; return the memory of the largest process meanwhile."""
    resident, look_at, limit = 0.0, 0.0, monotonic() + seconds
    while not over() and monotonic() < limit:
        if monotonic() > look_at:
            resident = max(resident, *map(family_mb, pids))
            look_at = monotonic() + LOOK_SECONDS
        sleep(0.005)
    return max(resident, *map(family_mb, pids))


def _bare(bench: Bench, jobs: int) -> float:
    """Jobs a second of the bare statements."""
    with bench.database() as dsn:
        fill(dsn, "noop", jobs)
        turns = bench.pgbench(dsn, BARE, clients=CLIENTS, transactions=jobs // BATCH // CLIENTS)
        with psycopg.connect(dsn) as conn:
            done = number_of(conn, "select count(*) from mdm.aa_job where status = 'done'")
    if done != jobs:
        raise SystemExit(f"bench: the bare statements finished {done} of {jobs} jobs")
    return turns.rate * BATCH
