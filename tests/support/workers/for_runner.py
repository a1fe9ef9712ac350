"""The handlers of the scenarios, for the runner."""

import os
import time
from pathlib import Path

from jobrunner import Jobs, Signal
from workers.outside import act_outside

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


@jobs.handler
def script(job, ctx, actions: list):
    """Follow the actions in the payload; scripts.py describes them."""

    def follow(actions, db=None):
        value = None
        for action in actions:
            value = act(db, *action)
        return value

    def step(actions):
        if not any(verb in ("write", "sql") for verb, *_ in actions):
            return follow(actions)
        with ctx.chunk() as chunk:
            return follow(actions, chunk.connection)

    def act(db, verb, *arguments):
        match verb, *arguments:
            case "write", text:
                (db or ctx.connection()).execute(INSERT, [job.id, text])
            case "sql", query:
                (db or ctx.connection()).execute(query)
            case "step", name, actions:
                return ctx.step(name, lambda: step(actions))
            case "wait", name, {"sleep": duration}, _:
                ctx.sleep(name, duration)
            case "wait", name, item, timeout:
                return ctx.wait(name, Signal(item["signal"]) if "signal" in item else item, timeout=timeout)
            case "try", actions, otherwise:
                try:
                    return follow(actions, db)
                except Exception:
                    return follow(otherwise, db)
            case "progress", done:
                ctx.progress(done, 3)
            case _:
                return act_outside(job.id, lambda: ctx.cancelled, verb, *arguments)
        return None

    return follow(actions)


@jobs.handler
def late_script(job, ctx, actions: list):
    return script(job, ctx, actions)
