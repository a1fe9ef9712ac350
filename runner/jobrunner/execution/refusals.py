"""Retries a completion that the database refuses, for example because a trigger on the audit log fails.

The handler's work is done by then, so for a while it is better to try again than to run the handler again.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import count
from time import monotonic
from typing import Final

from jobrunner.client.server_error import server_error

COMPLETER_SECONDS: Final = 60.0
TRANSACTION_SECONDS: Final = 15.0  # shorter, because the job keeps its worker and its row locks
PAUSE_SECONDS: Final = 0.5


@dataclass(slots=True)
class Refusals:
    """The refusals of one attempt's completion.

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
        """Note a refusal. The first one starts the time limit."""
        if self.first_at is None:
            self.first_at = monotonic()
            self.report(error)

    @property
    def is_exhausted(self) -> bool:
        """Whether it is time to give up."""
        limit_seconds = TRANSACTION_SECONDS if self.holds_transaction else COMPLETER_SECONDS
        is_late = self.first_at is not None and monotonic() - self.first_at >= limit_seconds
        return is_late or self.stopping.is_set() or self.is_cancelled()

    def retry(self, complete: Callable[[bool], object], can_repeat: Callable[[Exception], bool]) -> None:
        """Call `complete` until it is accepted, or raise its last error. Its argument is True from the second call on.

        `can_repeat` says whether the transaction can go on after this error.
        """
        for tries in count():
            try:
                complete(tries > 0)
                return
            except Exception as error:
                self._raise_unless_retried(error, can_repeat)
            self.stopping.wait(PAUSE_SECONDS)

    async def retry_async(
        self, complete: Callable[[bool], Awaitable[object]], can_repeat: Callable[[Exception], bool]
    ) -> None:
        """Do the same as `retry` for an asynchronous driver."""
        for tries in count():
            try:
                await complete(tries > 0)
                return
            except Exception as error:
                self._raise_unless_retried(error, can_repeat)
            await asyncio.sleep(PAUSE_SECONDS)

    def _raise_unless_retried(self, error: Exception, can_repeat: Callable[[Exception], bool]) -> None:
        if not (server_error(error).is_refusal and can_repeat(error)):
            raise error
        self.record(error)
        if self.is_exhausted:
            raise error
