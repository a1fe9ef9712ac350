"""The scenario trickle: the load that most users have, which is many kinds and a few jobs a second."""

import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from math import ceil
from time import monotonic, sleep, time
from typing import Final

import psycopg
from figures import percentile
from kit import Bench
from machine import precise_seconds
from queues import OURS, PEERS, REFERENCE, Queue, database, is_usable, trust_seconds, worker
from tables import Connection, settle, wait_until
from work import TRICKLE_KINDS

JOBS_PER_SECOND: Final = 6
JOBS: Final = 500  # in all rounds; with fewer, the p99 is just the slowest job or two
WARM_UP_JOBS: Final = 12  # the driver and PL/pgSQL each settle on their plans after five calls
RETRIES: Final = 20
RETRY_SECONDS: Final = (0.1, 0.5)
ONE_KIND: Final = "one kind"
# name -> how many kinds the runner serves, and whether each has a job that is not due
LOADS: Final = {ONE_KIND: (1, False), "100 kinds": (100, False), "100 kinds with delayed jobs": (100, True)}
LOAD_OF_WORKLOAD: Final = {name.replace(" ", "-"): name for name in LOADS}
REGISTER: Final = "select mdm.set_job_kind(k) from unnest(%s::text[]) k"
DELAY: Final = "select mdm.enqueue_job(k, p_available_at => now() + interval '1 day') from unnest(%s::text[]) k"
PAYLOAD: Final = "jsonb_build_object('t', 0)"
# The other queues idle in their own databases. The server's background processes, such as the WAL writer, have none.
SERVER: Final = "select pid from pg_stat_activity where datname = current_database() or datname is null"


@dataclass(frozen=True, slots=True)
class Served:
    """A database with an idle worker."""

    enqueue: Callable[[], object]
    monitor: Connection
    worker_pid: int


@dataclass(frozen=True, slots=True)
class Round:
    """The time from commit to start of each job, and the CPU per job."""

    pickups: Sequence[float]
    server_seconds: float
    worker_seconds: float


def trickle(bench: Bench) -> None:
    """Lone jobs for one worker after the other, then short retries."""
    all_jobs = 60 * bench.options.minutes * JOBS_PER_SECOND if bench.options.minutes else JOBS
    jobs, warm_up, retries = (4, 1, 2) if bench.quick else (ceil(all_jobs / bench.options.runs), WARM_UP_JOBS, RETRIES)
    asked = [load for name, load in LOAD_OF_WORKLOAD.items() if name in bench.options.workloads] or list(LOADS)
    commits = ("", *bench.options.against)
    with ExitStack() as stack:
        versions = {_name(load, commit): (load, commit) for load in (ONE_KIND, *asked) for commit in commits}
        queues = {name: replace(OURS, commit=commit) for name, (_, commit) in versions.items()}
        queues |= {peer.name: peer for peer in PEERS if peer.name == REFERENCE and is_usable(bench, peer)}
        # All databases come first, because each makes the records begin anew.
        dsns = {name: stack.enter_context(database(bench, queue)) for name, queue in queues.items()}
        served = {
            name: stack.enter_context(
                _ours(bench, dsn, *versions[name]) if name in versions else _peer(bench, queues[name], dsn)
            )
            for name, dsn in dsns.items()
        }
        trusted_at = monotonic() + trust_seconds(bench, OURS)
        for each in served.values():
            _round(bench, each, warm_up)
        sleep(max(0.0, trusted_at - monotonic()))
        rounds = bench.alternate({name: partial(_round, bench, each, jobs) for name, each in served.items()})
    _report(bench, rounds)
    bench.times("trickle", f"{retries} short retries, due to start", _retry_lateness(bench, retries), 50, 99)


def _name(load: str, commit: str) -> str:
    return f"{load} in {commit}" if commit else load


