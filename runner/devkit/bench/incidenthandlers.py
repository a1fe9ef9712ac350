"""The handlers of the scenario `incidents`. Only `limited`, `freeze` and the tenants' kinds change a default."""

import asyncio
import ctypes
import os
import signal
from dataclasses import dataclass
from time import sleep, time

from jobrunner import BulkContext, Context, Jobs, RateLimited

jobs = Jobs()


@dataclass
class Nap:
    seconds: float


def _record(seconds: float, count: int = 1) -> None:
    """Log work that has just been finished. Interrupted work leaves no record."""
    with open(os.environ["BENCH_WORK"], "a", encoding="ascii") as log:
        log.write(f"{time() - seconds} {time()} {count}\n")


def nap(seconds: float) -> None:
    sleep(seconds)
    _record(seconds)


jobs.handler(name="plain")(nap)
jobs.handler(name="limited", max_running_per_tenant=2)(nap)
child = jobs.handler(name="child", fair=True)(nap)


@jobs.handler(name="async")
async def nap_async(seconds: float) -> None:
    await asyncio.sleep(seconds)
    _record(seconds)


@jobs.bulk(Nap, size=50)
def bulk(ctx: BulkContext, naps: list[Nap]) -> None:
    sleep(naps[0].seconds)
    _record(naps[0].seconds, len(naps))


@jobs.handler(priority=1)
def urgent() -> None:
    pass


@jobs.handler
def poison() -> None:
    sleep(0.5)
    os.kill(os.getpid(), signal.SIGKILL)


@jobs.handler(timeout="5s")
def freeze() -> None:
    ctypes.PyDLL(None).sleep(3600)  # holds the GIL, and uses no CPU that would give it away


@jobs.handler(fair=True)
def parent(ctx: Context, children: int) -> None:
    ctx.wait("children", [child.new(seconds=0.2) for _ in range(children)])


@jobs.handler(priority=200)
def digest() -> None:
    sleep(0.1)


@jobs.handler(max_rate="10/s")
def call_provider(is_refused: bool = False) -> None:
    if is_refused:
        raise RateLimited(1)
