"""dbos: setup | bulk N | worker, for the workflows of workflowhandlers.py. BENCH_DSN is the database."""

from __future__ import annotations

import os
import signal
import sys
from typing import Final

from dbos import DBOS
from peerwork import HANDLER, WORK, records

POLL_SECONDS: Final = 0.01  # for queues and results; the default is a second
CONCURRENCY: Final = 16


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


def main(command: str, count: str = "0") -> None:
    """Run a command."""
    url = os.environ["BENCH_DSN"]
    DBOS(config={"name": "bench", "system_database_url": url, "application_version": "1", "log_level": "ERROR"})
    if command != "worker":
        DBOS.listen_queues([])
    DBOS.launch()
    if command == "setup":
        # A parent holds its place while it waits, so the children need a queue of their own.
        for name in ("parents", "children"):
            DBOS.register_queue(name, worker_concurrency=CONCURRENCY, polling_interval_sec=POLL_SECONDS)
    elif command == "bulk":
        for _ in range(int(count)):
            DBOS.enqueue_workflow("parents", fan_out if HANDLER == "fan_out" else chain, WORK["children"])
    else:
        signal.pause()
    DBOS.destroy()


main(*sys.argv[1:])
