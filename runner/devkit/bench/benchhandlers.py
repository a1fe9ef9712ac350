"""The measured handlers. Each records its start in a file in shared memory, as the handlers of the peers do."""

import asyncio
import os
import struct
import threading
from contextlib import suppress
from dataclasses import dataclass
from importlib import import_module
from time import sleep, time
from typing import Final

import psycopg

from jobrunner import BulkContext, Context, Jobs

RECORD: Final = struct.Struct("<dd")  # the "t" of the payload, the wall clock at the handler's start
_file = os.open(f"{os.environ['BENCH_LOG']}/{os.getpid()}", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
INSERT: Final = "insert into bench_effect (job_id) values (%s)"
_thread = threading.local()

jobs = Jobs()

# A runner is suspended between its slices. It would take that for idleness, and close its connections.
for _module in ("run.workers", "finish.writes.committer", "commit.committer"):
    with suppress(ImportError):  # an old commit has other modules
        vars(import_module(f"jobrunner.worker.{_module}"))["IDLE_SECONDS"] = 3600.0


def record(t: float = 0) -> None:
    os.write(_file, RECORD.pack(t, time()))


@jobs.handler
def noop(n: int = 0, t: float = 0) -> None:
    record(t)


@jobs.handler
async def noop_async(n: int) -> None:
    record()
    await asyncio.sleep(0)


@jobs.handler
def result(n: int) -> dict[str, int]:
    record()
    return {"n": n}


@jobs.handler
def flaky(n: int) -> None:
    record()
    if n % 10 == 0:
        raise ValueError("provider is down")


@jobs.handler
def wait(n: int) -> None:
    record()
    sleep(0.02)


@jobs.handler
def hold_key(t: float) -> None:
    record(t)
    sleep(0.05)


@jobs.handler
def rarely_slow(n: int) -> None:
    record(n)
    if n % 1_013 == 0:  # a prime, so that the slow job's place in a claim varies
        sleep(0.1)


def _render() -> str:
    """Compute in Python, and so hold the GIL, for a few milliseconds."""
    return "".join([f"<td>{number * number % 7}</td>" for number in range(20_000)])


@jobs.handler
def compute() -> None:
    while True:
        _render()


@jobs.handler
def compute_and_write(ctx: Context, n: int) -> None:
    record()
    _render()
    ctx.write(INSERT, (n,))


@jobs.handler
async def wait_async(n: int) -> None:
    record()
    await asyncio.sleep(600)


@jobs.handler
def write(ctx: Context, n: int) -> None:
    record()
    ctx.write(INSERT, (n,))


@dataclass
class Row:
    n: int


def write_bulk(ctx: BulkContext, rows: list[Row]) -> None:
    for _ in rows:
        record()
    ctx.write("insert into bench_effect (job_id) select unnest(%s::bigint[])", [[row.n for row in rows]])


jobs.bulk(Row, size=100)(write_bulk)
jobs.bulk(Row, size=1_000, name="write_bulk_1000")(write_bulk)


@jobs.handler
def write_connection(ctx: Context, n: int) -> None:
    record()
    ctx.connection().execute(INSERT, (n,))


@jobs.handler
def write_separately(n: int) -> None:
    """Commit the row on the application's own connection, as the handlers of the peers do."""
    record()
    if not hasattr(_thread, "connection"):
        _thread.connection = psycopg.connect(os.environ["JOBRUNNER_DSN"], autocommit=True)
    _thread.connection.execute(INSERT, (n,))
