"""Counts a job's free retries: how often in a row it was released after a failure that was not its own fault.

The diagnosis can be wrong: a handler may write to a replica by mistake, or be what makes a hook fail. Such a job must
fail in the end. The job's `releases` cannot tell when, because it also counts snoozes and rate limits. So the count is
part of the reason, which the job keeps in `last_error` until a run ends in another way.
"""

import re
from enum import Enum
from typing import Final

MAX_IN_A_ROW: Final = 20  # with their delays, these allow a failover about eight minutes, and a deployment ten


class FreeRetry(Enum):
    """Why a retry is free. The value starts the reason, and forms one word with the count, which redaction keeps."""

    STANDBY = "ReadOnlyStandby"
    LOGIN = "LoginLost"
    HOOK = "LifespanEnded"
    OLD_RUNNER = "NeedsNewerRunner"

    def times_used(self, last_error: str | None) -> int:
        found = re.match(rf"released: {self.value}_(\d{{1,9}}):", last_error or "")
        return int(found[1]) if found else 0

    def next_reason(self, text: str, last_error: str | None) -> str | None:
        """Return the reason for releasing a job with this `last_error`, or None if it has no free retry left."""
        earlier = self.times_used(last_error)
        return f"{self.value}_{earlier + 1}: {text}" if earlier < MAX_IN_A_ROW else None


def free_retries_used(last_error: str | None) -> int:
    """Return how many a job with this `last_error` has had in a row, for whichever cause."""
    return max(cause.times_used(last_error) for cause in FreeRetry)
