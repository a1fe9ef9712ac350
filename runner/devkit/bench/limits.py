"""Shared limits, the limits of lock keys, and cool-downs, by the handlers' clocks."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from random import Random
from time import perf_counter, sleep, time
from typing import Final, NamedTuple
from uuid import UUID

import psycopg
from kit import Bench
from machine import busy_seconds
from psycopg.types.json import Jsonb
from tables import Connection, number_of, settle, together, wait_until

MEMBERS: Final = ("a", "b", "c")
FOUR_RUNNERS: Final = ["a,b,c"] * 4
TENANTS: Final = [UUID(int=1 + number) for number in range(1000)]
UNPARKED: Final = (
    "select count(*) from mdm.aa_job where status = 'pending' and due_at is null and tenant_id is not null"
)
COOL_DOWNS: Final = "select count(*) from mdm.aa_job_cool_down"
KEY_RATE: Final = 2  # a second, which is also the default burst
RATE_PER_KEY: Final = {"max_rate_per_lock_key": f"{KEY_RATE}/s"}
TEN_PER_KEY: Final = {"max_running_per_lock_key": 10}
CLAIM: Final = "select array_agg(id), array_agg(lease_no) from mdm.claim_job('bench', '{a}', null, %s, '{}')"
END_TEN_TIMERS: Final = """
    update mdm.aa_job_bucket
    set tokens = 1, tokens_at = now(), wake_at = now()
    where name in (select name from mdm.aa_job_bucket where wake_at > now() order by md5(name) limit 10)
