"""How far one attempt has got through its recipients.

An attempt that waits, as for a token, takes several runs. The email log cannot tell the next run whom this attempt has
tried, so it would try a refused recipient again at once, and could spend every token on that.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Final

from jobrunner.errors import PermanentError, Snooze
from jobrunner.kinds.email.db import save_bookmark, take_bookmark
from jobrunner.kinds.email.mail import Mail, MailUnavailable
from jobrunner.model.job import Context, Job

# How often a job on its last attempt checks whether the provider works again.
OUTAGE_SNOOZE_SECONDS: Final = 3600.0


@dataclass(slots=True)
class Tally:
    """The outcomes of one attempt."""

    mails: Sequence[Mail]
    may_have_bookmark: bool
    position: int = 0  # of the next mail
    is_paid: bool = False  # the next mail has its token, which also serves if it needs a new session
    answered: int = 0  # mails that the provider accepted or refused in this run
    provider_failed: bool = False
    again: list[str] = field(default_factory=list)
    given_up: list[str] = field(default_factory=list)

    @property
    def mails_left(self) -> int:
        return len(self.mails) - self.position

    def advance(self) -> None:
        """Go on to the next recipient."""
        self.position += 1
        self.is_paid = False

    def resume(self, job: Job, ctx: Context) -> None:
        """Go on where the last run has stopped. That deletes its bookmark, so a retry or replay starts from the top."""
        if not self.may_have_bookmark:
            return
        with ctx.chunk() as chunk:
            saved = take_bookmark(chunk.connection, job)
        self.may_have_bookmark = False
        if saved is not None and saved["recipients"] == self._digest():  # an operator may have edited the payload
            self.position = saved["position"]
            self.provider_failed = saved["provider_failed"]
            self.again = saved["again"]
            self.given_up = saved["given_up"]

    def suspend(self, job: Job, ctx: Context) -> None:
        """Leave a bookmark for the next run."""
        if not self.position:
            return
        bookmark = {
            "recipients": self._digest(),
            "position": self.position,
            "provider_failed": self.provider_failed,
            "again": self.again,
            "given_up": self.given_up,
        }
        with ctx.chunk() as chunk:
            save_bookmark(chunk.connection, job, bookmark)

    def end(self, job: Job) -> None:
        """Raise if a recipient got no mail. A failure of the provider never uses up the last attempt."""
        problems = "; ".join(self.again + self.given_up)
        if self.provider_failed and job.attempts >= job.max_attempts:
            raise Snooze(OUTAGE_SNOOZE_SECONDS, problems)
        if self.again:
            raise MailUnavailable(problems)
        if self.given_up:
            raise PermanentError(problems)

    def _digest(self) -> str:
        return sha256("\n".join(mail.recipient for mail in self.mails).encode()).hexdigest()
