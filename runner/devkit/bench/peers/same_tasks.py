"""One Celery application for both Redis and our queue: setup | bulk N | worker. BENCH_DSN names either."""

import os
import sys
from typing import Final

from celery import Celery
from peerwork import WORK, records

URL: Final = os.environ["BENCH_DSN"]

app: Final = Celery("bench", broker=URL)
app.conf.update(task_acks_late=WORK["acks_late"], task_ignore_result=True, worker_prefetch_multiplier=64)
if not URL.startswith("redis:"):
    from jobrunner.celery import attach

    jobs: Final = attach(app, dsn=URL)


def noop(number: int) -> None:
    records().add(0)


task: Final = app.task(name="task")(noop)

if __name__ == "__main__" and sys.argv[1] == "setup":
    jobs.install(URL)
elif __name__ == "__main__" and sys.argv[1] == "bulk":
    for number in range(int(sys.argv[2])):
        task.delay(number)
elif __name__ == "__main__":
    app.worker_main(["worker", "--concurrency=2", "--without-gossip", "--without-mingle"])
