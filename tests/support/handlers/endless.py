"""A handler that does not return."""

import ctypes
from pathlib import Path
from time import sleep

from jobrunner.job import Context, Job


def endless(job: Job, ctx: Context) -> None:
    """Create the payload's file `started`, and sleep; with `holds_gil`, no other thread runs meanwhile."""
    if job.payload.get("holds_gil"):
        libc = ctypes.PyDLL(None)
        libc.creat(job.payload["started"].encode(), 0o600)
        libc.sleep(600)
    Path(job.payload["started"]).touch()
    sleep(600)


HANDLERS = {"endless": endless}
