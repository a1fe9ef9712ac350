"""The scenarios orm, orm-network and orm-backlog: jobs that read and write through Django or SQLAlchemy."""

from dataclasses import replace
from functools import partial
from statistics import geometric_mean
from time import monotonic, sleep
from typing import Final

import psycopg
from figures import mean_text, ratio_text
from hosting import delay_proxy
from kit import Bench
from machine import CORES
from queues import DBOS, NO_QUEUE, NOW, OURS, PEERS, Queue, database, is_usable, label, load, worker
from slices import measure_in_turn
from tables import add_application_tables, number_of, settle, wait_until
from work import ORM_WORKLOADS, Work
from writes import ROUND_TRIP_SECONDS

FINISH: Final = "orm_finish"
# The slower systems get fewer jobs in a slice, which still lasts for a second or more.
FINISH_JOBS: Final = 600
SLOW_PEER_JOBS: Final = {"celery": 600, "procrastinate": 300, "dbos": 300}
BACKLOG_PER_SECOND: Final = 2_000  # more than a runner completes
OTHER_JOB_SECONDS: Final = 0.2
OTHER_JOB: Final = f"select mdm.enqueue_job('noop', {NOW}, p_priority => 1)"
OTHERS_LEFT: Final = "select count(*) from mdm.aa_job where job_kind = 'noop' and status <> 'done'"
OTHERS_RUNNING_SECONDS: Final = """
    select extract(epoch from completed_at - claimed_at)::float8 from mdm.aa_job where job_kind = 'noop'
"""


def orm(bench: Bench) -> None:
    """Compare the systems next to the server."""
    for work in _workloads(bench):
        _compare(bench, "orm", _queues(bench, work))


def orm_network(bench: Bench) -> None:
    """Compare them with a network's round trip between each worker and the server."""
    with delay_proxy(bench, ROUND_TRIP_SECONDS) as proxy:
        for work in _workloads(bench):
            _compare(bench, "orm-network", [replace(queue, worker_port=proxy.port) for queue in _queues(bench, work)])


def orm_backlog(bench: Bench) -> None:
    """Measure how long a no-op job stays `running` beside a backlog of jobs that call `ctx.finish`."""
    work = replace(ORM_WORKLOADS["django"], handler=FINISH)
    with delay_proxy(bench, ROUND_TRIP_SECONDS) as proxy:
        queue = replace(OURS, work=work, worker_port=proxy.port)
        commits = ("", *bench.options.against)
        runs = bench.alternate({each: partial(_beside_backlog, bench, replace(queue, commit=each)) for each in commits})
    for commit, results in runs.items():
        where = f", in {commit}" if commit else ""
        times = [seconds for _, of_run in results for seconds in of_run]
        bench.times("orm-backlog", f"another job, from claim to done{where}", times, 50, 100)
        bench.report("orm-backlog", f"the backlog{where}", [rate for rate, _ in results], "jobs/s")


def _beside_backlog(bench: Bench, queue: Queue) -> tuple[float, list[float]]:
    """Return the rate of the backlog, and the seconds for which each other job was running."""
    seconds = 60 * bench.options.minutes if bench.options.minutes else 1 if bench.quick else 30
    with database(bench, queue) as dsn, psycopg.connect(dsn, autocommit=True) as conn:
        add_application_tables(conn)
        load(queue, dsn, int(BACKLOG_PER_SECOND * seconds))
        settle(conn)
        with worker(bench, replace(queue, application_dsn=dsn), dsn, other_kind="noop"):
            wait_until(lambda: bench.started() > 0, 60, "the start of the runner")
            began = monotonic()
            while monotonic() - began < seconds:
                conn.execute(OTHER_JOB)
                sleep(OTHER_JOB_SECONDS)
            rate = number_of(conn, "select count(*) from bench_effect") / (monotonic() - began)
            wait_until(lambda: not number_of(conn, OTHERS_LEFT), 120, "the end of the other jobs", poll_seconds=0.2)
        return rate, [each for (each,) in conn.execute(OTHERS_RUNNING_SECONDS)]