"""


class BusyCase(NamedTuple):
    """A shared limit, and the runner that serves one of its members besides another kind."""

    setting: str
    size: int | str
    priority: int
    workers: int
    other_seconds: tuple[float, float]


BUSY_CASES: Final = (
    BusyCase("max_running", 8, priority=100, workers=1, other_seconds=(4, 4)),
    BusyCase("max_running", 8, priority=100, workers=8, other_seconds=(10, 40)),
    BusyCase("max_rate", "2/s", priority=1, workers=1, other_seconds=(11, 11)),
    BusyCase("max_running_per_tenant", 2, priority=1, workers=1, other_seconds=(2, 2)),
    BusyCase("max_running_per_tenant", 2, priority=1, workers=8, other_seconds=(3, 15)),
)


def limits(bench: Bench) -> None:
    """A provider's window, members on separate runners, many tenants, a lock key for three, cool-downs, keys' rates."""
    parts = [part for part in PARTS if part in bench.options.workloads] or PARTS
    for part in parts:
        PARTS[part](bench)


def _provider(bench: Bench) -> None:
    """The provider accepts 10 calls in any second. The settings are those of the guide."""
    allowed, calls = 10, 20 if bench.quick else 120
    with _database(bench, shared={"max_rate": "9/s", "burst": 1}) as (dsn, conn):
        _enqueue(conn, (_job(MEMBERS[number % 3]) for number in range(calls)))
        with _runners(bench, dsn, FOUR_RUNNERS):
            wait_until(lambda: bench.started() >= calls, 60, "the last call")
    starts = sorted(at for _, at in bench.starts())
    accepted: list[float] = []
    for at in starts:
        if len(accepted) < allowed or at - accepted[-allowed] >= 1:
            accepted.append(at)
    what = f"three kinds, a provider that accepts {allowed} in any second"
    bench.report("limits", f"{what}: 429s in {calls} calls", calls - len(accepted), "calls")
    bench.report("limits", what, (calls - 1) / (starts[-1] - starts[0]), "jobs/s", allowed, "the provider's limit")


def _members(bench: Bench) -> None:
    """Three runners serve the member with the older backlog, and one the other. Every limit allows 20 jobs a second."""
    per_second, seconds = 20, 2 if bench.quick else 6
    forms: list[tuple[dict[str, object], float]] = [
        ({"max_rate": "20/s"}, 0),
        ({"max_running": 2}, 0.1),
        ({"max_rate_per_tenant": "20/s"}, 0),
        ({"max_running_per_tenant": 2}, 0.1),
    ]
    for settings, job_seconds in forms[: 1 if bench.quick else None]:
        with _database(bench, shared=settings) as (dsn, conn):
            _enqueue(conn, (_job(kind, t=t, seconds=job_seconds) for t, kind in enumerate("ab") for _ in range(500)))
            with _runners(bench, dsn, ["a", "a", "a", "b"]):
                began, ended, _ = _watch(bench, seconds)
        for t, runners in enumerate(("three runners", "one runner")):
            rate = sum(member == t and began <= at < ended for member, at in bench.starts()) / (ended - began)
            what = f"two members under {next(iter(settings))}, the one on {runners}"
            bench.report("limits", what, rate, "jobs/s", per_second, "the limit")


def _busy_member(bench: Bench) -> None:
    """One runner serves the member `a`. Another serves the member `b`, and slow jobs of `c`, which has no limit."""
    job_seconds, seconds = 0.3, 2 if bench.quick else 45
    for case in BUSY_CASES[: 1 if bench.quick else None]:
        lengths = Random(0)
        with _database(bench, shared={case.setting: case.size}) as (dsn, conn):
            conn.execute("select mdm.set_job_kind('b', %s)", (Jsonb({"priority": case.priority}),))
            conn.execute("select mdm.set_job_kind('c', %s)", (Jsonb({"shared_limit": None}),))
            _enqueue(conn, (_job(kind, t=t, seconds=job_seconds) for t, kind in enumerate("ab") for _ in range(2000)))
            _enqueue(conn, (_job("c", t=2, seconds=lengths.uniform(*case.other_seconds)) for _ in range(1000)))
            runner = partial(bench.runner, dsn, "--grace", "0", "--concurrency", handlers="limithandlers")
            with runner("8", kinds="a"):
                wait_until(lambda: bench.started() > 0, 60, "the start of the first job")
                with runner(str(case.workers), kinds="b,c"):
                    began, ended, _ = _watch(bench, seconds)
        a, b, c = (sum(t == kind and began <= at < ended for t, at in bench.starts()) for kind in range(3))
        allowed = case.size / job_seconds if isinstance(case.size, int) else float(case.size.removesuffix("/s"))
        what = f"{case.setting}={case.size}, {case.workers} busy with jobs of up to {case.other_seconds[1]} s"
        bench.report("limits", what, (a + b) / (ended - began), "jobs/s", allowed, "the limit")
        bench.report("limits", f"{what}: the busy runner's member, of {a + b} starts", b, "jobs")
        bench.report("limits", f"{what}: its other kind", c, "jobs")


def _tenants(bench: Bench) -> None:
    """The runners first park the backlog, and are then measured. The faster rate can be too much for the machine."""
    tenants, seconds = (TENANTS[:100], 2) if bench.quick else (TENANTS, 8)

    def measure(kinds: Sequence[str], per_minute: int) -> tuple[float, float]:
        rate = {"max_rate_per_tenant": f"{per_minute}/m"}
        with _database(bench, **{"shared" if len(kinds) > 1 else "own": rate}) as (dsn, conn):
            _enqueue(conn, (_job(kinds[n % len(kinds)], tenant) for n in range(24) for tenant in tenants))
            with _runners(bench, dsn, FOUR_RUNNERS):
                while number_of(conn, UNPARKED) > len(tenants):
                    sleep(0.5)
                began, ended, cpu = _watch(bench, seconds)
        return sum(began <= at < ended for _, at in bench.starts()) / (ended - began), cpu / (ended - began)

    for per_minute in (15, 60)[1 if bench.quick else 0 :]:
        results = bench.alternate({kinds: partial(measure, kinds, per_minute) for kinds in (MEMBERS[:1], MEMBERS)})
        (one_rates, one_cpus), (rates, cpus) = (zip(*each, strict=True) for each in results.values())
        what = f"{len(tenants):,} tenants at {per_minute}/m over three kinds"
        bench.report("limits", what, rates, "jobs/s", one_rates, "one kind")
        bench.report("limits", f"{what}: CPU of the machine", cpus, "cores", one_cpus, "one kind")


def _lock_key(bench: Bench) -> None:
    long, short = (1, 0.05) if bench.quick else (8, 0.5)
    with _database(bench, own={"max_running_per_lock_key": 3}) as (dsn, conn):
        _enqueue(conn, (_job("a", lock_key="k", t=length, seconds=length) for length in [long, *[short] * 29]))
        with _runners(bench, dsn, FOUR_RUNNERS):
            wait_until(
                lambda: number_of(conn, "select count(completed_at) from mdm.aa_job where job_kind = 'a'") == 30,
                60,
                "the end",
            )
    took = max(at + length for length, at in bench.starts()) - min(at for _, at in bench.starts())
    bench.report(
        "limits", f"three at a time on a key: a job of {long} s, then 29 of {short} s", took, "s", long, "ideal"
    )


def _last_start(bench: Bench) -> None:
    """A 429 in the middle of a backlog, when the runners have prefetched jobs."""
    for job_seconds, backlog in [(0.2, 2_000), (0, 60_000)][: 1 if bench.quick else None]:
        with _database(bench, shared={}) as (dsn, conn):
            _enqueue(conn, (_job(MEMBERS[number % 3], seconds=job_seconds) for number in range(backlog)))
            with _runners(bench, dsn, FOUR_RUNNERS):
                _watch(bench, 1, warm_up_seconds=0)
                _enqueue(conn, [{**_job("a", t=1, throttles="kind"), "priority": 0}], settles=False)
                wait_until(lambda: number_of(conn, COOL_DOWNS) > 0, 60, "the cool-down")
                sleep(3)
        if bench.started() > backlog:
            raise SystemExit("bench: the backlog ended before the cool-down began")
        [throttled_at] = [at for t, at in bench.starts() if t]
        last = max(at for _, at in bench.starts()) - throttled_at
        bench.report("limits", f"jobs of {job_seconds} s: last start after a 429", last, "s")


def _neighbour(bench: Bench) -> None:
    """A kind without any limit. The other tenant's jobs arrive from the moment when the cool-down begins."""
    backlog, others = (5_000, 20) if bench.quick else (100_000, 200)
    with _database(bench) as (dsn, conn):
        _enqueue(conn, (_job("a", TENANTS[0], throttles="tenant") for _ in range(backlog)))
        with _runners(bench, dsn, FOUR_RUNNERS):
            wait_until(lambda: number_of(conn, COOL_DOWNS) > 0, 60, "the cool-down")
            for _ in range(others):
                _enqueue(conn, [_job("a", TENANTS[1], t=time())], settles=False)
                sleep(0.05)
            wait_until(lambda: sum(asked > 0 for asked, _ in bench.starts()) >= others, 60, "the last start")
    waits = [at - asked for asked, at in bench.starts() if asked]
    bench.times("limits", f"a tenant beside {backlog:,} jobs that cool down, enqueue to start", waits, 50, 100)


