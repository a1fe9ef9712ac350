"""The scenario plain-sql: a worker that only calls claim_job and finish_job, beside the specification's statements."""

from collections.abc import Sequence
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
EARLIER_JOBS: Final = 15_000  # each leaves two dead rows, and claims use floors from 20,000 on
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
# A client claims its first job alone, and its last transaction has nothing to claim.
CHAINED: Final = """
    \\if :left = :claims
      select id, lease_no from mdm.claim_job('bench/' || :client_id, '{noop}') \\gset
    \\endif
    \\set left :left - 1
    begin;
    select mdm.finish_job(:id, :lease_no);
    \\if :left > 0
      select id, lease_no from mdm.claim_job('bench/' || :client_id, '{noop}') \\gset
    \\endif
    commit;
"""
BATCHED: Final = f"""
    select array_agg(id) as ids, array_agg(lease_no) as leases
    from mdm.claim_job('bench/' || :client_id, '{{noop}}', p_limit => {BATCH}) \\gset
    select mdm.finish_jobs(:ids, :leases);
"""
RUN_EARLIER_JOBS: Final = """
    select mdm.finish_jobs(array_agg(id), array_agg(lease_no)) from mdm.claim_job('bench', '{noop}', p_limit => 500)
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
    has_dead_rows: bool = False


SCRIPTS: Final = (
    Script("The specification's bare statements", BARE, 4_000, is_bare=True),
    Script("One `claim_job` and one `finish_job` for each job", SINGLY, 2_000),
    Script("The same beside 30,000 dead rows", SINGLY, 2_000, has_dead_rows=True),
    Script("`finish_job` and the next `claim_job` in one transaction", CHAINED, 2_000),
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

    @property
    def earlier_jobs(self) -> int:
        return slice_size(self.bench, EARLIER_JOBS) if self.script.has_dead_rows else 0

    def load(self) -> None:
        reload(OURS, self.dsn, self.conn, self.earlier_jobs + self.jobs)
        if self.earlier_jobs:
            self.conn.execute("alter table mdm.aa_job set (autovacuum_enabled = off)")
            # The server counts a session's dead rows at the latest when it ends.
            self.bench.pgbench(self.dsn, RUN_EARLIER_JOBS, clients=1, transactions=self.earlier_jobs // 500)
        if self.script.is_bare:
            self.conn.execute(BARE_TABLE)

    def drain(self) -> Drained:
        claims = self.jobs // self.script.jobs_per_claim // CLIENTS
        stopwatch = Stopwatch()
        turns = self.bench.pgbench(
            self.dsn,
            self.script.sql,
            clients=CLIENTS,
            transactions=claims,
            mode="prepared",
            variables={"claims": claims, "left": claims},
        )
        rate = turns.rate * self.script.jobs_per_claim / stopwatch.own_share()
        table = "bare_job" if self.script.is_bare else "mdm.aa_job"
        done = number_of(self.conn, f"select count(*) from {table} where status = 'done'") - self.earlier_jobs
        if done != self.jobs:
            raise SystemExit(f"bench: {self.script.name} finished {done} of {self.jobs} jobs")
        return Drained(rate)


def plain_sql(bench: Bench) -> None:
    """Drain no-op jobs with each script in turn, and time the first calls of new connections."""
    commits = ("", *bench.options.against)
    with ExitStack() as stack:
        contestants = {}
        for script in SCRIPTS:
            for commit in commits[:1] if script.is_bare else commits:
                dsn = stack.enter_context(bench.database(commit))
                conn = stack.enter_context(psycopg.connect(dsn, autocommit=True))
                jobs = slice_size(bench, script.jobs_per_slice)
                contestants[script, commit] = Clients(bench, script, dsn, conn, jobs)
        results = measure_in_turn(bench, SCENARIO, [], *contestants.values())
    rates = {key: results[each].rates for key, each in contestants.items()}
    rows = []
    for script, commit in rates:
        name = script.name.replace("`", "")
        ours = rates[script, ""]
        if commit:
            bench.compare(SCENARIO, name, ours, "jobs/s", rates[script, commit], commit)
            continue
        baseline = None if script.is_bare else rates[SCRIPTS[0], ""]
        bench.compare(SCENARIO, name, ours, "jobs/s", baseline, "bare statements")
        if script.has_dead_rows or script.sql is CHAINED:
            bench.compare(SCENARIO, name, ours, "jobs/s", rates[SCRIPTS[1], ""], "single calls")
        rows.append([script.name, mean_text(ours), ratio_text(ours, baseline)])
    bench.table(["Calls", "Jobs per second", "Against the bare statements"], rows)
    _time_first_calls(bench, commits)


def _time_first_calls(bench: Bench, commits: Sequence[str]) -> None:
    with ExitStack() as stack:
        dsns = [stack.enter_context(bench.database(commit)) for commit in commits]
        for name, sql in CALLS.items():
            rounds = [[_call_milliseconds(dsn, sql) for dsn in dsns] for _ in range(bench.options.slices)]
            first, *earlier = ([times[0] for times in sessions] for sessions in zip(*rounds, strict=True))
            later = [median(sessions[0][1:]) for sessions in rounds]
            measure = f"a connection's first {name}"
            bench.report(SCENARIO, measure, first, "ms", later, "a later one")
            for commit, then in zip(commits[1:], earlier, strict=True):
                bench.compare(SCENARIO, measure, first, "ms", then, commit)


def _call_milliseconds(dsn: str, sql: str) -> list[float]:
    times = []
    with psycopg.connect(dsn, autocommit=True) as conn:
        for _ in range(30):
            began = perf_counter()
            conn.execute(sql.encode())
            times.append((perf_counter() - began) * 1000)
    return times
