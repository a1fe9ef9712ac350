"""The scenario enqueue: by SQL from many clients, and through each queue's own library, singly and in batches."""

from dataclasses import dataclass, replace
from functools import partial
from statistics import median
from time import perf_counter
from typing import Final

import psycopg
from figures import spread
from kit import Bench
from queues import NOW, OURS, Queue, database, label, peers, run_driver
from tables import number_of
from work import Work

from jobrunner import Jobs

CLIENTS: Final = 16
BATCH: Final = 1_000  # the drivers of the peers use the same
BARE_NAME: Final = "two bare inserts"
# the same two rows without any rule, in one message: what the server can do
BARE: Final = f"""\\startpipeline
begin;
insert into mdm.aa_job (job_kind, priority, available_at, payload, max_attempts)
  values ('noop', 100, clock_timestamp(), {NOW}, 10);
insert into mdm.aa_audit_log (action, object_type, object_id, payload)
  values ('job_enqueued', 'job', '1', '{{"job_kind": "noop"}}');
commit;
\\endpipeline
"""
COLUMNS: Final = (f"SQL, {CLIENTS} clients", "Library, one at a time", f"Library, {BATCH:,} at a time")

jobs: Final = Jobs()


@jobs.handler
def noop(n: int) -> None:
    """Never runs: no worker is started."""


@dataclass(frozen=True, slots=True)
class Sizes:
    """How long pgbench runs, and how many jobs a library enqueues singly and in batches."""

    sql_seconds: int
    singly: int
    batched: int


def enqueue(bench: Bench) -> None:
    """Enqueue with each system in turn. Every call commits."""
    sizes = Sizes(1, 200, 2_000) if bench.quick else Sizes(2, 2_000, 30_000)
    queues = [replace(queue, work=Work(name="enqueue")) for queue in (OURS, *peers(bench))]
    runs = bench.alternate({queue: partial(_rates, bench, queue, sizes) for queue in queues})
    bare = [_bare_rate(bench, sizes) for _ in range(bench.options.runs)]
    columns = {queue: [*zip(*rounds, strict=True)] for queue, rounds in runs.items()}
    ours = columns[queues[0]]
    bench.report("enqueue", f"{COLUMNS[0]}, {BARE_NAME}", bare, "jobs/s")
    for queue in queues:
        for column, rates, our_rates in zip(COLUMNS, columns[queue], ours, strict=True):
            baseline = our_rates if queue.driver else None
            bench.report("enqueue", f"{column}, {queue.name}", rates, "jobs/s", baseline, OURS.name)
    queues.sort(key=lambda queue: -median(columns[queue][0]))
    bench.table(["System", *COLUMNS], [[label(bench, queue), *map(spread, columns[queue])] for queue in queues])


def _rates(bench: Bench, queue: Queue, sizes: Sizes) -> tuple[float, float, float]:
    """Return the jobs per second for each of COLUMNS, and check that every job was stored."""
    with database(bench, queue) as dsn:
        by_sql = bench.pgbench(dsn, f"{queue.enqueue()};\n", clients=CLIENTS, seconds=sizes.sql_seconds)
        if queue.driver:
            singly = float(run_driver(queue, dsn, "send", str(sizes.singly)))
            batched = float(run_driver(queue, dsn, "bulk", str(sizes.batched)))
        else:
            singly, batched = _our_seconds(dsn, sizes)
        with psycopg.connect(dsn) as conn:
            stored = number_of(conn, queue.left if queue.driver else "select count(*) from mdm.aa_job")
    sent = by_sql.done + sizes.singly + sizes.batched
    if stored != sent:
        raise SystemExit(f"bench: {queue.name} stored {stored} of {sent} enqueued jobs")
    return by_sql.rate, sizes.singly / singly, sizes.batched / batched


def _our_seconds(dsn: str, sizes: Sizes) -> tuple[float, float]:
    with psycopg.connect(dsn, autocommit=True) as conn:
        began = perf_counter()
        for n in range(sizes.singly):
            noop.enqueue(conn, n=n)
        between = perf_counter()
        for first in range(0, sizes.batched, BATCH):
            jobs.enqueue_many(conn, [noop.new(n=n) for n in range(first, first + BATCH)])
        return between - began, perf_counter() - between


def _bare_rate(bench: Bench, sizes: Sizes) -> float:
    with bench.database() as dsn:
        return bench.pgbench(dsn, BARE, clients=CLIENTS, seconds=sizes.sql_seconds).rate