@contextmanager
def _ours(bench: Bench, dsn: str, load: str, commit: str) -> Iterator[Served]:
    kind_count, has_delayed_jobs = LOADS[load]
    kinds = list(TRICKLE_KINDS[:kind_count])
    enqueue = f"select mdm.enqueue_job(%s, {PAYLOAD})"
    with psycopg.connect(dsn, autocommit=True) as producer, psycopg.connect(dsn, autocommit=True) as monitor:
        monitor.execute(REGISTER, [kinds])
        monitor.execute(DELAY, [kinds if has_delayed_jobs else []])
        settle(monitor)
        with bench.runner(dsn, kinds=",".join(kinds), handlers="tricklehandlers", commit=commit) as process:
            yield Served(lambda: producer.execute(enqueue, [random.choice(kinds)]), monitor, process.pid)


@contextmanager
def _peer(bench: Bench, peer: Queue, dsn: str) -> Iterator[Served]:
    with (
        psycopg.connect(dsn, autocommit=True) as producer,
        psycopg.connect(dsn, autocommit=True) as monitor,
        worker(bench, peer, dsn) as process,
    ):
        yield Served(partial(producer.execute, peer.enqueue(PAYLOAD).encode()), monitor, process.pid)


def _round(bench: Bench, served: Served, jobs: int) -> Round:
    before = bench.started()
    server_before, worker_before = _server_seconds(served.monitor), precise_seconds(served.worker_pid)
    committed = []
    for _ in range(jobs):
        served.enqueue()
        committed.append(time())
        sleep(random.uniform(0.5, 1.5) / JOBS_PER_SECOND)
    wait_until(lambda: bench.started() >= before + jobs, 60, "the pickup of the jobs")
    server = sum(seconds - server_before.get(pid, 0.0) for pid, seconds in _server_seconds(served.monitor).items())
    used = precise_seconds(served.worker_pid) - worker_before
    starts = sorted(at for _, at in bench.starts())[before:]
    pickups = [max(0.0, started - at) for at, started in zip(committed, starts, strict=True)]
    return Round(pickups, server / jobs, used / jobs)


def _server_seconds(monitor: Connection) -> dict[int, float]:
    """Return the CPU time of each process that works for this database, except the one that answers."""
    return {pid: precise_seconds(pid) for (pid,) in monitor.execute(SERVER) if pid != monitor.info.backend_pid}


def _report(bench: Bench, rounds: dict[str, list[Round]]) -> None:
    def compare(measure: str, baseline: str, seconds_of: Callable[[list[Round]], list[float]]) -> None:
        values = {name: [seconds * 1000 for seconds in seconds_of(each)] for name, each in rounds.items()}
        earlier = {_name(load, commit): (load, commit) for load in LOADS for commit in bench.options.against}
        for name, value in values.items():
            if name in earlier:
                load, commit = earlier[name]
                bench.report("trickle", f"{load}: {measure}", values[load], "ms", value, commit)
            else:
                of = None if name == baseline else values.get(baseline)
                bench.report("trickle", f"{name}: {measure}", value, "ms", of, baseline)

    compare("commit to start, p50", ONE_KIND, lambda runs: [percentile(run.pickups, 50) for run in runs])
    # One round has too few jobs for this percentile.
    compare("commit to start, p99", ONE_KIND, lambda runs: [percentile([s for r in runs for s in r.pickups], 99)])
    compare("commit to start, maximum", ONE_KIND, lambda runs: [max(s for r in runs for s in r.pickups)])
    baseline = REFERENCE if REFERENCE in rounds else ONE_KIND
    compare("the server's CPU per job", baseline, lambda runs: [run.server_seconds for run in runs])
    compare("the worker's CPU per job", baseline, lambda runs: [run.worker_seconds for run in runs])


def _retry_lateness(bench: Bench, count: int) -> list[float]:
    """Return how long after its due time each retry starts. One runs at a time, so no other job prompts a claim."""
    with bench.database() as dsn, psycopg.connect(dsn, autocommit=True) as conn:
        conn.execute(REGISTER, [["retried"]])
        with bench.runner(dsn, kinds="retried", handlers="tricklehandlers"):
            for started in range(count):
                seconds = random.uniform(*RETRY_SECONDS)
                conn.execute("select mdm.enqueue_job('retried', jsonb_build_object('seconds', %s))", [seconds])
                wait_until(lambda started=started: bench.started() > started, 60, "a retry")  # type: ignore[misc]
        return [started_at - due_at for due_at, started_at in bench.starts()]
