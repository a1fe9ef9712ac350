"""Runs the application's exit hooks and ends its process pools, for an exit that does not wait for threads."""

import atexit
import os
import sys
import threading
from contextlib import suppress
from functools import partial
from typing import Final, cast
lazy import multiprocessing.util

from jobrunner.process.platforms import SIGKILL
from jobrunner.util.process_pools import shut_down_executors

BEFORE_OTHER_FINALIZERS: Final = 100  # those of multiprocessing close the queues that a pool needs to stop its workers


def run_exit_hooks(seconds: float) -> None:
    """Run the atexit hooks, which have this long. Process pools get half of that to shut down.

    The hook of multiprocessing waits for every child. Python shuts the pools down before, but only in an ordinary exit.
    Here, that is the hook's first step, so that the hooks before it can still use a pool.
    """
    if "multiprocessing.util" in sys.modules:
        multiprocessing.util.Finalize(None, partial(_end_pools, seconds / 2), exitpriority=BEFORE_OTHER_FINALIZERS)
    atexit._run_exitfuncs()


def kill_children() -> None:
    """End what is left of the children of multiprocessing. A pool's workers would wait for work forever."""
    if "multiprocessing.util" in sys.modules:
        for child in multiprocessing.active_children():
            with suppress(OSError):  # it has just ended
                os.kill(cast(int, child.pid), SIGKILL)  # joblib's workers have no working `kill`


def _end_pools(seconds: float) -> None:
    thread = threading.Thread(target=shut_down_executors, name="pools", daemon=True)
    thread.start()
    thread.join(seconds)
    if thread.is_alive():
        kill_children()
