"""Handlers with lifespan hooks. Each event is a line of the file $EVENTS, with the process that it happened in."""

import asyncio
import os
from pathlib import Path

from jobrunner import Jobs

jobs = Jobs()
loops = []


def note(event):
    with Path(os.environ["EVENTS"]).open("a") as events:
        events.write(f"{os.getpid()} {event}\n")
    if event == os.environ.get("FAIL_AT"):
        raise OSError("no route to the carrier")


@jobs.lifespan
def pool():
    note("open pool")
    yield
    note("close pool")


@jobs.lifespan
async def client():
    note("open client")
    loops.append(asyncio.get_running_loop())
    yield
    await asyncio.sleep(0)
    note("close client")


@jobs.handler
async def use_client():
    note("job" if loops == [asyncio.get_running_loop()] else "job on another loop")
