"""The scenario drain: the throughput and the cost of jobs that do nothing."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from statistics import geometric_mean, median
from typing import Final

import psycopg
from chart import draw
from drains import Drained
from figures import mean_text, number, ratio_text
from kit import Bench
from machine import CORES, Stopwatch
from queues import OURS, REFERENCE, label, peers
from slices import measure_in_turn, reload, slice_size
from tables import Connection, number_of
from work import Work

JOBS: Final = 20_000
BATCH: Final = 500
CLIENTS: Final = 2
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


@dataclass(frozen=True, slots=True, eq=False)
class BareStatements:
    """The upper bound: pgbench claims and finishes the jobs, and runs none."""

    bench: Bench
    dsn: str
    conn: Connection
    jobs: int

    def load(self) -> None:
        reload(OURS, self.dsn, self.conn, self.jobs)

    def drain(self) -> Drained:
        stopwatch = Stopwatch()
        turns = self.bench.pgbench(self.dsn, BARE, clients=CLIENTS, transactions=self.jobs // BATCH // CLIENTS)
        rate = turns.rate * BATCH / stopwatch.own_share()
        done = number_of(self.conn, "select count(*) from mdm.aa_job where status = 'done'")
        if done != self.jobs:
            raise SystemExit(f"bench: the bare statements finished {done} of {self.jobs} jobs")
        return Drained(rate)


def drain(bench: Bench) -> None:
    """Drain no-op jobs with each system in turn, and with bare statements as the upper bound."""
    work = Work(jobs=JOBS)
    theirs = {peer.name: replace(peer, work=work) for peer in peers(bench, on_redis=True)}
    ours = {
        "--processes 2": replace(OURS, work=work, processes=2),
        "audit exceptions": replace(OURS, work=replace(work, name="audit exceptions", audit_level="exceptions")),
        "audit full": replace(OURS, work=work),
    }
    queues = ours | theirs
    with bench.database() as dsn, psycopg.connect(dsn, autocommit=True) as conn:
        bare = BareStatements(bench, dsn, conn, slice_size(bench, JOBS))
        results = measure_in_turn(bench, "drain", [*queues.values()], bare)
    rates = {name: results[queue].rates for name, queue in queues.items()}
    for name, queue in queues.items():
        what = f"no-op jobs, {name}"
        drains = results[queue].drains
        bench.compare("drain", what, rates[name], "jobs/s", results[bare].rates, "bare statements by pgbench")
        bench.compare("drain", f"{what}: CPU of the machine", results[queue].cpu_microseconds, "µs/job")
        bench.report("drain", f"{what}: memory of the process", [each.resident_mb for each in drains], "MB")
        if not queue.on_redis:
            bench.report("drain", f"{what}: WAL", [each.wal_bytes for each in drains], "bytes/job")
    for name in theirs:
        bench.compare("drain", "no-op jobs, audit full", rates["audit full"], "jobs/s", rates[name], name)
    labels = {name: f"mdm jobs, {name}" for name in ours} | {name: label(bench, theirs[name]) for name in theirs}
    bench.table(
        ["System", "Jobs per second", f"Against {REFERENCE}", "CPU per job, µs", "WAL per job, bytes", "Memory, MB"],
        [
            [
                labels[name],
                mean_text(rates[name]),
                "" if name == REFERENCE else ratio_text(rates[name], rates.get(REFERENCE)),
                mean_text(results[queue].cpu_microseconds),
                "" if queue.on_redis else _whole(each.wal_bytes for each in results[queue].drains),
                _whole(each.resident_mb for each in results[queue].drains),
            ]
            for name, queue in sorted(queues.items(), key=lambda item: -geometric_mean(rates[item[0]]))
        ],
    )
    if bench.options.chart:
        baseline = REFERENCE if REFERENCE in rates else "audit full"
        title = f"No-op jobs per second on {CORES} cores, with 95% intervals against {labels[baseline]}"
        bars = {labels[name]: rates[name] for name in queues}
        bench.options.chart.write_text(draw(title, bars, rates[baseline], highlight="mdm jobs"), encoding="utf-8")


def _whole(values: Iterable[float]) -> str:
    return number(round(median(values)))
