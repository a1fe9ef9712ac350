"""The queues that are measured in the same way: ours, and with --peers those of others that are installed here."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from functools import cache
from typing import Final

import psycopg
from kit import HERE, Bench
from tables import fill_with, number_of
from work import Work

from jobrunner.db.backoff import TRUSTED_SECONDS

NOW: Final = "jsonb_build_object('t', extract(epoch from clock_timestamp()))"
DRIVERS: Final = HERE / "peers"
BASIC: Final = ("plain", "tenth-fails")
LOCK_KEYS: Final = ("distinct-lock-keys", "wait-32-lock-keys")
NODE_VERSION: Final = """
    const name = process.argv[1];
    require(name);
    const file = require.resolve.paths(name).map((dir) => `${dir}/${name}/package.json`).find(fs.existsSync);
    require(file).version
"""


@dataclass(frozen=True, slots=True)
class Queue:
    """A job queue, set up for one workload. A peer's driver has the commands setup, bulk N and worker."""

    name: str  # for a peer, the name of its package
    left: str  # SQL or Lua that counts unfinished jobs; ours counts running ones, which is all once each has started
    single: str = ""  # SQL that enqueues one job with {payload}, a jsonb expression
    driver: str = ""
    variable: str = ""  # environment variable that names the interpreter
    needs: str = ""  # the modules that a Python driver imports
    workloads: tuple[str, ...] = ()  # those that the driver implements
    max_jobs: int = sys.maxsize  # keeps the drain of a slower peer to a few seconds
    on_redis: bool = False
    work: Work = field(default_factory=Work)
    processes: int = 1

    def enqueue(self, payload: str = NOW) -> str:
        """Return the statement that enqueues one job."""
        text = self.single or _run(self, {}, "single")
        return " ".join(text.replace("{payload}", payload).split())


OURS: Final = Queue(
    "jobrunner",
    left="select count(*) from mdm.aa_job where status = 'running'",
    single="select mdm.enqueue_job('noop', {payload})",
)
# the limit of what any worker can reach on our tables
BARE: Final = Queue("a bare loop", left=OURS.left, single=OURS.single)
PEERS: Final = (
    Queue(
        "pg-boss",
        left="select count(*) from pgboss.job where name = 'noop' and state < 'completed'",
        single="",  # its own statement, which the driver prints
        driver="pgboss.cjs",
        variable="BENCH_NODE22",
        workloads=(*BASIC, "async", "result", "write", "distinct-lock-keys"),
    ),
    Queue(
        "graphile-worker",
        left="select count(*) from graphile_worker._private_jobs where last_error is null",
        single="select graphile_worker.add_job('noop', ({payload})::json)",
        driver="graphile.cjs",
        variable="BENCH_NODE",
        workloads=(*BASIC, *LOCK_KEYS, "async", "write", "wait", "idempotency-keys"),
    ),
    Queue(
        "pgqueuer",
        left="select count(*) from pgqueuer where status in ('queued', 'picked')",
        single="""
            with i as (
              insert into pgqueuer (priority, entrypoint, payload, execute_after, status, headers)
              values (0, 'noop', convert_to(({payload})::text, 'UTF8'), now(), 'queued', '{}')
              returning id, entrypoint, priority)
            insert into pgqueuer_log (job_id, status, entrypoint, priority)
            select id, 'queued', entrypoint, priority from i""",
        driver="peer_pgqueuer.py",
        variable="BENCH_PYTHON",
        needs="pgqueuer, asyncpg, uvloop",
        workloads=(*BASIC, "async", "write", "wait-max-running"),
    ),
    Queue(
        "procrastinate",
        left="select count(*) from procrastinate_jobs where status in ('todo', 'doing')",
        single="""
            select procrastinate_defer_jobs_v1(array[row('default', 'noop', 0, null, null, {payload}, null)]
              ::procrastinate_job_to_defer_v1[])""",
        driver="peer_procrastinate.py",
        variable="BENCH_PYTHON",
        needs="procrastinate, psycopg_pool, uvloop",
        workloads=(*BASIC, *LOCK_KEYS, "async", "write", "wait"),
        max_jobs=3_200,
    ),
    Queue(
        "celery",
        left="return redis.call('llen', 'celery') + redis.call('hlen', 'unacked')",
        driver="peer_celery.py",
        variable="BENCH_PYTHON",
        needs="celery, redis",
        workloads=(*BASIC, "result", "wait"),
        max_jobs=3_200,
        on_redis=True,
    ),
    Queue(
        "dramatiq",
        left="return redis.call('hlen', 'dramatiq:default.msgs')",
        driver="peer_dramatiq.py",
        variable="BENCH_PYTHON",
        needs="dramatiq, redis",
        workloads=(*BASIC, "async", "result", "wait"),
        max_jobs=10_000,
        on_redis=True,
    ),
)


