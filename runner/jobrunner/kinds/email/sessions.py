"""Owns a process's sessions with its mail server: keeps them between jobs, and stays within the server's limit.

`keeping` decides whether a session is kept. A job opens a session only if none is kept, or in place of one, so a
process has no more sessions than it has had running jobs at once.

A server does not announce its limit. When it refuses one more session, the others that the process has are taken as
the limit, and further jobs wait for one of them to end instead of connecting. In an outage the others are refused too,
and the last refusal starts the cool-down.
"""

import math
import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from threading import Condition, Event, Thread
from typing import Final

from jobrunner.errors import GaveWay, Snooze
from jobrunner.kinds.email.mail import Mail, ProviderBusy, SessionRefused, StaleSession
from jobrunner.kinds.email.pipelining import Pipelining
from jobrunner.kinds.email.settings import SmtpSettings
from jobrunner.kinds.email.smtp import SmtpSession, open_session

# How long a session waits for the next job, and how often it checks meanwhile whether it may still be kept.
KEEP_SECONDS: Final = 0.5
KEEP_CHECK_SECONDS: Final = 0.02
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


@dataclass(frozen=True, slots=True)
class Loan:
    """A job's use of a session."""

    session: SmtpSession
    # Call it between the last mail and the job's completion, which lets the next job start under `max_running`. That
    # job must find the session, or it would open one too many. It never waits for the server.
    hand_back: Callable[[], None]

    def send(self, mail: Mail) -> str:
        """Send one mail and return the server's reply."""
        return self.session.send(mail)


class SessionPool:
    """The sessions of this process with one server. Safe to use from any thread."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._changed = Condition()
        self._pipelining = Pipelining(clock)
        self._sessions = 0  # those that jobs are using or opening
        self._handed_back = 0  # how many of those jobs have already given their session to the pool
        self._ending = 0  # expired sessions that wait for the reply to QUIT
        self._kept: dict[SmtpSession, Event] = {}  # the event says that a job has taken it
        self._limit = 1
        self._refusal = ""
        self._refused_at = -math.inf
        self._succeeded_at = -math.inf
        self._warned_at = -math.inf

    @contextmanager
    def session(
        self, settings: SmtpSettings, *, may_reuse: bool = True, may_keep: Callable[[], bool] = lambda: False
    ) -> Iterator[Loan]:
        """Lend a kept session, however few mails it has left, or a new one. Call it in a `slot`. Raises NoSession."""
        kept = self._take_kept(lambda each: may_reuse and each.can_send(settings))
        session = kept or open_session(settings, self._pipelining)
        is_kept = False

        def hand_back() -> None:
            nonlocal is_kept
            if not is_kept and session.can_send(settings) and may_keep():
                self._keep(session, may_keep)
                is_kept = True

        def keep_or_quit() -> None:
            hand_back()
            if not is_kept:
                session.quit()

        try:
            yield Loan(session, hand_back)
            keep_or_quit()
        except GaveWay:  # between two mails
            keep_or_quit()
            raise
        finally:
            if is_kept:
                with self._changed:
                    self._handed_back -= 1
            else:
                session.close()

    def _take_kept(self, is_usable: Callable[[SmtpSession], bool]) -> SmtpSession | None:
        """Return the usable session that was kept last, so that spare ones expire. Or make room for a new session."""
        with self._changed:
            self._changed.wait_for(lambda: self._kept or not self._ending, CLOSING_SECONDS)
            if not self._kept:
                return None
            session = max(reversed(self._kept), key=is_usable)
            self._kept.pop(session).set()
        if not is_usable(session):
            session.quit()
            return None
        session.is_reused = True
        return session

    def _keep(self, session: SmtpSession, may_keep: Callable[[], bool]) -> None:
        taken = Event()
        with self._changed:
            Thread(target=self._expire, args=[session, taken, may_keep], name="smtp-session", daemon=True).start()
            self._kept[session] = taken
            self._handed_back += 1
            self._changed.notify_all()

    def _expire(self, session: SmtpSession, taken: Event, may_keep: Callable[[], bool]) -> None:
        """End a kept session, unless a job takes it in time."""
        deadline = self._clock() + KEEP_SECONDS
        while not taken.is_set() and may_keep() and self._clock() < deadline:
            taken.wait(KEEP_CHECK_SECONDS)
        with self._changed:
            if taken.is_set():
                return
            del self._kept[session]
            self._ending += 1
        session.quit()
        with self._changed:
            self._ending -= 1
            self._succeeded_at = self._clock()  # the server may count it a little longer
            self._changed.notify_all()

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
        except StaleSession, GaveWay:
            self._succeeded_at = self._clock()  # the server may still count it when its successor connects
            raise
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
        others = self._sessions - self._handed_back + len(self._kept)
        if not others and self._clock() - self._succeeded_at > CLOSING_SECONDS:
            self._refused_at = -math.inf  # an outage says nothing about the limit
            return refusal
        self._limit = max(others, 1)
        self._refusal = str(refusal)
        self._refused_at = self._clock()
        if warn and self._refused_at - self._warned_at >= WARNING_INTERVAL_SECONDS:
            self._warned_at = self._refused_at
            warn(f"the mail server refused one more session, and without max_running other kinds may wait: {refusal}")
        return self._snooze()

    def _snooze(self) -> Snooze:
        return Snooze(random.uniform(*SNOOZE_SECONDS), f"waiting for a free SMTP session: {self._refusal}")


_POOLS: Final[dict[tuple[str, int], SessionPool]] = {}


def session_pool(host: str, port: int) -> SessionPool:
    """Return the pool that all workers of this process share for a server."""
    return _POOLS.setdefault((host, port), SessionPool())
