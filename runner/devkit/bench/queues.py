"""The queues that are measured in the same way: ours, and with --peers those of others that are installed here."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from tempfile import TemporaryFile
from time import monotonic, sleep
from typing import IO, Final

import psycopg
from kit import HERE, Bench
from tables import fill_with, number_of
from work import Work

from jobrunner.db.reconnect import TRUSTED_SECONDS

NOW: Final = "jsonb_build_object('t', extract(epoch from clock_timestamp()))"
DRIVERS: Final = HERE / "peers"
REFERENCE: Final = "graphile-worker"  # the fastest peer, which the tables compare with
START_SECONDS: Final = 30
DRIVER_SECONDS: Final = 120
BASIC: Final = ("plain", "tenth-fails")
LOCK_KEYS: Final = ("distinct-lock-keys", "wait-32-lock-keys")
TRANSACTIONAL: Final = ("write", "write-bulk", "write-bulk-1000", "write-connection")
ORMS: Final = ("django", "sqlalchemy")
NODE_VERSION: Final = """
    const name = process.argv[1];
    require(name);
    const file = require.resolve.paths(name).map((dir) => `${dir}/${name}/package.json`).find(fs.existsSync);
    require(file).version
"""


@dataclass(frozen=True, slots=True)
class Queue:
    """A job queue, set up for one workload.

    A peer's driver has the commands setup, bulk N, send N and worker. bulk and send enqueue N jobs, in batches and
    singly, and print the seconds that it took. Those on Redis have only bulk and worker.
    """

    name: str  # for a peer, the name of its package
    left: str  # SQL or Lua that counts unfinished jobs; ours counts running ones, which is all once each has started
    table: str = ""  # of its jobs
    finished: str = "true"  # the rows of that table to delete between two slices
    single: str = ""  # SQL that enqueues one job with {payload}, a jsonb expression
    title: str = ""  # if the project does not spell its name as its package does
    driver: str = ""
    producer: str = ""  # for ours: a driver with setup and bulk N, if SQL cannot enqueue the jobs
    variable: str = ""  # environment variable that names the interpreter, unless that is ours
    needs: str = ""  # the modules that a Python driver imports
    workloads: tuple[str, ...] = ()  # those that the driver implements
    max_jobs: int = sys.maxsize  # keeps a slice of a slower peer to about a second
    max_slices: int = sys.maxsize
    on_redis: bool = False
    work: Work = field(default_factory=Work)
    processes: int = 1
    worker_port: int | None = None  # of a proxy between the worker and the server
    application_dsn: str = ""  # of the ORM's tables
    commit: str = ""  # for ours: an earlier one, instead of the working tree

    def enqueue(self, payload: str = NOW) -> str:
        """Return the statement that enqueues one job."""
        text = self.single or run_driver(self, "", "single")
        return " ".join(text.replace("{payload}", payload).split())


class PeerError(SystemExit):
    """A peer's driver failed. During the peer's trial job, that leaves it out; later, it ends the run."""

    def __init__(self, peer: Queue, reason: str) -> None:
        super().__init__(f"bench: {peer.name}: {reason}")
        self.reason = reason


OURS: Final = Queue(
    "jobrunner",
    left="select count(*) from mdm.aa_job where status = 'running'",
    table="mdm.aa_job",
    finished="status <> 'running'",
    single="select mdm.enqueue_job('noop', {payload})",
)
# the limit of what any worker can reach on our tables
BARE: Final = Queue("a bare loop", left=OURS.left, single=OURS.single)
PEERS: Final = (
    Queue(
        "graphile-worker",
        left="select count(*) from graphile_worker._private_jobs where last_error is null",
        table="graphile_worker._private_jobs",
        single="select graphile_worker.add_job('noop', ({payload})::json)",
        driver="graphile.cjs",
        variable="BENCH_NODE",
        workloads=(*BASIC, *LOCK_KEYS, "async", "write-separately", "write-connection", "wait", "idempotency-keys"),
    ),
    Queue(
        "pg-boss",
        left="select count(*) from pgboss.job where name = 'noop' and state < 'completed'",
        table="pgboss.job_common",
        single="",  # its own statement, which the driver prints
        driver="pgboss.cjs",
        variable="BENCH_NODE",
        workloads=(*BASIC, "async", "result", "distinct-lock-keys", *TRANSACTIONAL, "write-separately"),
    ),
    Queue(
        "pgqueuer",
        left="select count(*) from pgqueuer where status in ('queued', 'picked')",
        table="pgqueuer",
        single="""
            with i as (
              insert into pgqueuer (priority, entrypoint, payload, execute_after, status, headers)
              values (0, 'noop', convert_to(({payload})::text, 'UTF8'), now(), 'queued', '{}')
              returning id, entrypoint, priority)
            insert into pgqueuer_log (job_id, status, entrypoint, priority)
            select id, 'queued', entrypoint, priority from i""",
        title="PgQueuer",
        driver="peer_pgqueuer.py",
        variable="BENCH_PYTHON",
        needs="pgqueuer, asyncpg, uvloop",
        workloads=(*BASIC, "async", "write-separately", "wait-max-running", *ORMS),
        max_jobs=6_000,
    ),
    Queue(
        "procrastinate",
        left="select count(*) from procrastinate_jobs where status in ('todo', 'doing')",
        table="procrastinate_jobs",
        single="""
            select procrastinate_defer_jobs_v1(array[row('default', 'noop', 0, null, null, {payload}, null)]
              ::procrastinate_job_to_defer_v1[])""",
        title="Procrastinate",
        driver="peer_procrastinate.py",
        variable="BENCH_PYTHON",
        needs="procrastinate, psycopg_pool, uvloop",
        workloads=(*BASIC, *LOCK_KEYS, "async", "write-separately", "wait", *ORMS),
        max_jobs=600,
    ),
    Queue(
        "celery",
        left="return redis.call('llen', 'celery') + redis.call('hlen', 'unacked')",
        title="Celery",
        driver="peer_celery.py",
        variable="BENCH_PYTHON",
        needs="celery, redis",
        workloads=(*BASIC, "result", "wait", *ORMS),
        max_jobs=600,
        on_redis=True,
    ),
    Queue(
        "dramatiq",
        left="return redis.call('hlen', 'dramatiq:default.msgs')",
        title="Dramatiq",
        driver="peer_dramatiq.py",
        variable="BENCH_PYTHON",
        needs="dramatiq, redis",
        workloads=(*BASIC, "async", "result", "wait"),
        max_jobs=1_500,
        on_redis=True,
    ),
)
# Only the scenarios of workflows and ORMs measure it.
DBOS: Final = Queue(
    "dbos",
    left="select count(*) from dbos.workflow_status where status <> 'SUCCESS'",
    table="dbos.workflow_status",
    title="DBOS",
    driver="peer_dbos.py",
    variable="BENCH_PYTHON",
    needs="dbos",
    workloads=(*ORMS, "ten-steps"),
)
# It is no queue, and only the scenario `mail` measures it.
NODEMAILER: Final = Queue("nodemailer", left="", title="Nodemailer", driver="nodemailer.cjs", variable="BENCH_NODE")
# Nor are these, which load the nightly file of the scenario `platform`.
DLT: Final = Queue("dlt", left="", driver="peer_dlt.py", variable="BENCH_PYTHON", needs="psycopg2, pyarrow")
IMPORT_EXPORT: Final = Queue(
    "django-import-export", left="", driver="peer_import_export.py", variable="BENCH_PYTHON", needs="django, psycopg"
)
OTHER_TOOLS: Final = (NODEMAILER, DLT, IMPORT_EXPORT)
NO_QUEUE: Final = Queue("no queue", "select count(*) from bench_backlog", "bench_backlog", driver="no_queue.py")


def interpreter(peer: Queue) -> str:
    """Return the program that runs a peer's driver."""
    fallback = sys.executable if peer.variable in ("", "BENCH_PYTHON") else os.environ.get("BENCH_NODE", "node")
    return os.environ.get(peer.variable, fallback)


