"""procrastinate: setup | bulk N | send N | worker. Needs psycopg and uvloop too; BENCH_DSN is the database."""

import logging
import os
import sys
from typing import Final

import procrastinate
import uvloop
from peerwork import WORK, concurrency, print_seconds, run_async

CONCURRENCY: Final = concurrency(20)
app: Final = procrastinate.App(
    connector=procrastinate.PsycopgConnector(conninfo=os.environ["BENCH_DSN"], min_size=1, max_size=CONCURRENCY)
)


@app.task(name="noop", queue="default")
async def noop(n: int = 0, t: float = 0) -> None:
    await run_async(n, t)
    if WORK["writes"] and not WORK["orm"]:
        await app.connector.execute_query_async("insert into bench_effect values (%(n)s)", n=n)


async def bulk(jobs: int) -> None:
    """Enqueue so many jobs."""
    size = WORK["jobs_per_lock_key"] or 1000
    for first in range(0, jobs, size):
        deferrer = noop.configure(lock=str(first) if WORK["jobs_per_lock_key"] else None)
        await deferrer.batch_defer_async(*[{"n": n} for n in range(first, min(first + size, jobs))])


async def send(jobs: int) -> None:
    """Enqueue so many jobs, one at a time."""
    for n in range(jobs):
        await noop.defer_async(n=n)


async def main(command: str, count: str = "0") -> None:
    """Run a command."""
    async with app.open_async():
        if command == "setup":
            await app.schema_manager.apply_schema_async()
        elif command == "bulk":
            await print_seconds(bulk(int(count)))
        elif command == "send":
            await print_seconds(send(int(count)))
        else:
            await app.run_worker_async(
                queues=["default"],
                concurrency=CONCURRENCY,
                wait=True,
                delete_jobs="never",
                fetch_job_polling_interval=0.02 if WORK["jobs_per_lock_key"] else 5,  # it polls for free locks
            )


logging.disable(logging.WARNING)
uvloop.run(main(*sys.argv[1:]))
