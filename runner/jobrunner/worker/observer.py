"""The hooks through which a supervisor follows a runner."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from jobrunner.worker.leases import Lease


class Observer:
    """Does nothing. A supervisor overrides it to enforce deadlines from outside the process."""

    def started(self, lease: Lease, timeout_seconds: float | None) -> None:
        """The calling thread is about to run the handler."""

    def cancelled(self, lease: Lease) -> None:
        """The handler has been told to stop. This may come just before `started`, but never after `stopped`."""

    def stopped(self, lease: Lease) -> None:
        """The handler has returned or raised. If it was cancelled, so have the threads that it was waiting for."""

    def may_finish(self) -> bool:
        """A draining runner has found nothing left to do. Return False to keep it polling."""
        return True