def label(bench: Bench, queue: Queue) -> str:
    """Return the name of a queue for tables and charts, with a peer's version."""
    return f"{queue.title or queue.name} {bench.versions[queue.name]}" if queue.driver else "mdm jobs"


def peers(bench: Bench, *, on_redis: bool = False) -> list[Queue]:
    """Return the requested peers that work here. Those on Redis have no enqueue in SQL, so they only drain."""
    return [peer for peer in PEERS if (on_redis or not peer.on_redis) and is_usable(bench, peer)]


def is_usable(bench: Bench, peer: Queue) -> bool:
    """Return whether a peer was requested and works here. It is tried once."""
    if peer.name in bench.options.peers and peer.name not in bench.usable_peers:
        bench.usable_peers[peer.name] = _try_peer(bench, peer)
    return bench.usable_peers.get(peer.name, False)


def _try_peer(bench: Bench, peer: Queue) -> bool:
    """Let a peer run one job, and print its version. If it cannot, print the reason and return False."""
    try:
        version = _installed_version(peer)
        if peer not in OTHER_TOOLS:
            _run_one_job(bench, peer)
    except PeerError as error:
        print(f"bench: {peer.name} is left out: {error.reason}", file=sys.stderr, flush=True)
        return False
    bench.version(peer.name, version)
    if not peer.needs:
        bench.version("Node.js", subprocess.check_output([interpreter(peer), "-v"], text=True).strip("v\n"))
    return True


