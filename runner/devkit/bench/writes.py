"""The scenarios write, computing, network and distant: jobs that insert one row, in each way that a queue offers."""

from collections.abc import Sequence
from dataclasses import replace
from statistics import geometric_mean
from typing import Final

from figures import mean_text, ratio_text
from hosting import delay_proxy, statement_seconds
from kit import Bench
from queues import OURS, REFERENCE, Queue, label, peers
from slices import measure_in_turn
from work import COMPUTING, PLAIN, WRITES, Work

ROUND_TRIP_SECONDS: Final = 0.001
DISTANT_ROUND_TRIP_SECONDS: Final = 0.04
PEER: Final = "pg-boss"  # the only peer that can write exactly once too
# The ways that commit the row together with the completion, by queue and workload.
EXACTLY_ONCE: Final = {
    (OURS.name, "write"): "`ctx.write`",
    (OURS.name, "write-bulk"): "bulk handler, one insert per 100 jobs",
    (OURS.name, "write-bulk-1000"): "bulk handler, one insert per 1,000 jobs",
    (OURS.name, "write-connection"): "`ctx.connection()`",
    ("pg-boss", "write"): "`transactional`, one insert per job",
    ("pg-boss", "write-bulk"): "`transactional`, one insert per 100 jobs",
    ("pg-boss", "write-bulk-1000"): "`transactional`, one insert per 1,000 jobs",
    ("pg-boss", "write-connection"): "`transactional`, one job in a batch",
}
AT_LEAST_ONCE: Final = {(REFERENCE, "write-connection"): "a transaction around the insert"}


def write(bench: Bench) -> None:
    """Compare the ways to write a row, next to the server."""
    _compare(bench, "write", _queues(bench, [*WRITES.values()]))


def computing(bench: Bench) -> None:
    """Measure `ctx.write` and no-op jobs while handlers of the same process compute in Python."""
    asked = [work for work in COMPUTING.values() if work.name in bench.options.workloads or not bench.options.workloads]
    queues = [replace(OURS, work=work) for work in asked]
    results = measure_in_turn(bench, "computing", queues)
    rates = {queue.work.name: results[queue].rates for queue in queues}
    rows = []
    for queue in queues:
        work = queue.work
        baseline = rates.get(work.baseline)
        bench.compare("computing", work.name, rates[work.name], "jobs/s", baseline, work.baseline)
        earlier = [results[replace(queue, commit=commit)].rates for commit in bench.options.against]
        ratios = [ratio_text(rates[work.name], each) for each in (baseline, *earlier)]
        rows.append([work.about, mean_text(rates[work.name]), *ratios])
    against = [f"Against {name}" for name in ("no-op jobs", *bench.options.against)]
    bench.table(["Jobs", "Jobs per second", *against], rows)


def network(bench: Bench) -> None:
    """Compare the same ways, and no-op jobs, with a network's round trip between each worker and the server."""
    with delay_proxy(bench, ROUND_TRIP_SECONDS) as proxy:
        added = statement_seconds(proxy.dsn("postgres")) - statement_seconds(bench.server.dsn("postgres"))
        bench.report("network", "time added to each round trip, when idle", added * 1000, "ms")
        queues = _queues(bench, [*WRITES.values(), PLAIN])
        _compare(bench, "network", [replace(queue, worker_port=proxy.port) for queue in queues])


def distant(bench: Bench) -> None:
    """Compare `ctx.write` with `ctx.connection()` when the server is in another region."""
    sizes = {"write": 3_000, "write-connection": 320}
    with delay_proxy(bench, DISTANT_ROUND_TRIP_SECONDS) as proxy:
        works = [replace(WRITES[name], jobs=jobs, concurrency=32) for name, jobs in sizes.items()]
        queues = [replace(OURS, work=work, worker_port=proxy.port) for work in works]
        results = measure_in_turn(bench, "distant", queues)
    shared, own = (results[queue].rates for queue in queues)
    bench.compare("distant", "`ctx.write` at a round trip of 40 ms", shared, "jobs/s", own, "`ctx.connection()`")


def _queues(bench: Bench, workloads: Sequence[Work]) -> list[Queue]:
    """Pair each requested workload with the queues that have it. The reference always runs the baseline too."""
    asked = [work for work in workloads if work.name in bench.options.workloads or not bench.options.workloads]
    baselines = {work.baseline for work in asked}
    return [
        replace(queue, work=work)
        for work in workloads
        for queue in (OURS, *peers(bench))
        if (work in asked and (queue is OURS or work.name in queue.workloads))
        or (queue.name == REFERENCE and work.name in baselines)
    ]


def _compare(bench: Bench, scenario: str, queues: Sequence[Queue]) -> None:
    results = measure_in_turn(bench, scenario, queues)
    rates = {(queue.name, queue.work.name): results[queue].rates for queue in queues}
    rows = []
    for queue in sorted(queues, key=lambda each: (not each.work.writes, -geometric_mean(results[each].rates))):
        key = queue.name, queue.work.name
        reference = REFERENCE, queue.work.baseline
        baseline = None if key == reference else rates.get(reference)
        peer_rate = None if queue.driver else rates.get((PEER, queue.work.name))
        cpu = results[queue].cpu_microseconds
        what = f"{queue.work.name}, {queue.name}"
        bench.compare(scenario, what, rates[key], "jobs/s", baseline, f"{queue.work.baseline}, {REFERENCE}")
        if peer_rate:
            bench.compare(scenario, what, rates[key], "jobs/s", peer_rate, f"{queue.work.name}, {PEER}")
        same = REFERENCE, queue.work.name
        if not queue.driver and same in rates and same != reference:
            bench.compare(scenario, what, rates[key], "jobs/s", rates[same], f"{queue.work.name}, {REFERENCE}")
        bench.compare(scenario, f"{what}: CPU of the machine", cpu, "µs/job")
        method = (EXACTLY_ONCE | AT_LEAST_ONCE).get(key, "separate commits" if queue.work.writes else "no-op jobs")
        guarantee = "exactly once" if key in EXACTLY_ONCE else "at least once"
        ratios = [ratio_text(rates[key], baseline), ratio_text(rates[key], peer_rate)]
        figures = [mean_text(rates[key]), *ratios, mean_text(cpu)]
        rows.append([f"{label(bench, queue)}, {method}", guarantee if queue.work.writes else "", *figures])
    against = [f"Against {REFERENCE}", f"Against the same in {PEER}"]
    bench.table(["System", "Row is written", "Jobs per second", *against, "CPU per job, µs"], rows)