def _workloads(bench: Bench) -> list[Work]:
    asked = bench.options.workloads
    return [work for work in ORM_WORKLOADS.values() if work.name in asked or not asked]


def _queues(bench: Bench, work: Work) -> list[Queue]:
    """Return the limit, then ours with and without `ctx.finish`, then the peers."""
    finishing = replace(work, name=f"{work.name} with ctx.finish", handler=FINISH, jobs=min(work.jobs, FINISH_JOBS))
    ours = [replace(OURS, work=each) for each in ([finishing] if work.steps else [finishing, work])]
    theirs = [
        _sized(bench, replace(peer, work=each))
        for peer in (*PEERS, DBOS)
        if work.name in peer.workloads and is_usable(bench, peer)
        for each in _settings(peer, work)
    ]
    return [replace(NO_QUEUE, work=work), *ours, *theirs]


def _sized(bench: Bench, peer: Queue) -> Queue:
    if peer.name not in SLOW_PEER_JOBS:
        return peer
    jobs = SLOW_PEER_JOBS[peer.name]
    if peer.name == DBOS.name and peer.work.orm == "sqlalchemy":  # its transactions take three times as long
        jobs //= 3
    return replace(peer, max_jobs=jobs, max_slices=bench.options.slow_peer_slices or bench.options.slices)


def _settings(peer: Queue, work: Work) -> list[Work]:
    """Return the ways to run a peer. Which is best depends on the ORM, and on the distance to the server."""
    if peer.name == "celery":
        return [work, replace(work, name=f"{work.name} with a small pool", concurrency=2 * CORES)]
    if peer.name == "pgqueuer":
        return [work, replace(work, name=f"{work.name} with a bound", bounded=True)]
    return [work]


def _compare(bench: Bench, scenario: str, queues: list[Queue]) -> None:
    results = measure_in_turn(bench, scenario, queues)
    limit = queues[0]
    ours = [queue for queue in reversed(queues) if not queue.driver]
    slowest_first = sorted(queues, key=lambda queue: geometric_mean(results[queue].rates))
    best = {queue.name: queue for queue in slowest_first}
    rows = []
    for queue in queues:
        rates = results[queue].rates
        cpu = results[queue].cpu_microseconds
        baseline = None if queue is limit else results[limit].rates
        of_peer = None if queue is limit or queue in ours else rates
        what = f"{queue.work.name}, {queue.name}"
        bench.compare(scenario, what, rates, "jobs/s", baseline, limit.name)
        bench.compare(scenario, f"{what}: CPU of the machine", cpu, "µs/job")
        if of_peer and queue is not best[queue.name]:
            continue
        for each in ours if of_peer else ():
            bench.compare(scenario, f"{each.work.name}, ours", results[each].rates, "jobs/s", of_peer, queue.name)
        ratios = [ratio_text(rates, baseline), *(ratio_text(results[each].rates, of_peer) for each in ours)]
        rows.append([*_describe(bench, queue), mean_text(rates), *ratios, mean_text(cpu)])
    against = [f"{_method(each)} against it" for each in ours]
    header = [limit.work.about, "Row is written", "Jobs per second", "Of the limit", *against, "CPU per job, µs"]
    bench.table(header, rows)


def _describe(bench: Bench, queue: Queue) -> tuple[str, str]:
    """Return the name of a system, and its guarantee. DBOS can share a transaction only with SQLAlchemy."""
    if queue.name == NO_QUEUE.name:
        return "No queue (the limit)", ""
    if queue.name == "celery":
        return f"{label(bench, queue)}, {queue.work.concurrency} processes", "at least once"
    if queue.name == "pgqueuer":
        return f"{label(bench, queue)}, {'with' if queue.work.bounded else 'without'} a bound", "at least once"
    is_atomic = queue.work.handler == FINISH or (queue.name == DBOS.name and queue.work.orm == "sqlalchemy")
    return label(bench, queue) if queue.driver else _method(queue), "exactly once" if is_atomic else "at least once"


def _method(queue: Queue) -> str:
    return "mdm jobs with `ctx.finish`" if queue.work.handler == FINISH else "mdm jobs"
