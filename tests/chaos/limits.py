"""Two kinds share a limit and lock keys, and cool down, while a runner is killed and the server crashes."""

from collections.abc import Iterable
from contextlib import suppress
from itertools import accumulate, cycle, islice
from time import sleep
from typing import Final, NamedTuple
from uuid import UUID

from chaos.verdict import judge
from chaos.world import Connection, World, crash, recover_of, register, restart
from factories.jobs import enqueue, make_tenant, value
from factories.limits import largest_burst, share_limit
from runnerkit import KILL, TERM, eventually

KINDS: Final = {"l_first": "provider", "l_second": "provider"}
PER_SECOND: Final = 30
BURST: Final = 15
JITTER_SECONDS: Final = 0.2  # between a runner's check of a job's deadline and the handler's look at the clock
RUNNING: Final = 5
RUNNING_PER_TENANT: Final = 3
RUNNING_PER_KEY: Final = 2
PER_KEY_AND_SECOND: Final = 8
BURST_PER_KEY: Final = 3
SHOPS: Final = ("account", "north", "south")  # the lock keys
TENANTS: Final = 3
COOL_DOWN_SECONDS: Final = 2.5
COOL_DOWNS: Final = "select count(*) from mdm.aa_job_cool_down where starts_with(limit_name, 'provider')"
UNFINISHED: Final = "select count(*) from mdm.aa_job where job_kind = any(%s) and completed_at is null"
# A claim sees a cool-down only once that has committed.
CLAIMED_IN_COOL_DOWN: Final = """
    select count(*)
    from mdm.aa_job j
    join mdm.aa_job_cool_down c on (not c.per_tenant or c.tenant_id = j.tenant_id)
      and c.limit_name in ('provider', 'provider ' || j.lock_key)
    where j.job_kind = any(%s) and j.claimed_at > c.started_at + interval '1 second' and j.claimed_at < c.ends_at
"""


class Call(NamedTuple):
    tenant: UUID
    shop: str
    began: float
    ended: float


def run(world: World, conn: Connection) -> None:
    """By the handlers' clocks every limit holds, and a cool-down outlasts the crash."""
    register(conn, *KINDS, max_running_per_lock_key=RUNNING_PER_KEY)
    slots = {"max_running": RUNNING, "max_running_per_tenant": RUNNING_PER_TENANT}
    share_limit(conn, "provider", *KINDS, max_rate=f"{PER_SECOND}/s", burst=BURST, **slots)
    share_limit(conn, "provider", max_rate_per_lock_key=f"{PER_KEY_AND_SECOND}/s", burst_per_lock_key=BURST_PER_KEY)
    tenants = [make_tenant(conn) for _ in range(TENANTS)]
    first, second = KINDS
    runners = [world.runner(kinds, "--concurrency", "4") for kinds in ([first, second], [first], [second])]
    eventually(lambda: all(runner.events("runner_started") for runner in runners))
    _fill_lock_key(world, conn, tenants[0])
    with conn.transaction():
        for number in range((4 if world.quick else 12) * PER_SECOND):
            key = ("account", None, SHOPS[1 + number // 6 % 2])[number % TENANTS]
            payload = {"shop": key} if key else {}
            enqueue(conn, (first, second)[number % 2], payload, tenant_id=tenants[number % TENANTS], lock_key=key)

    sleep(1)
    _refuse(conn, first, tenants[1], per_tenant=True)
    _refuse(conn, second, tenants[2], "north", per_lock_key=True)
    runners[0].signal(KILL)
    runners[0].end()
    recover_of(conn, [runners[0].pid])
    sleep(1.5)
    _refuse(conn, second, tenants[2], per_tenant=False)
    crash(world.server)
    restart(world.server)
    with world.connect() as back:
        recover_of(back, [runners[0].pid])
        eventually(lambda: value(back, UNFINISHED, list(KINDS)) == 0)
        judge(world, back, KINDS)
        world.expect(value(back, COOL_DOWNS) == 3, "the crash has lost a cool-down")
        early = value(back, CLAIMED_IN_COOL_DOWN, list(KINDS))
        world.expect(early == 0, f"{early} jobs were claimed during a cool-down")
    for runner in runners[1:]:
        runner.signal(TERM)
        world.expect(runner.end() == 0, f"a runner: {runner.log[-300:]}")
    for runner in runners:
        runner.close()
    _judge_calls(world, tenants)


def _fill_lock_key(world: World, conn: Connection, tenant: UUID) -> None:
    """Hold the calls of a lock key until all its slots are taken, and offer it one more job meanwhile.

    The key's rate spaces the later calls further apart than they last, so those overlap only by chance.
    """
    hold = world.marks / "hold-provider"
    hold.touch()
    for kind in islice(cycle(KINDS), RUNNING_PER_KEY + 1):
        enqueue(conn, kind, {"shop": "account"}, tenant_id=tenant, lock_key="account")
    with suppress(AssertionError):  # _judge_calls reports it
        eventually(lambda: len(list(world.marks.glob("calling-*"))) >= RUNNING_PER_KEY, seconds=30)
    sleep(0.5)  # in which the last job must not start
    hold.unlink()
    eventually(lambda: value(conn, UNFINISHED, list(KINDS)) == 0)


def _refuse(conn: Connection, kind: str, tenant: UUID, lock_key: str | None = None, **scope: bool) -> None:
    """Let the provider refuse a call, and wait until the cool-down has begun."""
    before = value(conn, COOL_DOWNS)
    payload = {"retry_after": COOL_DOWN_SECONDS, "scope": scope, "shop": lock_key or "-"}
    enqueue(conn, kind, payload, tenant_id=tenant, lock_key=lock_key, priority=0)
    eventually(lambda: value(conn, COOL_DOWNS) > before)


def _judge_calls(world: World, tenants: list[UUID]) -> None:
    lines = map(str.split, (world.marks / "calls").read_text().splitlines())
    calls = [Call(UUID(tenant), shop, float(began), float(ended)) for tenant, shop, began, ended in lines]
    keyed, *others = (_peak(call for call in calls if call.tenant == tenant) for tenant in tenants)
    burst = largest_burst([call.began for call in calls], PER_SECOND)
    starts_of_shops = [[call.began for call in calls if call.shop == shop] for shop in SHOPS]
    key_burst = max(largest_burst(starts, PER_KEY_AND_SECOND) for starts in starts_of_shops)
    found = {
        "burst": (burst, BURST + JITTER_SECONDS * PER_SECOND),
        "burst_per_lock_key": (key_burst, BURST_PER_KEY + JITTER_SECONDS * PER_KEY_AND_SECOND),
        "max_running": (_peak(calls), RUNNING),
        "max_running_per_tenant": (max(others), RUNNING_PER_TENANT),
        "max_running_per_lock_key": (keyed, RUNNING_PER_KEY),
    }
    for name, (peak, limit) in found.items():
        print(f"  {name}: {peak:.3g} of {limit:.3g}", flush=True)
        world.expect(peak <= limit, f"{name} was exceeded: {peak:.3g} of {limit:.3g}")
    world.expect(keyed > 1, "the jobs of the lock key never ran together")


def _peak(calls: Iterable[Call]) -> int:
    """Return the most calls that were in progress at once."""
    changes = sorted(change for call in calls for change in ((call.began, 1), (call.ended, -1)))
    return max(accumulate(step for _, step in changes))