def interpreter(peer: Queue) -> str:
    """Return the program that runs a peer's driver."""
    fallback = sys.executable if peer.variable == "BENCH_PYTHON" else os.environ.get("BENCH_NODE", "node")
    return os.environ.get(peer.variable, fallback)


@cache
def installed(peer: Queue) -> str | None:
    """Return the version of a peer, or None if it cannot run here."""
    if peer.on_redis and not shutil.which("redis-server"):
        return None
    python = ["-c", f"import {peer.needs}, importlib.metadata as m; print(m.version({peer.name!r}))"]
    command = [interpreter(peer), *(python if peer.needs else ["-p", NODE_VERSION, peer.name])]
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout.strip()
    except (OSError, subprocess.SubprocessError):
        return None


def peers(bench: Bench, *, on_redis: bool = False) -> list[Queue]:
    """Return the installed peers, if they were asked for. Those on Redis have no enqueue in SQL, so they only drain."""
    found = []
    for peer in PEERS if bench.options.peers else ():
        version = installed(peer)
        if version and (on_redis or not peer.on_redis):
            bench.version(peer.name, version)
            if not peer.needs:
                bench.version("Node.js", subprocess.check_output([interpreter(peer), "-v"], text=True).strip("v\n"))
            found.append(peer)
    return found


@contextmanager
def unfinished(queue: Queue, dsn: str) -> Iterator[Callable[[], int]]:
    """Yield a function that counts the jobs whose completion the queue has not stored yet."""
    if queue.on_redis:
        yield lambda: int(subprocess.check_output(["redis-cli", "-u", dsn, "eval", queue.left, "0"]))
    else:
        with psycopg.connect(dsn, autocommit=True) as conn:
            yield lambda: number_of(conn, queue.left)


@contextmanager
def database(bench: Bench, queue: Queue) -> Iterator[str]:
    """A fresh database with the queue's schema."""
    if queue.on_redis:
        with bench.redis() as url:
            yield url
        return
    if not queue.driver:
        with bench.database() as dsn:
            yield dsn
        return
    with bench.empty_database() as dsn:
        _run(queue, {"BENCH_DSN": dsn}, "setup")
        with psycopg.connect(dsn) as conn:
            conn.execute("create table bench_effect (job_id bigint)")
        yield dsn


def load(queue: Queue, dsn: str, jobs: int) -> None:
    """Enqueue so many jobs of the workload, as quickly as the queue can."""
    if queue.driver:
        _run(queue, {"BENCH_DSN": dsn}, "bulk", str(jobs))
    else:
        fill_with(dsn, queue.work, jobs)


@contextmanager
def worker(bench: Bench, queue: Queue, dsn: str) -> Iterator[subprocess.Popen[bytes]]:
    """One process that works on the jobs, until the end."""
    if queue is BARE:
        with bench.process([sys.executable, str(DRIVERS / "bareloop.py"), dsn], {}) as process:
            yield process
    elif queue.driver:
        command = [interpreter(queue), str(DRIVERS / queue.driver), "worker"]
        with bench.process(command, {"BENCH_DSN": dsn, **_work(queue)}) as process:
            yield process
    else:
        flags = [f"--concurrency={queue.work.concurrency}"] if queue.work.concurrency else []
        flags += [f"--processes={queue.processes}"] if queue.processes > 1 else []
        with bench.runner(dsn, *flags, kinds=queue.work.handler) as process:
            yield process


def trust_seconds(bench: Bench, queue: Queue) -> float:
    """How long a worker runs until its claims are made as in production: ours wait for the disk at first."""
    return TRUSTED_SECONDS if queue is OURS and not bench.quick else 0.0


def beside(
    bench: Bench, scenario: str, measure: str, ours: float, unit: str, theirs: Mapping[str, float], *, most: bool
) -> None:
    """Report a figure of ours beside the best peer, if any ran; `most`: higher is better."""
    of_peers = {peer.name: theirs[peer.name] for peer in PEERS if peer.name in theirs}
    if of_peers:
        name = (max if most else min)(of_peers, key=lambda each: of_peers[each])
        bench.report(scenario, f"{measure}: ours", ours, unit, of_peers[name], f"{name}, the best peer")


def _work(peer: Queue) -> dict[str, str]:
    return {"BENCH_WORK": json.dumps(asdict(peer.work))}


def _run(peer: Queue, environ: Mapping[str, str], *arguments: str) -> str:
    """Run a command of a peer's driver and return what it prints; raises with its last words."""
    command = [interpreter(peer), str(DRIVERS / peer.driver), *arguments]
    done = subprocess.run(
        command, env={**os.environ, **_work(peer), **environ}, capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise SystemExit(f"bench: {peer.name}, {arguments[0]}: {done.stderr.strip()[-1000:]}")
    return done.stdout