def _installed_version(peer: Queue) -> str:
    if peer.on_redis and not (shutil.which("redis-server") and shutil.which("redis-cli")):
        raise PeerError(peer, "it needs redis-server and redis-cli on the path")
    python = ["-c", f"import {peer.needs}, importlib.metadata as m; print(m.version({peer.name!r}))"]
    command = [interpreter(peer), *(python if peer.needs else ["-p", NODE_VERSION, peer.name])]
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout.strip()
    except OSError, subprocess.SubprocessError:
        where = peer.variable if peer.needs else f"{peer.variable} and NODE_PATH"
        raise PeerError(peer, f"{interpreter(peer)} cannot load it; check {where}") from None


def _run_one_job(bench: Bench, peer: Queue) -> None:
    with database(bench, peer) as dsn, TemporaryFile() as errors:
        load(peer, dsn, 1)
        bench.forget()
        deadline = monotonic() + START_SECONDS
        with worker(bench, peer, dsn, errors) as process:
            while not bench.started() and process.poll() is None and monotonic() < deadline:
                sleep(0.01)
        if not bench.started():
            errors.seek(0)
            raise PeerError(peer, f"its worker started no job: {_tail(errors.read().decode(errors='replace'))}")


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
        with bench.database(queue.commit) as dsn:
            if queue.producer:
                run_driver(queue, dsn, "setup", PYTHONPATH=str(bench.sources(queue.commit)))
            yield dsn
        return
    with bench.empty_database() as dsn:
        run_driver(queue, dsn, "setup")
        with psycopg.connect(dsn) as conn:
            conn.execute("create table bench_effect (job_id bigint)")
        yield dsn


def load(queue: Queue, dsn: str, jobs: int) -> None:
    """Enqueue so many jobs of the workload, as quickly as the queue can."""
    if queue.driver or queue.producer:
        run_driver(queue, dsn, "bulk", str(jobs))
    else:
        fill_with(dsn, queue.work, jobs)


@contextmanager
def worker(
    bench: Bench, queue: Queue, dsn: str, errors: IO[bytes] | None = None, *, other_kind: str = ""
) -> Iterator[subprocess.Popen[bytes]]:
    """Run one process that works on the jobs. A peer's standard error goes to `errors`."""
    ports = f"port={bench.server.port}", f"port={queue.worker_port or bench.server.port}"
    dsn = dsn.replace(*ports)
    environ = {"BENCH_DSN": dsn, "BENCH_APPLICATION_DSN": queue.application_dsn.replace(*ports), **_work(queue)}
    if queue is BARE:
        with bench.process([sys.executable, str(DRIVERS / "bareloop.py"), dsn], {}) as process:
            yield process
    elif queue.driver:
        command = [interpreter(queue), str(DRIVERS / queue.driver), "worker"]
        with bench.process(command, environ, errors) as process:
            yield process
    else:
        flags = [f"--concurrency={queue.work.concurrency}"] if queue.work.concurrency else []
        flags += [f"--processes={queue.processes}"] if queue.processes > 1 else []
        other_kind = "compute" if queue.work.beside_computing else other_kind
        kinds = f"{queue.work.handler},{other_kind}" if other_kind else queue.work.handler
        module = queue.work.module
        with bench.runner(dsn, *flags, kinds=kinds, handlers=module, environ=environ, commit=queue.commit) as process:
            yield process


def trust_seconds(bench: Bench, queue: Queue) -> float:
    """How long a worker runs until its claims are made as in production: ours wait for the disk at first."""
    return TRUSTED_SECONDS if queue.name == OURS.name and not bench.quick else 0.0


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


def run_driver(peer: Queue, dsn: str, *arguments: str, seconds: float = DRIVER_SECONDS, **variables: str) -> str:
    """Run a command of a peer's driver and return what it prints."""
    command = [interpreter(peer), str(DRIVERS / (peer.driver or peer.producer)), *arguments]
    environ = {**os.environ, **_work(peer), "BENCH_DSN": dsn, **variables}
    try:
        done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False, timeout=seconds)
    except subprocess.TimeoutExpired:
        raise PeerError(peer, f"{arguments[0]} took more than {seconds} s") from None
    if done.returncode:
        raise PeerError(peer, f"{arguments[0]} failed: {_tail(done.stderr)}")
    return done.stdout


def _tail(errors: str) -> str:
    return errors.strip()[-1000:] or "no error message"
