"""The scenarios write, network and distant: jobs that insert one row, in each way that a queue offers."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from statistics import median
from time import perf_counter
from typing import Final

import psycopg
from drains import measure_in_turn
from figures import number, ratio_spread, spread
from kit import HERE, Bench
from queues import OURS, REFERENCE, Queue, label, peers
from tables import wait_until
from work import PLAIN, WRITES, Work

from devkit.devserver import Server

ROUND_TRIP_SECONDS: Final = 0.001
DISTANT_ROUND_TRIP_SECONDS: Final = 0.04
# The ways that commit the row together with the completion, by queue and workload.
EXACTLY_ONCE: Final = {
    (OURS.name, "write"): "`ctx.write`",
    (OURS.name, "write-bulk"): "bulk handler, one insert per 100 jobs",
    (OURS.name, "write-bulk-1000"): "bulk handler, one insert per 1,000 jobs",
    (OURS.name, "write-connection"): "`ctx.connection()`",
    ("pg-boss", "write"): "`transactional`, one insert per job",
    ("pg-boss", "write-bulk"): "`transactional`, one insert per 100 jobs",
    ("pg-boss", "write-bulk-1000"): "`transactional`, one insert per 1,000 jobs",
}


def write(bench: Bench) -> None:
    """Compare the ways to write a row, next to the server."""
    _compare(bench, "write", _queues(bench, [*WRITES.values()]))


def network(bench: Bench) -> None:
    """Compare the same ways, and no-op jobs, with a network's round trip between each worker and the server."""
    with _delay_proxy(bench, ROUND_TRIP_SECONDS) as proxy:
        added = _round_trip_seconds(proxy) - _round_trip_seconds(bench.server)
        bench.report("network", "time added to each round trip, when idle", added * 1000, "ms")
        queues = _queues(bench, [*WRITES.values(), replace(PLAIN, jobs=50_000)])
        _compare(bench, "network", [replace(queue, worker_port=proxy.port) for queue in queues])


def distant(bench: Bench) -> None:
    """Compare `ctx.write` with `ctx.connection()` when the server is in another region."""
    sizes = {"write": 6_000, "write-connection": 600}
    with _delay_proxy(bench, DISTANT_ROUND_TRIP_SECONDS) as proxy:
        works = [
            replace(WRITES[name], jobs=jobs // 10 if bench.quick else jobs, concurrency=32)
            for name, jobs in sizes.items()
        ]
        runs = measure_in_turn(bench, [replace(OURS, work=work, worker_port=proxy.port) for work in works])
    shared, own = ([run.rate for run in drains] for drains in runs.values())
    bench.report("distant", "`ctx.write` at a round trip of 40 ms", shared, "jobs/s", own, "`ctx.connection()`")


def _queues(bench: Bench, workloads: Sequence[Work]) -> list[Queue]:
    """Pair each requested workload with the queues that have it. The reference always runs the baseline too."""
    asked = [work for work in workloads if work.name in bench.options.workloads or not bench.options.workloads]
    baselines = {work.baseline for work in asked}
    return [
        replace(queue, work=replace(work, jobs=work.jobs // 10) if bench.quick else work)
        for work in workloads
        for queue in (OURS, *peers(bench))
        if (work in asked and (queue is OURS or work.name in queue.workloads))
        or (queue.name == REFERENCE and work.name in baselines)
    ]


def _compare(bench: Bench, scenario: str, queues: Sequence[Queue]) -> None:
    runs = measure_in_turn(bench, queues)
    rates = {(queue.name, queue.work.name): [run.rate for run in runs[queue]] for queue in queues}
    rows = []
    for queue in sorted(queues, key=lambda each: (not each.work.writes, -median(rates[each.name, each.work.name]))):
        key = queue.name, queue.work.name
        baseline = rates.get((REFERENCE, queue.work.baseline))
        cpu = [run.cpu_microseconds for run in runs[queue]]
        what = f"{queue.work.name}, {queue.name}"
        bench.report(scenario, what, rates[key], "jobs/s", baseline, f"{queue.work.baseline}, {REFERENCE}")
        bench.report(scenario, f"{what}: CPU of the machine", cpu, "µs/job")
        method = EXACTLY_ONCE.get(key, "separate commits" if queue.work.writes else "no-op jobs")
        guarantee = "exactly once" if key in EXACTLY_ONCE else "at least once"
        figures = [spread(rates[key]), ratio_spread(rates[key], baseline), number(round(median(cpu)))]
        rows.append([f"{label(bench, queue)}, {method}", guarantee if queue.work.writes else "", *figures])
    bench.table(["System", "Row is written", "Jobs per second", f"Against {REFERENCE}", "CPU per job, µs"], rows)


@contextmanager
def _delay_proxy(bench: Bench, round_trip_seconds: float) -> Iterator[Server]:
    """Start the proxy on a socket beside the server's, and yield the server as it is reached through it."""
    proxy = replace(bench.server, port=bench.server.port + 1)
    path, server_path = (each.socket_dir / f".s.PGSQL.{each.port}" for each in (proxy, bench.server))
    command = [sys.executable, str(HERE / "delay.py"), str(path), str(server_path), str(round_trip_seconds)]
    try:
        with bench.process(command, {}):
            wait_until(partial(_accepts_connections, proxy), 30, "the start of the delay proxy")
            yield proxy
    finally:
        path.unlink(missing_ok=True)


def _accepts_connections(server: Server) -> bool:
    return psycopg.pq.PGconn.ping(server.dsn("postgres").encode()) == psycopg.pq.Ping.OK


def _round_trip_seconds(server: Server) -> float:
    times = []
    with psycopg.connect(server.dsn("postgres"), autocommit=True) as conn:
        for _ in range(200):
            began = perf_counter()
            conn.execute("select 1")
            times.append(perf_counter() - began)
    return median(times)
