"""The scenario fan-out: whether parking and sweeping the jobs of many lock keys holds up other jobs."""

from contextlib import ExitStack
from dataclasses import dataclass
from random import Random
from time import sleep, time
from typing import Final

import psycopg
from kit import Bench
from psycopg.conninfo import make_conninfo
from tables import Connection, number_of, settle, wait_until
from work import FETCHED

RATE: Final = 10  # fetches a second
PARKED_SECONDS: Final = 12  # how long it goes on once the stores are parked
LONGEST_SECONDS: Final = 600
KINDS: Final = f"""
    select mdm.set_job_kind('fetch', '{{"max_rate": "{RATE}/s"}}'),
      mdm.set_job_kind('store'), mdm.set_job_kind('urgent')
"""
# Each customer has a fetch and then a store, which has to wait for it.
FILL: Final = """
    insert into mdm.aa_job (job_kind, lock_key, priority, max_attempts)
    select (array['fetch', 'store'])[1 + n %% 2], 'customer:' || n / 2, 100, 1
    from generate_series(0, 2 * %s - 1) n
"""
LAST_IS_PARKED: Final = "select (available_at = 'infinity')::int from mdm.aa_job where id = %s"
URGENT: Final = "select mdm.enqueue_job('urgent', jsonb_build_object('t', %s::float8), p_priority => 1)"


@dataclass(frozen=True, slots=True)
class Case:
    """The size of the fan-out, and who works on it."""

    keys: int
    runners: int = 1
    statement_timeout_seconds: int = 0

    def __str__(self) -> str:
        words = [f"{self.keys:,} keys", f"{self.runners} runner{'s' * (self.runners > 1)}"]
        if self.statement_timeout_seconds:
            words.append(f"statement_timeout {self.statement_timeout_seconds} s")
        return ", ".join(words)


@dataclass(frozen=True, slots=True)
class Observed:
    """What happened during one fan-out."""

    waits: list[float]  # of the urgent jobs
    share_of_rate: float
    parked_seconds: float


def fan_out(bench: Bench) -> None:
    """Enqueue urgent jobs of an unrelated kind, from the start of the fan-out until well after it is parked."""
    keys = 500 if bench.quick else 10_000
    for case in (Case(keys), Case(10 * keys), Case(2 * keys, runners=3, statement_timeout_seconds=1)):
        now = _measure(bench, case)
        for commit in bench.options.against or [""]:
            _report(bench, case, now, _measure(bench, case, commit) if commit else None, commit)


def _report(bench: Bench, case: Case, now: Observed, then: Observed | None, commit: str) -> None:
    waits, share, seconds = (then.waits, then.share_of_rate, then.parked_seconds) if then else ([], None, None)
    bench.times("fan-out", f"{case}: wait of an urgent job", now.waits, 50, 100, of=waits, limit=commit)
    bench.report("fan-out", f"{case}: share of the rate used", now.share_of_rate, "of max_rate", share, commit)
    bench.report("fan-out", f"{case}: until all jobs are parked", now.parked_seconds, "s", seconds, commit)


def _measure(bench: Bench, case: Case, commit: str = "") -> Observed:
    with ExitStack() as stack:
        dsn = stack.enter_context(bench.database(commit))
        conn = stack.enter_context(psycopg.connect(dsn, autocommit=True))
        conn.execute(KINDS)
        runner_dsn = make_conninfo(dsn, options=f"-c statement_timeout={case.statement_timeout_seconds}s")
        conn.execute("select mdm.pause_kind('fetch'), mdm.pause_kind('store')")
        conn.execute(FILL, [case.keys])
        last_id = number_of(conn, "select max(id) from mdm.aa_job")
        settle(conn)
        for _ in range(case.runners):
            runner = bench.runner(runner_dsn, kinds="fetch,store,urgent", handlers="fanouthandlers", commit=commit)
            stack.enter_context(runner)
        wait_until(lambda: number_of(conn, "select count(*) from mdm.aa_job_runner") == case.runners, 60, "the runners")

        conn.execute("select mdm.resume_kind('fetch'), mdm.resume_kind('store')")
        began = time()
        enqueued, parked_at = _enqueue_urgent_jobs(conn, last_id, 1 if bench.quick else PARKED_SECONDS)
        ended = time()
        wait_until(lambda: sum(t != FETCHED for t, _ in bench.starts()) >= enqueued, 60, "the urgent jobs")
        starts = bench.starts()
    counted_from = began + 1  # after the first burst
    fetches = sum(t == FETCHED and counted_from <= at <= ended for t, at in starts)
    waits = [at - t for t, at in starts if t != FETCHED]
    return Observed(waits, fetches / RATE / (ended - counted_from), parked_at - began)


def _enqueue_urgent_jobs(conn: Connection, last_id: int, parked_seconds: float) -> tuple[int, float]:
    """Enqueue about five a second. Returns how many, and when the last job of the fan-out was parked."""
    random = Random(0)
    enqueued = 0
    give_up_at = time() + LONGEST_SECONDS
    parked_at = None
    while parked_at is None or time() < parked_at + parked_seconds:
        conn.execute(URGENT, [time()])
        enqueued += 1
        sleep(random.uniform(0.1, 0.3))
        if parked_at is None and conn.execute(LAST_IS_PARKED, [last_id]).fetchone() == (1,):
            parked_at = time()
        if time() > give_up_at:
            raise SystemExit(f"bench: the fan-out was not parked within {LONGEST_SECONDS} s")
    return enqueued, parked_at
