"""Warns when jobs keep opening Django connections, each of which costs several times as much as a short job.

The runner does not override the settings that cause this, because session state would then pass from job to job.
"""

import logging
import sys
import threading
from collections import deque
from contextvars import ContextVar
from time import monotonic
from typing import Any, Final, Literal

from jobrunner.process.logs import event

MANY_CONNECTIONS: Final = 300
WINDOW_SECONDS: Final = 60.0

# None outside a job, as in the requests of a web server that has an embedded runner.
handler_type: Final[ContextVar[Literal["plain", "async"] | None]] = ContextVar("handler_type", default=None)


class Reconnects:
    """Counts the connections that last for only one job, and warns once. Safe to use from any thread."""

    def __init__(self) -> None:
        self._opened_at: deque[float] = deque(maxlen=MANY_CONNECTIONS)
        self._has_warned = False
        self._lock = threading.Lock()

    def count(self, connection: Any, **_: object) -> None:
        """Receive Django's signal `connection_created`."""
        remedy = _remedy(connection)
        with self._lock:
            if remedy is None or self._has_warned:
                return
            now = monotonic()
            self._opened_at.append(now)
            if len(self._opened_at) == MANY_CONNECTIONS and now - self._opened_at[0] < WINDOW_SECONDS:
                self._has_warned = True
                reason = "each job opens a database connection, which makes short jobs several times slower"
                event(logging.WARNING, "django_connects_often", alias=connection.alias, reason=reason, remedy=remedy)


def _remedy(connection: Any) -> str | None:
    """Return what would let the next job reuse this connection, or None if nothing needs to change."""
    settings = connection.settings_dict
    if handler_type.get() is None or connection.vendor != "postgresql" or settings["OPTIONS"].get("pool"):
        return None
    if handler_type.get() == "async":
        return 'async handlers need Django\'s pool: set OPTIONS={"pool": True} and CONN_MAX_AGE=0'
    if getattr(sys.modules.get("celery"), "current_task", None):  # Celery closes connections whatever their age
        return "set both CONN_MAX_AGE=60 in DATABASES and CELERY_DB_REUSE_MAX=1000"
    return "set CONN_MAX_AGE=60 in DATABASES" if settings["CONN_MAX_AGE"] == 0 else None


reconnects: Final = Reconnects()