def _key_rates(bench: Bench) -> None:
    """Four keys of one tenant have backlogs. After a while, the provider throttles the first for an hour."""
    keys, seconds = 4, 2 if bench.quick else 15
    with _database(bench, RATE_PER_KEY, TEN_PER_KEY) as (dsn, conn):
        _enqueue(conn, (_job(MEMBERS[n % 3], lock_key=f"shop {t}", t=t) for n in range(200) for t in range(keys)))
        with _runners(bench, dsn, FOUR_RUNNERS):
            together_period = _watch(bench, seconds)[:2]
            _enqueue(conn, [{**_job("a", lock_key="shop 0", t=0, throttles="key"), "priority": 0}], settles=False)
            wait_until(lambda: number_of(conn, COOL_DOWNS) > 0, 60, "the cool-down")
            cooling_period = _watch(bench, seconds, warm_up_seconds=0)[:2]
    starts = [sorted(at for t, at in bench.starts() if t == key) for key in range(keys)]

    def rate(of_keys: Sequence[Sequence[float]], began: float, ended: float) -> float:
        return sum(began <= at < ended for own in of_keys for at in own) / (ended - began)

    burst = max(
        last - first + 1 - KEY_RATE * (own[last] - own[first])
        for own in starts
        for last in range(len(own))
        for first in range(last + 1)
    )
    what = f"four keys at {KEY_RATE}/s"
    bench.report("limits", what, rate(starts, *together_period), "jobs/s", keys * KEY_RATE, "the limit")
    bench.report("limits", f"{what}: the largest burst of a key", burst, "jobs", KEY_RATE, "the limit")
    others = rate(starts[1:], *cooling_period)
    bench.report("limits", f"{what}: three while one cools down", others, "jobs/s", 3 * KEY_RATE, "the limit")


def _quiet_key(bench: Bench) -> None:
    """The quiet keys' jobs arrive from the moment when the backlog has committed, so while it is being parked."""
    backlog, others = (2_000, 10) if bench.quick else (20_000, 100)
    with _database(bench, RATE_PER_KEY, TEN_PER_KEY) as (dsn, conn), _runners(bench, dsn, FOUR_RUNNERS):
        _enqueue(conn, (_job("a", lock_key="busy") for _ in range(backlog)), settles=False)
        for number in range(others):
            _enqueue(conn, [_job("a", lock_key=f"quiet {number}", t=time())], settles=False)
            sleep(0.05)
        wait_until(lambda: sum(asked > 0 for asked, _ in bench.starts()) >= others, 60, "the last start")
    waits = [at - asked for asked, at in bench.starts() if asked]
    bench.times("limits", f"a quiet key beside {backlog:,} jobs on another, enqueue to start", waits, 50, 100)


