"""The measured workflows. A parent records 0 whenever it starts, and its children's total when it ends."""

import random
from time import sleep, time

from benchhandlers import record

from jobrunner import Context, Jobs

jobs = Jobs()


@jobs.handler
def increment(n: int) -> int:
    return n + 1


@jobs.handler
def chain(ctx: Context, children: int) -> None:
    record()
    total = 0
    for place in range(children):
        total = ctx.wait(f"child-{place}", increment.new(total))
    record(total)


@jobs.handler
def fan_out(ctx: Context, children: int) -> None:
    record()
    record(sum(ctx.wait("children", [increment.new(0) for _ in range(children)])))


@jobs.handler
def clock() -> float:
    sleep(random.uniform(0.02, 0.08))  # until the runner is idle again
    return time()


@jobs.handler
def resume(ctx: Context) -> float:
    """Record when the child returned, and when its result arrived. Return when this run started."""
    started_at = time()
    record(ctx.wait("child", clock.new()))
    return started_at
