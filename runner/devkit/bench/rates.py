"""max_rate and max_rate_per_tenant, by the handlers' clocks: is the rate kept, is it used, and what does it cost?"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from math import inf
from time import sleep, time
from typing import Final
from uuid import UUID

import psycopg
from kit import Bench
from machine import busy_seconds
from psycopg.types.json import Jsonb
from queues import OURS
from slices import measure_in_turn
from tables import Connection, number_of, settle, together, wait_until
from work import Work

RUNNERS: Final = 4
TENANTS: Final = 1000
UNREACHED: Final = "1000000/s"
RELEASES: Final = "select coalesce(sum(releases), 0) from mdm.aa_job"


def rates(bench: Bench) -> None:
    """Backlogs at their rates, a tenant beside another's backlog, and rates that are never reached."""
    seconds = 5 if bench.quick else 20
    _backlog(bench, "max_rate 20/s", {"max_rate": "20/s"}, per_second=20, tenants=1, seconds=seconds)
    _backlog(bench, "max_rate 1000/s", {"max_rate": "1000/s"}, per_second=1000, tenants=1, seconds=seconds)
    each = {"max_rate_per_tenant": "1/s"}
    _backlog(bench, f"{TENANTS:,} tenants at 1/s", each, per_second=1, tenants=TENANTS, seconds=seconds)
    _neighbour(bench, 20_000 if bench.quick else 100_000, seconds)
    _unreached(bench)


def _backlog(
    bench: Bench, what: str, settings: Mapping[str, str], *, per_second: int, tenants: int, seconds: int
) -> None:
    """Let the runners work on more jobs than the rate allows. The payload's t is the number of the tenant."""
    with _database(bench, settings, tenants) as (dsn, conn):
        _enqueue(conn, [tenant for _ in range(per_second * (seconds + 5)) for tenant in range(tenants)])
        settle(conn)
        with _runners(bench, dsn):
            wait_until(lambda: bench.started() > 0, 60, "the start of the first job")
            sleep(2)  # the first burst is not part of the rate
            began, cpu = time(), busy_seconds()
            sleep(seconds)
            ended, cpu = time(), busy_seconds() - cpu
            releases = number_of(conn, RELEASES)
    by_tenant = defaultdict(list)
    for tenant, at in bench.starts():
        by_tenant[tenant].append(at)
    used = sum(began <= at < ended for _, at in bench.starts()) / (ended - began)
    burst = max(_largest_burst(starts, per_second) for starts in by_tenant.values())
    what = f"{RUNNERS} runners, {what}"
    bench.report("rates", what, used, "jobs/s", per_second * tenants, "the rate")
    bench.report("rates", f"{what}: largest burst", burst, "jobs", per_second, "one second of the rate")
    bench.report("rates", f"{what}: claimed and released", releases, "jobs")
    bench.report("rates", f"{what}: CPU of the machine", cpu / (ended - began), "cores")


def _neighbour(bench: Bench, jobs: int, seconds: int) -> None:
    """One tenant's wait alone, and from the moment when the runners first meet the backlog of another."""
    waits = {}
    for backlog in (0, jobs):
        with _database(bench, {"max_rate_per_tenant": "50/s"}, 2) as (dsn, conn):
            _enqueue(conn, [0] * backlog)
            settle(conn)
            with _runners(bench, dsn):
                for _ in range(20 * seconds):
                    conn.execute("select mdm.enqueue_job('noop', %s, %s)", (Jsonb({"t": time()}), _tenant_id(1)))
                    sleep(0.05)
                wait_until(lambda: sum(asked > 0 for asked, _ in bench.starts()) >= 20 * seconds, 60, "the last start")
        waits[backlog] = [at - asked for asked, at in bench.starts() if asked]
    what = f"a tenant beside {jobs:,} waiting jobs, enqueue to start"
    bench.times("rates", what, waits[jobs], 50, 95, 100, of=waits[0], limit="without them")


def _unreached(bench: Bench) -> None:
    plain = Work(name="no rate")
    works = (
        replace(plain, name="max_rate", max_rate=UNREACHED),
        plain,
        replace(plain, name="max_rate_per_tenant", max_rate_per_tenant=UNREACHED, jobs_per_tenant=plain.jobs // 10),
    )
    queues = {work.name: replace(OURS, work=work) for work in works}
    results = measure_in_turn(bench, "rates", list(queues.values()))
    speeds = {name: results[queue].rates for name, queue in queues.items()}
    for name in ("max_rate", "max_rate_per_tenant"):
        bench.compare("rates", f"no-op jobs, {name} not reached", speeds[name], "jobs/s", speeds["no rate"], "no rate")


def _largest_burst(starts: Sequence[float], per_second: float) -> float:
    """Return the most by which the starts in any period exceed what the rate allows in it."""
    first = min(starts)
    largest, lowest = 0.0, inf
    for number, at in enumerate(sorted(starts)):
        ahead = number - per_second * (at - first)
        lowest = min(lowest, ahead)
        largest = max(largest, ahead - lowest + 1)
    return largest


@contextmanager
def _database(bench: Bench, settings: Mapping[str, str], tenants: int) -> Iterator[tuple[str, Connection]]:
    with bench.database() as dsn, psycopg.connect(dsn, autocommit=True) as conn:
        conn.execute("select mdm.set_job_kind('noop', %s)", (Jsonb(settings),))
        conn.execute("insert into mdm.aa_tenant (id) select unnest(%s)", ([_tenant_id(n) for n in range(tenants)],))
        yield dsn, conn


@contextmanager
def _runners(bench: Bench, dsn: str) -> Iterator[None]:
    with ExitStack() as stack:
        with together(dsn, RUNNERS):
            for _ in range(RUNNERS):
                stack.enter_context(bench.runner(dsn))
        yield


def _enqueue(conn: Connection, tenants: Sequence[int]) -> None:
    """Enqueue a job for each of these tenants."""
    jobs = [{"job_kind": "noop", "payload": {"t": n}, "tenant_id": str(_tenant_id(n))} for n in tenants]
    for first in range(0, len(jobs), 1000):
        conn.execute("select count(*) from mdm.enqueue_jobs(%s)", (Jsonb(jobs[first : first + 1000]),))


def _tenant_id(number: int) -> UUID:
    return UUID(int=1 + number)
