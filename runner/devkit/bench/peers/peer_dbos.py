"""dbos: setup | bulk N | worker, for workflowhandlers.py and ormhandlers.py. BENCH_DSN is the database."""

import os
import signal
import sys
from collections.abc import Callable
from functools import cache
from typing import Final

from dbos import DBOS, SQLAlchemyDatasource
from ormwork import sqlalchemy_engine, sqlalchemy_statements
from peerwork import HANDLER, WORK, orm_transaction, records

POLL_SECONDS: Final = 0.01  # for queues and results; the default is a second
CONCURRENCY: Final = 64 if WORK["orm"] == "django" else 16  # more help only the shortest workflows


@DBOS.workflow()
def increment(n: int) -> int:
    return n + 1


@DBOS.step()
def increment_step(n: int) -> int:
    return n + 1


def increment_on_queue(n: int) -> int:
    return int(DBOS.enqueue_workflow("children", increment, n).get_result(polling_interval_sec=POLL_SECONDS))


@DBOS.workflow()
def chain(children: int) -> None:
    records().add(0)
    child = {"queued": increment_on_queue, "in-process": increment, "steps": increment_step}[WORK["children_run"]]
    total = 0
    for _ in range(children):
        total = child(total)
    records().add(total)


@DBOS.workflow()
def fan_out(children: int) -> None:
    records().add(0)
    if WORK["children_run"] == "queued":
        handles = [DBOS.enqueue_workflow("children", increment, 0) for _ in range(children)]
    else:
        handles = [DBOS.start_workflow(increment, 0) for _ in range(children)]
    records().add(sum(handle.get_result(polling_interval_sec=POLL_SECONDS) for handle in handles))


@cache
def orm_writer() -> Callable[[int], None]:
    """With SQLAlchemy, DBOS records the step in the same transaction. With Django, a step would only add a commit."""
    if WORK["orm"] == "django":
        return lambda n: orm_transaction()(n, None)
    source = SQLAlchemyDatasource.create(os.environ["BENCH_DSN"], engine=sqlalchemy_engine(CONCURRENCY))
    statements = sqlalchemy_statements()

    def write(n: int) -> None:
        statements(source.sql_session(), n)

    in_transaction: Callable[[int], None] = source.transaction(write, isolation_level="READ COMMITTED")
    return in_transaction


@DBOS.workflow()
def orm_job(n: int) -> None:
    records().add(0)
    for step in range(WORK["steps"]):
        increment_step(step)
    orm_writer()(n)


def main(command: str, count: str = "0") -> None:
    """Run a command."""
    url = os.environ["BENCH_DSN"]
    DBOS(config={"name": "bench", "system_database_url": url, "application_version": "1", "log_level": "ERROR"})
    if command != "worker":
        DBOS.listen_queues([])
    elif WORK["orm"]:
        orm_writer()
    DBOS.launch()
    if command == "setup":
        # A parent holds its place while it waits, so the children need a queue of their own.
        for name in ("parents", "children"):
            DBOS.register_queue(name, worker_concurrency=CONCURRENCY, polling_interval_sec=POLL_SECONDS)
    elif command == "bulk" and WORK["orm"]:
        for n in range(int(count)):
            DBOS.enqueue_workflow("parents", orm_job, n)
    elif command == "bulk":
        for _ in range(int(count)):
            DBOS.enqueue_workflow("parents", fan_out if HANDLER == "fan_out" else chain, WORK["children"])
    else:
        signal.pause()
    DBOS.destroy()


main(*sys.argv[1:])
