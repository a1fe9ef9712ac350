"""The scenario pickup: how soon an idle worker starts a job after its commit, and what it costs to be idle."""

import random
import re
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from time import monotonic, sleep, time
from typing import Final

import psycopg
from figures import percentile
from kit import Bench
from machine import process_seconds
from queues import BARE, OURS, Queue, beside, database, peers, trust_seconds, worker
from tables import Connection, wait_until

SETTLE_SECONDS: Final = 4.0  # until it is idle: what is measured is the idle worker
LATE_SECONDS: Final = 0.1
IDLE_SECONDS: Final = 20.0
# one line of the server's log a statement, whichever protocol it came by
STATEMENT: Final = re.compile(r"^jobrunner [^:]*: LOG:  duration: [\d.]+ ms  (?:statement|execute )", re.MULTILINE)
SESSIONS: Final = """
    select pid from pg_stat_activity
    where datname = current_database() and application_name like 'jobrunner%'
"""


def pickup(bench: Bench) -> None:
    """Single enqueues on idle workers of all queues in turn, then some that are committed late; and an idle process."""
    count, late, idle = (30, 10, 4.0) if bench.quick else (200, 100, IDLE_SECONDS)
    conns: dict[Queue, Connection] = {}
    with ExitStack() as stack:
        places = [(queue, stack.enter_context(database(bench, queue))) for queue in (*peers(bench), BARE, OURS)]
        for queue, dsn in places:  # once all databases are there: each makes the records begin anew
            stack.enter_context(worker(bench, queue, dsn))
            conns[queue] = stack.enter_context(psycopg.connect(dsn))
        sleep(SETTLE_SECONDS + trust_seconds(bench, OURS))
        waits = pickup_seconds(bench, conns, count)
        committed_late = pickup_seconds(bench, {OURS: conns[OURS]}, late, LATE_SECONDS)
    ours, bare = waits.pop(OURS), waits.pop(BARE)
    what = f"{count} single enqueues, commit to start"
    for queue, seconds in {**waits, BARE: bare}.items():
        bench.times("pickup", f"{what}, {queue.name}", seconds, 50, 99)
    bench.times("pickup", what, ours, 50, 99, of=bare, limit=BARE.name)
    for percent in (50, 99):
        of = {peer.name: percentile(seconds, percent) * 1000 for peer, seconds in waits.items()}
        beside(bench, "pickup", f"commit to start, p{percent}", percentile(ours, percent) * 1000, "ms", of, most=False)
    what = f"{late} committed {LATE_SECONDS * 1000:.0f} ms after the enqueue, commit to start"
    bench.times("pickup", what, committed_late[OURS], 50, 99)
    with bench.database() as dsn:
        _idle(bench, dsn, idle)


def pickup_seconds(
    bench: Bench, conns: Mapping[Queue, Connection], count: int, late_seconds: float = 0.0
) -> dict[Queue, list[float]]:
    """Enqueue one job after the other, each queue's in turn; the seconds from the commit to the start of each."""
    before = len(bench.starts())
    committed: list[tuple[Queue, float]] = []
    enqueue = {queue: queue.enqueue("jsonb_build_object('t', 0)").encode() for queue in conns}
    for _ in range(count):
        for queue in random.sample([*conns], len(conns)):
            conns[queue].execute(enqueue[queue])
            sleep(late_seconds)
            conns[queue].commit()
            committed.append((queue, time()))
            expected = before + len(committed)
            wait_until(lambda expected=expected: bench.started() >= expected, 10, "the pickup of a job")  # type: ignore[misc]
            sleep(random.uniform(0.02, 0.08))
    waits: dict[Queue, list[float]] = {queue: [] for queue in conns}
    starts = sorted(at for _, at in bench.starts())[before:]
    for (queue, at), started in zip(committed, starts, strict=True):
        waits[queue].append(max(0.0, started - at))
    return waits


def _idle(bench: Bench, dsn: str, seconds: float) -> None:
    """Count what a process that has nothing to do sends to the server, and the CPU that both use for it."""
    name = dsn.split("@/")[1].split("?")[0]
    log = Path(bench.server.base / "log")
    with psycopg.connect(dsn, autocommit=True) as conn:
        # of sessions that begin from now on; the name of the application begins each line
        conn.execute(f"alter database {name} set log_min_duration_statement = 0".encode())
        with worker(bench, OURS, dsn) as process:
            sleep(SETTLE_SECONDS)
            pids = [pid for (pid,) in conn.execute(SESSIONS)]
            offset, used, served = log.stat().st_size, process_seconds(process.pid), sum(map(process_seconds, pids))
            began = monotonic()
            sleep(seconds)
            took = monotonic() - began
            used = process_seconds(process.pid) - used
            served = sum(map(process_seconds, pids)) - served
            with log.open("rb") as file:
                file.seek(offset)
                said = file.read().decode(errors="replace")
    queries = len(STATEMENT.findall(said))
    bench.report("pickup", f"idle for {seconds:.0f} s: queries over all its sessions", queries / took, "queries/s")
    bench.report("pickup", f"idle for {seconds:.0f} s: the process, of one core", used / took * 100, "%")
    bench.report("pickup", f"idle for {seconds:.0f} s: its sessions in the server", served / took * 100, "%")