def _many_keys(bench: Bench) -> None:
    """Every key has a job that waits for a token. Each measured claim finds the tokens of ten keys."""
    few, many = 200, 400 if bench.quick else 10_000

    def run_batch(conn: Connection, size: int) -> float | None:
        began = perf_counter()
        [(job_ids, lease_nos)] = conn.execute(CLAIM, (size,))
        took = perf_counter() - began
        if job_ids is None:
            return None
        conn.execute("select mdm.finish_jobs(%s, %s)", (job_ids, lease_nos))
        return took

    def measure(keys: int) -> list[float]:
        with _database(bench, shared={"max_rate_per_lock_key": "1/h"}) as (_, conn):
            _enqueue(conn, (_job("a", lock_key=f"shop {key}") for key in range(keys) for _ in range(2)))
            while run_batch(conn, 500) or number_of(conn, UNPARKED):
                pass
            conn.execute("delete from mdm.aa_job_wake_up")
            settle(conn)
            times = []
            for _ in range(few // 10):
                conn.execute(END_TEN_TIMERS)
                took = run_batch(conn, 10)
                if took is None:
                    raise SystemExit("bench: a claim found no job although ten keys had a token")
                times.append(1000 * took)
        return times

    results = bench.alternate({keys: partial(measure, keys) for keys in (few, many)})
    of_few, of_many = ([took for run in runs for took in run] for runs in results.values())
    bench.report("limits", f"a claim of ten among {many:,} keys that wait", of_many, "ms", of_few, f"{few} keys")


def _watch(bench: Bench, seconds: float, warm_up_seconds: float = 1) -> tuple[float, float, float]:
    """Let the runners work. Return the start and end of the period after the first burst, and its CPU seconds."""
    wait_until(lambda: bench.started() > 0, 60, "the start of the first job")
    sleep(warm_up_seconds)
    began, cpu = time(), busy_seconds()
    sleep(seconds)
    return began, time(), busy_seconds() - cpu


@contextmanager
def _database(
    bench: Bench, shared: Mapping[str, object] | None = None, own: Mapping[str, object] | None = None
) -> Iterator[tuple[str, Connection]]:
    """A database whose three kinds have these settings of their own, and share a limit unless that is None."""
    with bench.database() as dsn, psycopg.connect(dsn, autocommit=True) as conn:
        settings = dict(own or {})
        if shared is not None:
            conn.execute("select mdm.set_shared_limit('provider', %s)", (Jsonb(shared),))
            settings["shared_limit"] = "provider"
        for kind in MEMBERS:
            conn.execute("select mdm.set_job_kind(%s, %s)", (kind, Jsonb(settings)))
        conn.execute("insert into mdm.aa_tenant (id) select unnest(%s)", (TENANTS,))
        yield dsn, conn


@contextmanager
def _runners(bench: Bench, dsn: str, kinds_of_each: Sequence[str]) -> Iterator[None]:
    with ExitStack() as stack:
        with together(dsn, len(kinds_of_each)):
            for kinds in kinds_of_each:
                stack.enter_context(bench.runner(dsn, kinds=kinds, handlers="limithandlers"))
        yield


def _job(kind: str, tenant: UUID = TENANTS[0], lock_key: str | None = None, **payload: object) -> dict[str, object]:
    return {"job_kind": kind, "tenant_id": str(tenant), "lock_key": lock_key, "payload": payload}


def _enqueue(conn: Connection, jobs: Iterable[Mapping[str, object]], *, settles: bool = True) -> None:
    conn.execute("select count(*) from mdm.enqueue_jobs(%s)", (Jsonb(list(jobs)),))
    if settles:
        settle(conn)


PARTS: Final = {
    "provider": _provider,
    "members": _members,
    "busy-member": _busy_member,
    "tenants": _tenants,
    "lock-key": _lock_key,
    "last-start": _last_start,
    "neighbour": _neighbour,
    "key-rates": _key_rates,
    "quiet-key": _quiet_key,
    "many-keys": _many_keys,
}
