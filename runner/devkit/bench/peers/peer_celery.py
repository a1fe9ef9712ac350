"""Celery with its prefork pool: bulk N | worker. BENCH_DSN is the URL of Redis."""

import os
import sys
from typing import Final

from celery import Celery
from peerwork import HANDLER, WORK, concurrency, run

URL: Final = os.environ["BENCH_DSN"]
app: Final = Celery("bench", broker=URL, backend=URL if HANDLER == "result" else None)
app.conf.update(task_acks_late=True, worker_prefetch_multiplier=64)  # at least once, like the others
task: Final = app.task(name="noop")(run)

if sys.argv[1] == "bulk":
    with app.producer_or_acquire() as producer:
        for n in range(int(sys.argv[2])):
            task.apply_async([n], producer=producer)
else:
    children = WORK["concurrency"] if WORK["orm"] else concurrency(os.cpu_count() or 1)
    app.worker_main(["worker", f"--concurrency={children}", "--without-gossip", "--without-mingle"])
