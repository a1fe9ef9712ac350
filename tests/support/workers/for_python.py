"""The handlers of the scenarios, for the guide's Python worker."""

import os
import time
from pathlib import Path

BUSY = Path(os.environ["WORKER_FOLDER"], "busy")


def write(job, attempt, text):
    attempt.db.execute("insert into public.effect values (%s, %s)", [job.id, text])


def echo(job, attempt):
    return job.payload


def flaky(job, attempt):
    write(job, attempt, f"attempt {job.attempts}")
    if job.attempts < 3:
        raise ValueError("not yet")


def late(job, attempt):
    write(job, attempt, "late")
    attempt.stop.wait()


def stubborn(job, attempt):
    if not job.payload:
        return {"overlaps": BUSY.exists()}
    BUSY.touch()
    write(job, attempt, "cancelled")
    attempt.stop.wait()
    time.sleep(job.payload["linger"])  # the next job of the key must not start meanwhile
    BUSY.unlink()
    return None


def workflow(job, attempt):
    attempt.step("before", lambda: write(job, attempt, "before"))
    [child] = attempt.wait("child", [{"job_kind": "echo", "payload": {"n": 7}}])
    attempt.wait("pause", [{"sleep": "0.1 seconds"}])
    write(job, attempt, "after")
    return child["result"]


def gated(job, attempt):
    write(job, attempt, f"attempt {job.attempts}")
    BUSY.with_name(f"before {job.payload['gate']}").touch()
    while not BUSY.with_name(job.payload["gate"]).exists():
        time.sleep(0.05)  # polls for the test


HANDLERS = {each.__name__: each for each in (echo, flaky, late, stubborn, workflow, gated)}
