"""The limit of the scenario orm, the same work without a queue: setup | bulk N | worker. BENCH_DSN is the database.

A backlog is one row that holds its size. A step is one committed insert.
"""

import os
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from time import sleep
from typing import Any, Final

import psycopg
from peerwork import WORK, orm_transaction, records

DSN: Final = os.environ["BENCH_DSN"]
THREADS: Final = WORK["concurrency"]
_thread: Final = threading.local()


def run_jobs(numbers: Iterator[int]) -> None:
    if WORK["steps"] and not hasattr(_thread, "connection"):
        _thread.connection = psycopg.connect(DSN, autocommit=True)
    for n in numbers:
        records().add(0)
        for step in range(WORK["steps"]):
            _thread.connection.execute("insert into bench_step values (%s, %s)", (n, step))
        orm_transaction()(n, None)


def work(conn: psycopg.Connection[Any]) -> None:
    with ThreadPoolExecutor(THREADS) as threads:
        while True:
            for (jobs,) in conn.execute("select jobs from bench_backlog").fetchall():
                shared = iter(range(jobs))
                list(threads.map(run_jobs, [shared] * THREADS))
                conn.execute("delete from bench_backlog")
            sleep(0.01)


def main(command: str, count: str = "0") -> None:
    """Run a command."""
    with psycopg.connect(DSN, autocommit=True) as conn:
        if command == "setup":
            conn.execute("create table bench_backlog (jobs int); create table bench_step (job_id bigint, step int)")
        elif command == "bulk":
            conn.execute("insert into bench_backlog values (%s)", (int(count),))
        else:
            work(conn)


main(*sys.argv[1:])
