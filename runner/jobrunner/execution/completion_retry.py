"""Retries a completion that the database rejects, for example because a trigger on the audit log fails.

The handler's work is done by then, so for a while it is better to try again than to run the handler again.
"""

import asyncio
import threading
from collections.abc import Callable
from dataclasses import dataclass
from time import monotonic
from typing import Final

from jobrunner.client.dropped_role import proves_dropped_role
from jobrunner.client.server_error import server_error

COMPLETER_SECONDS: Final = 60.0
TRANSACTION_SECONDS: Final = 15.0  # shorter, because the job keeps its worker and its row locks
PAUSE_SECONDS: Final = 0.5


@dataclass(slots=True)
class CompletionRetry:
    """Decides for how long one attempt's rejected completion is tried again.

    Attributes:
        report: Receives the first error.
        stopping: Ends the retries when the runner shuts down.
        is_cancelled: Ends the retries when the job is cancelled or times out.
        holds_transaction: Whether the handler's writes wait for the completion.
    """

    report: Callable[[Exception], None]
    stopping: threading.Event
    is_cancelled: Callable[[], bool] = lambda: False
    holds_transaction: bool = True
    first_at: float | None = None

    def record(self, error: Exception) -> None:
        """Note a rejection. The first one starts the time limit."""
        if self.first_at is None:
            self.first_at = monotonic()
            self.report(error)

    @property
    def is_exhausted(self) -> bool:
        """Whether it is time to give up."""
        limit_seconds = TRANSACTION_SECONDS if self.holds_transaction else COMPLETER_SECONDS
        is_late = self.first_at is not None and monotonic() - self.first_at >= limit_seconds
        return is_late or self.stopping.is_set() or self.is_cancelled()

    def pause_after(self, error: Exception) -> bool:
        """Return whether to try again after this error, and if so wait first."""
        if not self._accept(error):
            return False
        self.stopping.wait(PAUSE_SECONDS)
        return True

    async def pause_after_async(self, error: Exception) -> bool:
        """Do the same as `pause_after` on the event loop."""
        if not self._accept(error):
            return False
        await asyncio.sleep(PAUSE_SECONDS)
        return True

    def _accept(self, error: Exception) -> bool:
        if not server_error(error).is_rejection or proves_dropped_role(error):
            return False
        self.record(error)
        return not self.is_exhausted
