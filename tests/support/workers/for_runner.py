"""The handlers of the scenarios, for the runner."""

import os
import time
from pathlib import Path

from jobrunner import Jobs

BUSY = Path(os.environ["WORKER_FOLDER"], "busy")
INSERT = "insert into public.effect values (%s, %s)"

jobs = Jobs()


def wait_for_stop(ctx):
    while not ctx.cancelled:
        time.sleep(0.05)  # a context has no event to wait for


@jobs.handler
def echo(**payload):
    return payload


@jobs.handler
def flaky(job, ctx):
    ctx.write(INSERT, [job.id, f"attempt {job.attempts}"])
    if job.attempts < 3:
        raise ValueError("not yet")


@jobs.handler
def late(job, ctx):
    ctx.write(INSERT, [job.id, "late"])
    wait_for_stop(ctx)


@jobs.handler
def stubborn(job, ctx, linger: float = 0):
    if not linger:
        return {"overlaps": BUSY.exists()}
    BUSY.touch()
    ctx.write(INSERT, [job.id, "cancelled"])
    wait_for_stop(ctx)
    time.sleep(linger)  # the next job of the key must not start meanwhile
    BUSY.unlink()
    return None


@jobs.handler
def workflow(job, ctx):
    def write():
        with ctx.chunk() as chunk:
            chunk.connection.execute(INSERT, [job.id, "before"])

    ctx.step("before", write)
    result = ctx.wait("child", echo.new(n=7))
    ctx.sleep("pause", 0.1)
    ctx.write(INSERT, [job.id, "after"])
    return result


@jobs.handler
def gated(job, ctx, gate: str):
    ctx.write(INSERT, [job.id, f"attempt {job.attempts}"])
    BUSY.with_name(f"before {gate}").touch()
    while not BUSY.with_name(gate).exists():
        time.sleep(0.05)  # polls for the test
