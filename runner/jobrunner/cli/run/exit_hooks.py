"""Runs the application's exit hooks and ends its process pools, for an exit that does not wait for threads."""

import atexit
import sys
import threading
from functools import partial
from typing import Final
lazy import multiprocessing.util

BEFORE_OTHER_FINALIZERS: Final = 100  # those of multiprocessing close the queues that a pool needs to stop its workers


def run_exit_hooks(seconds: float) -> None:
    """Run the atexit hooks, which have this long. A ProcessPoolExecutor gets half of that to finish its work.

    The hook of multiprocessing waits for every child. Python shuts the pools down before, but only in an ordinary exit.
    Here, that is the hook's first step, so that the hooks before it can still use a pool.
    """
    if "concurrent.futures.process" in sys.modules:
        multiprocessing.util.Finalize(None, partial(_end_pools, seconds / 2), exitpriority=BEFORE_OTHER_FINALIZERS)
    atexit._run_exitfuncs()


def kill_children() -> None:
    """End what is left of the children of multiprocessing. A pool's workers would wait for work forever."""
    if "multiprocessing.util" in sys.modules:
        for child in multiprocessing.active_children():
            child.kill()


def _end_pools(seconds: float) -> None:
    shut_down = sys.modules["concurrent.futures.process"]._python_exit
    thread = threading.Thread(target=shut_down, name="pools", daemon=True)
    thread.start()
    thread.join(seconds)
    if thread.is_alive():
        kill_children()
