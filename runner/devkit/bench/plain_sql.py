"""The scenario plain-sql: a worker that only calls claim_job and finish_job, beside the specification's statements."""

from contextlib import ExitStack
from dataclasses import dataclass
from statistics import median
from time import perf_counter
from typing import Final

import psycopg
from drains import Drained
from figures import mean_text, ratio_text
from kit import Bench
from machine import Stopwatch
from queues import OURS
from slices import measure_in_turn, reload, slice_size
from tables import Connection, number_of

SCENARIO: Final = "plain-sql"
CLIENTS: Final = 4
BATCH: Final = 10
# The baseline pays for none of our indexes, checks and triggers.
BARE_TABLE: Final = """
    drop table if exists bare_job;
    create table bare_job as select * from mdm.aa_job;
    alter table bare_job add primary key (id);
    create index on bare_job (priority, available_at) where status = 'pending';
    analyze bare_job;
    delete from mdm.aa_job
"""
BARE: Final = """
    with next as (
      select id
      from bare_job
      where status = 'pending' and available_at <= now() and job_kind = any ('{noop}')
      order by priority, available_at
      limit 1
      for update skip locked)
    update bare_job j
    set status = 'running', claimed_by = 'bench', claimed_at = now(), attempts = attempts + 1
    from next
    where j.id = next.id
    returning j.id \\gset
    with done as (
      update bare_job set status = 'done', completed_at = now(), last_error = null where id = :id returning id)
    insert into mdm.aa_audit_log (action, object_type, object_id, payload)
    select 'job_done', 'job', id::text, '{"job_kind": "noop"}' from done;
"""
SINGLY: Final = """
    select id, lease_no from mdm.claim_job('bench/' || :client_id, '{noop}') \\gset
    select mdm.finish_job(:id, :lease_no);
"""
BATCHED: Final = f"""
    select array_agg(id) as ids, array_agg(lease_no) as leases
    from mdm.claim_job('bench/' || :client_id, '{{noop}}', p_limit => {BATCH}) \\gset
    select mdm.finish_jobs(:ids, :leases);
"""
CALLS: Final = {"enqueue": "select mdm.enqueue_job('noop', '{}')", "claim": "select mdm.claim_job('bench', '{noop}')"}


@dataclass(frozen=True, slots=True)
class Script:
    """A way to claim and finish jobs."""

    name: str
    sql: str
    jobs_per_slice: int
    jobs_per_claim: int = 1
    is_bare: bool = False


SCRIPTS: Final = (
    Script("The specification's bare statements", BARE, 4_000, is_bare=True),
    Script("One `claim_job` and one `finish_job` for each job", SINGLY, 2_000),
    Script(f"One `claim_job` and one `finish_jobs` for {BATCH} jobs", BATCHED, 8_000, BATCH),
)


@dataclass(frozen=True, slots=True, eq=False)
class Clients:
    """The clients of pgbench that run a script in its own database."""

    bench: Bench
    script: Script
    dsn: str
    conn: Connection
    jobs: int

    def load(self) -> None:
        reload(OURS, self.dsn, self.conn, self.jobs)
        if self.script.is_bare:
            self.conn.execute(BARE_TABLE)

    def drain(self) -> Drained:
        claims = self.jobs // self.script.jobs_per_claim // CLIENTS
        stopwatch = Stopwatch()
        turns = self.bench.pgbench(self.dsn, self.script.sql, clients=CLIENTS, transactions=claims, mode="prepared")
        rate = turns.rate * self.script.jobs_per_claim / stopwatch.own_share()
        table = "bare_job" if self.script.is_bare else "mdm.aa_job"
        done = number_of(self.conn, f"select count(*) from {table} where status = 'done'")
        if done != self.jobs:
            raise SystemExit(f"bench: {self.script.name} finished {done} of {self.jobs} jobs")
        return Drained(rate)


def plain_sql(bench: Bench) -> None:
    """Drain no-op jobs with each script in turn, and time the first calls of new connections."""
    with ExitStack() as stack:
        contestants = []
        for script in SCRIPTS:
            dsn = stack.enter_context(bench.database())
            conn = stack.enter_context(psycopg.connect(dsn, autocommit=True))
            contestants.append(Clients(bench, script, dsn, conn, slice_size(bench, script.jobs_per_slice)))
        results = measure_in_turn(bench, SCENARIO, [], *contestants)
    rows = []
    for each in contestants:
        rates = results[each].rates
        baseline = None if each.script.is_bare else results[contestants[0]].rates
        bench.compare(SCENARIO, each.script.name.replace("`", ""), rates, "jobs/s", baseline, "bare statements")
        rows.append([each.script.name, mean_text(rates), ratio_text(rates, baseline)])
    bench.table(["Calls", "Jobs per second", "Against the bare statements"], rows)
    with bench.database() as dsn:
        for name, sql in CALLS.items():
            sessions = [_call_milliseconds(dsn, sql) for _ in range(bench.options.slices)]
            first = [times[0] for times in sessions]
            later = [median(times[1:]) for times in sessions]
            bench.report(SCENARIO, f"a connection's first {name}", first, "ms", later, "a later one")


def _call_milliseconds(dsn: str, sql: str) -> list[float]:
    times = []
    with psycopg.connect(dsn, autocommit=True) as conn:
        for _ in range(30):
            began = perf_counter()
            conn.execute(sql.encode())
            times.append((perf_counter() - began) * 1000)
    return times
