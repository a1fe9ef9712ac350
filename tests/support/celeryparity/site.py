"""The application without its tasks. With PARITY_REDIS it is plain Celery, and otherwise it is attached."""

import json
import os

from celery import Celery

app = Celery("parity")
if REDIS := os.environ.get("PARITY_REDIS"):
    app.conf.update(broker_url=REDIS, result_backend=REDIS, worker_lost_wait=0.2, worker_prefetch_multiplier=32)
else:
    from jobrunner.celery import attach

    jobs = attach(app)


def note(subject, event):
    with open(os.environ["PARITY_LOG"], "a") as log:
        log.write(json.dumps([subject, event]) + "\n")


def noted(subject):
    with open(os.environ["PARITY_LOG"]) as log:
        start = f"[{json.dumps(subject)},"
        return [json.loads(line)[1] for line in log if line.startswith(start) and line.endswith("\n")]
