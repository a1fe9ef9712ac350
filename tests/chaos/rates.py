"""Runners share a kind's rate and its tenants' rates, while one of them is killed and the server crashes."""

from time import sleep, time
from typing import Final

from chaos.verdict import judge
from chaos.world import Connection, World, crash, recover_of, register, restart, states
from factories.jobs import enqueue, make_tenant
from factories.limits import largest_burst
from runnerkit import KILL, TERM, eventually

KIND: Final = "rated"
PER_SECOND: Final = 50
TENANT_PER_SECOND: Final = 20
TENANTS: Final = 3
PHASE_SECONDS: Final = 2


def run(world: World, conn: Connection) -> None:
    """By the handlers' clocks, a killed runner leaks nothing and a crash at most one burst."""
    register(conn, KIND, max_rate=f"{PER_SECOND}/s", max_rate_per_tenant=f"{TENANT_PER_SECOND}/s")
    jobs = (2 * PHASE_SECONDS + (3 if world.quick else 10)) * PER_SECOND
    tenants = [make_tenant(conn) for _ in range(TENANTS)]
    runners = [world.runner([KIND], "--concurrency", "4") for _ in range(3)]
    eventually(lambda: all(runner.events("runner_started") for runner in runners))
    with conn.transaction():
        for number in range(jobs):
            enqueue(conn, KIND, tenant_id=tenants[number % TENANTS])

    sleep(PHASE_SECONDS)
    runners[0].signal(KILL)
    sleep(PHASE_SECONDS)
    crashed_at = time()
    crash(world.server)
    restart(world.server)
    with world.connect() as back:
        recover_of(back, [runners[0].pid])
        eventually(lambda: states(back, KIND) == {"done": jobs})
        judge(world, back, {KIND: "timed"})
    for runner in runners[1:]:
        runner.signal(TERM)
        world.expect(runner.end() == 0, f"a runner: {runner.log[-300:]}")
    for runner in runners:
        runner.close()

    starts = [line.split() for line in (world.marks / "starts").read_text().splitlines()]
    buckets = {"the kind": (PER_SECOND, [float(at) for _, at in starts])}
    for number, tenant in enumerate(tenants):
        buckets[f"tenant {number}"] = (TENANT_PER_SECOND, [float(at) for of, at in starts if of == str(tenant)])
    for name, (rate, times) in buckets.items():
        before = largest_burst([at for at in times if at < crashed_at], rate)
        overall = largest_burst(times, rate)
        print(f"  {name}, {rate}/s: largest burst {before:.1f} before the crash, {overall:.1f} in all", flush=True)
        world.expect(before <= rate, f"{name}: a burst of {before:.1f} at {rate}/s")
        world.expect(overall <= 2 * rate, f"{name}: the crash leaked more than one burst: {overall:.1f} at {rate}/s")
