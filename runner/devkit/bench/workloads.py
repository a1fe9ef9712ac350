"""The scenarios workloads and waiting: what each feature costs, and the memory of many waiting async jobs."""

from dataclasses import replace

from figures import mean_text, ratio_text
from kit import Bench
from machine import resident_mb
from queues import OURS, database, load, peers, worker
from slices import measure_in_turn
from tables import wait_until
from work import WORKLOADS, Work


def workloads(bench: Bench) -> None:
    """Drain each workload, and compare it with the same jobs without the feature and with the peers that have it."""
    names = set(bench.options.workloads or WORKLOADS) & set(WORKLOADS)
    names |= {WORKLOADS[name].baseline for name in names}
    queues = [
        replace(queue, work=work)
        for name, work in WORKLOADS.items()
        for queue in (OURS, *peers(bench, on_redis=True))
        if name in names and (queue is OURS or name in queue.workloads)
    ]
    results = measure_in_turn(bench, "workloads", queues)
    rates = {(queue.name, queue.work.name): results[queue].rates for queue in queues}
    baselines = {name: rates[OURS.name, WORKLOADS[name].baseline] for name in names if name != WORKLOADS[name].baseline}
    for (system, name), rate in rates.items():
        if system != OURS.name:
            bench.compare("workloads", f"{name}, {system}", rate, "jobs/s", rates[OURS.name, name], OURS.name)
        else:
            bench.compare("workloads", name, rate, "jobs/s", baselines.get(name), WORKLOADS[name].baseline)
    theirs = [peer.name for peer in peers(bench, on_redis=True)]
    rows = [
        [
            f"`{name}`",
            WORKLOADS[name].about,
            mean_text(rate),
            ratio_text(rate, baselines.get(name)),
            *(mean_text(rates[peer, name]) if (peer, name) in rates else "" for peer in theirs),
        ]
        for (system, name), rate in rates.items()
        if system == OURS.name
    ]
    bench.table(["Workload", "Jobs", "Jobs per second", "Ratio", *theirs], rows)


def waiting(bench: Bench) -> None:
    """Measure the memory of one process while all its async jobs wait at once."""
    jobs = 300 if bench.quick else 2_000
    queue = replace(OURS, work=Work(handler="wait_async", jobs=jobs, concurrency=jobs))
    with database(bench, queue) as dsn:
        load(queue, dsn, jobs)
        with worker(bench, queue, dsn) as process:
            wait_until(lambda: bench.started() >= jobs, 60, "the start of all jobs")
            memory = resident_mb(process.pid)
            process.kill()
    bench.report("waiting", f"{jobs:,} waiting async jobs: memory of the process", memory, "MB")
