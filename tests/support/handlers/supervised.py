"""Handlers that misbehave, for the supervisor's tests. Each run appends a line to the file `runs` in $MARKS."""

import asyncio
import fcntl
import os
import re
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path
from time import sleep

from jobrunner import Context, Job, Jobs
from jobrunner.supervisor.link import REPORT_SECONDS
from jobrunner.worker.runner import Runner

MARKS = Path(os.environ["MARKS"])
LEAKED = []

if (MARKS / "crash on import").exists():
    os._exit(9)
if (MARKS / "exclusive").exists():
    LOCK = (MARKS / "exclusive").open()
    fcntl.flock(LOCK, fcntl.LOCK_EX | fcntl.LOCK_NB)


def connect_slowly(pool: Runner) -> None:
    sleep(5 * REPORT_SECONDS)
    (MARKS / "connecting").touch()
    sleep(300)


if (MARKS / "connect slowly").exists():
    Runner._start = connect_slowly


def act(job: Job, ctx: Context) -> None:
    """Follow the payload: start a subprocess, wait for a file, then misbehave or fan out."""
    if job.payload.get("spawn"):
        (MARKS / "spawning").write_text(str(subprocess.Popen(["sleep", "300"]).pid))
    with (MARKS / "runs").open("a") as runs:
        runs.write(f"{job.id} {os.getpid()} {os.environ.get('JOBRUNNER_DATABASE_NAME')}\n")
    while "wait" in job.payload and not (MARKS / job.payload["wait"]).exists():
        sleep(0.05)
    match job.payload.get("then"):
        case "hang":
            sleep(300)
        case "hold the GIL":
            re.match(r"(a+)+$", "a" * 60 + "b")
        case "crash":
            os.kill(os.getpid(), signal.SIGKILL)
        case "exit":
            os._exit(0)
        case "leak":
            LEAKED.append(b"x" * 150_000_000)
        case "fan out":
            ctx.connection().execute("""select mdm.enqueue_job('act', '{"wait": "go"}') from generate_series(1, 2)""")


async def act_on_the_loop(job: Job, ctx: Context) -> None:
    """Act in a way that blocks the event loop, unless the payload says `yield`."""
    if job.payload.get("yield"):
        await asyncio.to_thread(act, job, ctx)
    else:
        act(job, ctx)


@dataclass
class Action:
    then: str | None = None


@Jobs().bulk(Action)
def act_in_bulk(ctx, actions):
    for action in actions:
        act(ctx.job(action), ctx)


HANDLERS = dict.fromkeys(("act", "timed"), act_on_the_loop if (MARKS / "async").exists() else act)
if (MARKS / "bulk").exists():
    HANDLERS = dict.fromkeys(HANDLERS, act_in_bulk.handler())
