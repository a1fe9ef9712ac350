"""What the handlers of the Python peers do: the same as benchhandlers.py, for the workload in BENCH_WORK."""

import asyncio
import json
import os
import sys
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from time import perf_counter, sleep
from typing import Final

from ormwork import Transaction, with_django, with_sqlalchemy
from records import Records

WORK: Final = json.loads(os.environ["BENCH_WORK"])
HANDLER: Final[str] = WORK["handler"]
WAIT_SECONDS: Final = 0.02
records: Final = cache(Records)  # opened in the process that runs the job
threads: Final = ThreadPoolExecutor(WORK["concurrency"])  # in which async workers call an ORM


@cache
def orm_transaction() -> Transaction:
    return with_django() if WORK["orm"] == "django" else with_sqlalchemy(WORK["concurrency"])


def run(n: int) -> dict[str, int] | None:
    _start(n, 0)
    if WORK["orm"]:
        orm_transaction()(n, None)
    if HANDLER == "wait":
        sleep(WAIT_SECONDS)
    return {"n": n} if HANDLER == "result" else None


async def run_async(n: int = 0, t: float = 0) -> None:
    if WORK["orm"]:
        await asyncio.get_running_loop().run_in_executor(threads, run, n)
        return
    _start(n, t)
    if HANDLER == "wait":
        await asyncio.sleep(WAIT_SECONDS)
    elif HANDLER == "noop_async":
        await asyncio.sleep(0)


async def print_seconds(action: Awaitable[None]) -> None:
    began = perf_counter()
    await action
    print(perf_counter() - began)


def concurrency(preferred: int) -> int:
    """Jobs that wait get the same number of workers everywhere; otherwise each peer has its own setting."""
    return int(WORK["concurrency"]) if HANDLER == "wait" else preferred


def _start(n: int, t: float) -> None:
    records().add(float(t))
    if HANDLER == "flaky" and n % 10 == 0:
        raise ValueError("provider is down")


if WORK["orm"] and sys.argv[1:] == ["worker"]:
    orm_transaction()  # before several threads ask for it at once
