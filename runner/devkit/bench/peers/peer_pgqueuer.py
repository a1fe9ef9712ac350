"""pgqueuer: setup | bulk N | send N | worker. Needs pgqueuer, asyncpg and uvloop; BENCH_DSN is the database."""

import asyncio
import json
import os
import signal
import sys
from datetime import timedelta
from typing import Any, Final

import asyncpg
import uvloop
from peerwork import WORK, print_seconds, run_async
from pgqueuer import PgQueuer
from pgqueuer.db import AsyncpgDriver
from pgqueuer.queries import Queries

DSN: Final = os.environ["BENCH_DSN"]
DEQUEUERS: Final = 2
BATCH: Final = 100
MAX_TASKS: Final = 2 * BATCH if WORK["bounded"] else None  # of each dequeuer; it accepts no less


async def bulk(queries: Any, jobs: int) -> None:
    """Enqueue so many jobs."""
    for done in range(0, jobs, 1000):
        size = min(1000, jobs - done)
        await queries.enqueue(["noop"] * size, [b'{"n": %d}' % n for n in range(done, done + size)], [0] * size)


async def send(queries: Any, jobs: int) -> None:
    """Enqueue so many jobs, one at a time."""
    for n in range(jobs):
        await queries.enqueue("noop", b'{"n": %d}' % n)


async def dequeuer(pool: Any) -> Any:
    """Make one that takes jobs in batches."""
    made = PgQueuer(AsyncpgDriver(await asyncpg.connect(DSN)))

    @made.entrypoint("noop", concurrency_limit=WORK["max_running"] or 0)
    async def noop(job: Any) -> None:
        payload = json.loads(job.payload)
        await run_async(**payload)
        if WORK["writes"] and not WORK["orm"]:
            await pool.execute("insert into bench_effect values ($1)", payload["n"])

    return made


async def work() -> None:
    """Work until SIGTERM."""
    pool = await asyncpg.create_pool(DSN, min_size=0, max_size=16)
    dequeuers = [await dequeuer(pool) for _ in range(DEQUEUERS)]

    def stop() -> None:
        for each in dequeuers:
            each.shutdown.set()

    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop)
    settings = {"batch_size": BATCH, "max_concurrent_tasks": MAX_TASKS, "dequeue_timeout": timedelta(seconds=5)}
    await asyncio.gather(*[each.run(**settings) for each in dequeuers])


async def main(command: str, count: str = "0") -> None:
    """Run a command."""
    queries = Queries(AsyncpgDriver(await asyncpg.connect(DSN)))
    if command == "setup":
        await queries.install()
        await queries.optimize_autovacuum()
    elif command == "bulk":
        await print_seconds(bulk(queries, int(count)))
    elif command == "send":
        await print_seconds(send(queries, int(count)))
    else:
        await work()


uvloop.run(main(*sys.argv[1:]))
