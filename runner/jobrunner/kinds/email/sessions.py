"""Keeps a process within the number of sessions that its mail server allows.

A server does not announce that number. When it refuses one more session, the others that the process has are taken as
the limit, and further jobs wait for one of them to end instead of connecting. In an outage the others are refused too,
and the last refusal starts the cool-down.
"""

from __future__ import annotations

import math
import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Condition
from typing import Final

from jobrunner.errors import Snooze
from jobrunner.kinds.email.mail import ProviderBusy, SessionRefused

# How long a job keeps its worker while it waits. Without a wait, the runner would claim and release the whole backlog.
WAIT_SECONDS: Final = 2.0
SNOOZE_SECONDS: Final = (1.0, 2.0)
# A server may still count a session that has just ended.
CLOSING_SECONDS: Final = 1.0
# The limit doubles this often while no session is refused, until it is forgotten.
DOUBLING_SECONDS: Final = 5.0
FORGET_SECONDS: Final = 60.0
WARNING_INTERVAL_SECONDS: Final = 60.0
# A server may refuse one mail every time, in words that name a session limit. After this many releases of a job, such a
# refusal is an ordinary failure, and no longer lowers the limit for other mail.
MAX_RELEASES: Final = 10


class SessionLimit:
    """Counts the sessions of this process with one server, including those that are still connecting."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._changed = Condition()
        self._sessions = 0
        self._limit = 1
        self._refusal = ""
        self._refused_at = -math.inf
        self._succeeded_at = -math.inf
        self._warned_at = -math.inf

    @contextmanager
    def slot(self, releases: int = 0, warn: Callable[[str], None] | None = None) -> Iterator[None]:
        """Count the block as a session. Raises Snooze if the server is busy with this process's other sessions."""
        with self._changed:
            has_room = self._changed.wait_for(self._has_room, WAIT_SECONDS)
            if not has_room:
                raise self._snooze()
            self._sessions += 1
        refusal = None
        try:
            yield
            self._succeeded_at = self._clock()
        except ProviderBusy as error:
            if releases >= MAX_RELEASES and not isinstance(error, SessionRefused):
                raise
            refusal = error
        finally:
            with self._changed:
                self._sessions -= 1
                self._changed.notify_all()
                if refusal is not None:
                    raise self._record_refusal(refusal, warn)

    def _has_room(self) -> bool:
        seconds = self._clock() - self._refused_at
        return seconds >= FORGET_SECONDS or self._sessions < self._limit << int(seconds / DOUBLING_SECONDS)

    def _record_refusal(self, refusal: ProviderBusy, warn: Callable[[str], None] | None) -> Exception:
        """Set the limit, and return the error for the refused job."""
        if not self._sessions and self._clock() - self._succeeded_at > CLOSING_SECONDS:
            self._refused_at = -math.inf  # an outage says nothing about the limit
            return refusal
        self._limit = max(self._sessions, 1)
        self._refusal = str(refusal)
        self._refused_at = self._clock()
        if warn and self._refused_at - self._warned_at >= WARNING_INTERVAL_SECONDS:
            self._warned_at = self._refused_at
            warn(f"the mail server refused one more session: {refusal}")
        return self._snooze()

    def _snooze(self) -> Snooze:
        return Snooze(random.uniform(*SNOOZE_SECONDS), f"waiting for a free SMTP session: {self._refusal}")


_LIMITS: Final[dict[tuple[str, int], SessionLimit]] = {}


def session_limit(host: str, port: int) -> SessionLimit:
    """Return the limit that all workers of this process share for a server."""
    return _LIMITS.setdefault((host, port), SessionLimit())
