"""Enqueues CPU-bound jobs, and runs them in Celery's prefork pool. Arguments: broker URL, number of jobs."""

from __future__ import annotations

import sys

from celery import Celery
from cpu_job import compute

if __name__ == "__main__":
    app = Celery(broker=sys.argv[1])
    task = app.task(compute, name="compute", ignore_result=True)
    for _ in range(int(sys.argv[2])):
        task.delay()
    app.worker_main(["worker", "--pool=prefork", "--concurrency=2", "--without-mingle", "--without-gossip"])
