"""A handler that does not return."""

import ctypes
import os
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from time import sleep

from jobrunner.model.job import Context, Job


def endless(job: Job, ctx: Context) -> None:
    """Create the payload's file `started`, and sleep; with `holds_gil`, no other thread runs meanwhile.

    With `pool_pid`, it first opens its transaction and forks a pool, and writes the child's process ID to that file.
    """
    if job.payload.get("pool_pid"):
        ctx.connection()
        pool = ProcessPoolExecutor(1, get_context("fork"))
        Path(job.payload["pool_pid"]).write_text(str(pool.submit(os.getpid).result()))
    if job.payload.get("holds_gil"):
        libc = ctypes.PyDLL(None)
        libc.creat(job.payload["started"].encode(), 0o600)
        libc.sleep(600)
    Path(job.payload["started"]).touch()
    sleep(600)


HANDLERS = {"endless": endless}
