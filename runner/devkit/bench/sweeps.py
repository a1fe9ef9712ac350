"""The scenario sweep: how long a job waits for a free key, and what sweeps cost, while many lock keys wait."""

from contextlib import ExitStack
from dataclasses import dataclass
from random import Random
from time import monotonic, sleep, time
from typing import Final
from uuid import UUID

import psycopg
from handovers import handovers
from kit import Bench
from machine import busy_seconds
from tables import Connection, number_of, settle, wait_until

TENANT: Final = UUID(int=1)
# The tenant may run nothing, so the first job of each key is parked for the tenant, and the second for the key.
FILL: Final = """
    insert into mdm.aa_job (job_kind, tenant_id, lock_key, priority, max_attempts)
    select (array['write', %(second_kind)s])[1 + n %% 2], %(tenant)s, n / 2, 100, 1
    from generate_series(0, 2 * %(keys)s - 1) n
"""
UNPARKED: Final = "select count(*) from mdm.aa_job where status = 'pending' and available_at < 'infinity'"
RUNNERS: Final = "select count(*) from mdm.aa_job_runner"


@dataclass(frozen=True, slots=True)
class Case:
    """What waits, and who sweeps."""

    keys: int
    runners: int
    second_kind: str = "write"
    snapshot_rounds: int = 0  # how often as many jobs have waited and gone since an old snapshot was taken

    def __str__(self) -> str:
        words = [f"{self.keys:,} waiting keys", f"{self.runners} idle runner{'s' * (self.runners > 1)}"]
        if self.second_kind != "write":
            words.append("two kinds per key")
        if self.snapshot_rounds:
            words.append(f"a snapshot older than {2 * self.keys * self.snapshot_rounds:,} parked jobs")
        return ", ".join(words)


def sweep(bench: Bench) -> None:
    """Measure ordinary handovers, and then each case of a lost wake-up with idle runners, which only poll."""
    handovers(bench)
    keys = 200 if bench.quick else 10_000
    for case in (
        Case(0, 8),
        Case(keys, 1),
        Case(keys, 8),
        Case(keys, 8, snapshot_rounds=5),
        Case(keys, 8, second_kind="other"),
    ):
        _measure(bench, case)


def _measure(bench: Bench, case: Case) -> None:
    with ExitStack() as stack:
        dsn = stack.enter_context(bench.database())
        conn = stack.enter_context(psycopg.connect(dsn, autocommit=True))
        conn.execute("select mdm.set_job_kind('other')")
        conn.execute("insert into mdm.aa_tenant (id) values (%s)", (TENANT,))
        conn.execute("""select mdm.set_tenant_limit(%s, 'write', '{"max_running": 0}')""", (TENANT,))
        conn.execute("select mdm.announce_runner('busy', '{write}')")
        if case.snapshot_rounds:
            reader = stack.enter_context(psycopg.connect(dsn, autocommit=True))
            reader.execute("begin isolation level repeatable read; select")
        for _ in range(case.snapshot_rounds):
            _park(conn, case)
            conn.execute("delete from mdm.aa_job")
        _park(conn, case)
        settle(conn)
        bench.report("sweep", f"{case}: one sweep", [_sweep_ms(conn) for _ in range(5)], "ms")

        for _ in range(case.runners):
            stack.enter_context(bench.runner(dsn, kinds="noop,write"))
        wait_until(lambda: number_of(conn, RUNNERS) > case.runners, 60, "the start of the runners")
        sleep(1 if bench.quick else 3)
        began, busy = monotonic(), busy_seconds()
        random = Random(0)
        waits = [_wait_after_cancellation(bench, conn, random.uniform(0, 1)) for _ in range(2 if bench.quick else 15)]
        share = (busy_seconds() - busy) / (monotonic() - began)
        bench.times("sweep", f"{case}: free key to start", waits, 50, 100)
        bench.report("sweep", f"{case}: CPU of the machine", 100 * share, "% of a core")


def _park(conn: Connection, case: Case) -> None:
    conn.execute(FILL, {"second_kind": case.second_kind, "tenant": TENANT, "keys": case.keys})
    while number_of(conn, UNPARKED):
        conn.execute("select from mdm.claim_job('bench', '{write, other}', p_limit => 10000, p_floor => '{}')")


def _sweep_ms(conn: Connection) -> float:
    """Time an empty claim that sweeps once."""
    with conn.transaction(force_rollback=True):
        conn.execute("set local mdm.sweep = always")
        conn.execute("select set_config('mdm.sweep_at', date_part('epoch', now())::text, true)")
        began = monotonic()
        conn.execute("select from mdm.claim_job('bench', '{noop}')")
        return 1000 * (monotonic() - began)


def _wait_after_cancellation(bench: Bench, conn: Connection, delay_seconds: float) -> float:
    """Park a job behind one that is then cancelled, and lose the wake-up. Returns the seconds until it starts."""
    with conn.transaction():
        conn.execute("select set_config('mdm.sweep_at', date_part('epoch', now())::text, true)")
        first = number_of(conn, "select mdm.enqueue_job('noop', p_lock_key => 'stalled')")
        conn.execute("select mdm.enqueue_job('noop', p_lock_key => 'stalled')")
        conn.execute("select from mdm.claim_job('bench', '{noop}', p_limit => 2)")
    sleep(delay_seconds)
    started = bench.started()
    with conn.transaction():
        conn.execute("select mdm.cancel_job(%s)", (first,))
        conn.execute("delete from mdm.aa_job_wake_up")
    freed = time()
    wait_until(lambda: bench.started() > started, 60, "the start of the parked job")
    wait_until(lambda: not number_of(conn, "select count(*) from mdm.v_job_running"), 60, "its completion")
    return max(at for _, at in bench.starts()) - freed
