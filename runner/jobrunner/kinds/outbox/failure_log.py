"""Logs failed posts. A delivery keeps only its last error, and none once a retry has succeeded."""

import logging
from collections import OrderedDict
from collections.abc import Callable
from time import monotonic
from typing import Final
from uuid import UUID

from jobrunner.kinds.outbox.db import Posted

QUIET_SECONDS: Final = 60.0


class FailureLog:
    """Logs at most one line a minute for each endpoint that fails, and for each unexpected error."""

    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        self._clock = clock
        self._logged_at = OrderedDict[UUID | str, float]()  # oldest first

    def note(self, posted: Posted, logger: logging.LoggerAdapter[logging.Logger]) -> None:
        """Log a post if it has failed, unless its endpoint has had a line within the last minute."""
        if posted.error is None:
            return
        # The error of a response has its body, in which a consumer may quote the payload.
        error = posted.error if posted.status is None else f"HTTP {posted.status}"
        self._log(posted.endpoint_id, logger.warning, "webhook_failed", posted, error)

    def note_unexpected(self, posted: Posted, error: str, logger: logging.LoggerAdapter[logging.Logger]) -> None:
        """Log an error's type and place, unless any endpoint has had that line within the last minute."""
        self._log(error, logger.error, "webhook_error", posted, error)

    def _log(self, topic: UUID | str, write: Callable[..., None], message: str, posted: Posted, error: str) -> None:
        now = self._clock()
        while self._logged_at and next(iter(self._logged_at.values())) <= now - QUIET_SECONDS:
            self._logged_at.popitem(last=False)
        if topic not in self._logged_at:
            self._logged_at[topic] = now
            write(message, extra={"endpoint_id": str(posted.endpoint_id), "event_id": posted.event_id, "error": error})
