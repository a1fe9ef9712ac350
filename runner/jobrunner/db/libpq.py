"""How the statement of a connection that was cut is cancelled."""

from __future__ import annotations

import contextlib
from time import sleep
from typing import Any

import psycopg
from psycopg import generators, waiting


class CancelRequest:
    """Cancels the statement that was running on a severed connection; otherwise it would go on and hold its locks."""

    # It is made before the cut: psycopg cannot cancel on a connection that its owner has closed.

    def __init__(self, conn: psycopg.Connection[Any]) -> None:
        self._request = conn.pgconn.cancel_conn() if psycopg.capabilities.has_cancel_safe() else None
        self._legacy = conn.pgconn.get_cancel() if self._request is None else None

    def cancel(self, timeout_seconds: float = 1.0) -> None:
        """Ask the server to stop the statement, and give up if the server cannot be reached."""
        with contextlib.suppress(psycopg.Error):
            if self._legacy is not None:
                self._legacy.cancel()
            elif self._request is not None:
                self._request.start()
                waiting.wait_conn(generators.cancel(self._request), interval=0.1, timeout=timeout_seconds)
                self._request.reset()

    def cancel_twice(self) -> None:
        """Cancel, and again a second later: a statement may have been on its way when the first request came."""
        self.cancel()
        sleep(1.0)
        self.cancel()
