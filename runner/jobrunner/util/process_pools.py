"""Finds the process pools of concurrent.futures, joblib and multiprocessing, none of which has an API for that."""

import sys
import threading
from typing import Any


def has_pool_work() -> bool:
    """Return whether a process pool has calls that are queued or running."""
    return any(each.pending_work_items for each in _managers()) or any(each._cache for each in _plain_pools())


def shut_down_executors() -> None:
    """Let the executors finish their work and end their workers, as Python does at an ordinary exit."""
    for name in {type(each).__module__ for each in _managers()}:
        sys.modules[name]._python_exit()


def _managers() -> list[Any]:
    """Return the thread of each ProcessPoolExecutor. joblib has a copy of that class."""
    return [each for each in threading.enumerate() if type(each).__name__ == "_ExecutorManagerThread"]


def _plain_pools() -> list[Any]:
    """Return each multiprocessing.Pool that has not been terminated."""
    module: Any = sys.modules.get("multiprocessing.pool")
    if not hasattr(module, "ThreadPool"):  # its last class; another thread may be importing it
        return []
    finalizers = [*module.util._finalizer_registry.values()]
    owners = [reference() for each in finalizers if (reference := getattr(each, "_weakref", None))]
    return [each for each in owners if isinstance(each, module.Pool) and not isinstance(each, module.ThreadPool)]
