"""Refuses a process whose threads gevent or eventlet has replaced. A runner would hang in it."""

import sys

from jobrunner.errors import UsageError


def require_real_threads() -> None:
    """Raise UsageError if `threading` is monkey-patched. Patched sockets alone do no harm."""
    gevent = sys.modules.get("gevent.monkey")
    eventlet = sys.modules.get("eventlet.patcher")
    if gevent and gevent.is_module_patched("threading"):
        library = "gevent"
    elif eventlet and eventlet.is_monkey_patched("thread"):
        library = "eventlet"
    else:
        return
    raise UsageError(
        f"{library} has monkey-patched this process, but a runner needs real threads: patch only in the processes that"
        " enqueue, and use --concurrency to run many jobs at once"
    )
