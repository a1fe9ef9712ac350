"""The job kind email_send: marks, sends and records one recipient after the other."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from email.utils import format_datetime
from typing import Final

from jobrunner.errors import PermanentError, RateLimited, Snooze
from jobrunner.job import Context, Job, needs
from jobrunner.kinds.email.db import EmailMark, mark_email, record_email, record_email_sent
from jobrunner.kinds.email.headers import header
from jobrunner.kinds.email.keeping import KeepRule
from jobrunner.kinds.email.mail import (
    LoginRefused,
    Mail,
    MailRefused,
    MailUnavailable,
    NoSession,
    ProviderRefused,
    StaleSession,
)
from jobrunner.kinds.email.message import compose
from jobrunner.kinds.email.sessions import Loan, session_pool
from jobrunner.kinds.email.settings import HOST, HOST_VALUE, SmtpSettings, check_smtp
from jobrunner.kinds.environ import read_settings
from jobrunner.payload.batch_counts import without_batch_counts

PROVIDER: Final = "smtp"
# How often a job on its last attempt checks whether the provider works again.
OUTAGE_SNOOZE_SECONDS: Final = 3600.0
# How long all mail waits after a session could not be opened. A server may be back in a moment, but a password is not.
CONNECT_COOL_DOWN_SECONDS: Final = 10.0
LOGIN_COOL_DOWN_SECONDS: Final = 60.0


@dataclass(slots=True)
class Tally:
    """The outcomes of one run."""

    answered: int = 0  # mails that the provider accepted or refused
    provider_failed: bool = False
    again: list[str] = field(default_factory=list)
    given_up: list[str] = field(default_factory=list)

    def end(self, job: Job) -> None:
        """Raise if a recipient got no mail. A failure of the provider never uses up the last attempt."""
        problems = "; ".join(self.again + self.given_up)
        if self.provider_failed and job.attempts >= job.max_attempts:
            raise Snooze(OUTAGE_SNOOZE_SECONDS, problems)
        if self.again:
            raise MailUnavailable(problems)
        if self.given_up:
            raise PermanentError(problems)


@needs(HOST, HOST_VALUE, check_smtp)
def email_send(job: Job, ctx: Context) -> None:
    """Send the mail of the payload, once to each recipient.

    The mark of a recipient is committed before the provider is called, and the record after it. A run that finds the
    mark of a lost run sends the mail once more with the same Message-ID, and never a third time. The last record
    and the completion of the job are one commit.
    """
    settings = read_settings(SmtpSettings.from_environ)
    advice = "send the mail from a callback of your own that has the parameter `batch: dict`"
    payload = without_batch_counts(job.payload, to_run_anyway=advice)
    mails = deque(compose(payload, settings.sender, settings.allowed_senders))
    pool = session_pool(settings.host, settings.port)
    keep_rule = KeepRule(ctx)
    may_reuse = True
    tally = Tally()
    while mails:
        answered_before = tally.answered
        try:
            with (
                pool.slot(job.releases, ctx.logger.warning),
                pool.session(settings, len(mails), may_reuse=may_reuse, may_keep=keep_rule.may_keep) as loan,
            ):
                if not tally.answered:
                    ctx.give_way()  # the first call only tells the runner that the preparation is over
                while mails and loan.session.mails_left > 0:
                    # After a refusal, the next run would repeat that mail without a delay.
                    if tally.answered and not (tally.again or tally.given_up):
                        ctx.give_way()
                    mark = _mark(job, ctx, mails[0], settings.sender.domain)
                    keep_rule.is_only_runner = mark.is_only_runner
                    _one(job, ctx, loan, mails[0], mark, tally, is_last=len(mails) == 1)
                    mails.popleft()
        except StaleSession:
            may_reuse = False
        except NoSession as error:
            seconds = LOGIN_COOL_DOWN_SECONDS if isinstance(error, LoginRefused) else CONNECT_COOL_DOWN_SECONDS
            raise RateLimited(seconds, str(error)) from error
        except MailUnavailable as error:
            # Servers limit the mails per connection, so reconnect as long as each connection makes progress.
            if tally.answered == answered_before:
                tally.again.append(str(error))
                tally.provider_failed = True
                break
    tally.end(job)


def _one(job: Job, ctx: Context, loan: Loan, mail: Mail, mark: EmailMark, tally: Tally, *, is_last: bool) -> None:
    """Serve one recipient. MailUnknown leaves the mark as it is, for the next run to find."""
    if mark.decision in ("refused", "unknown"):
        tally.given_up.append(f"{mail.recipient}: {mark.decision}, see the email log")
    if mark.decision != "send":
        return
    stamp = header("Message-ID", mark.message_id) + header("Date", format_datetime(datetime.now(UTC)))
    try:
        reply = loan.send(replace(mail, pieces=(stamp, *mail.pieces)))
    except MailRefused as error:
        tally.provider_failed |= isinstance(error, ProviderRefused)
        (tally.given_up if error.permanent else tally.again).append(f"{mail.recipient}: {error}")
        _record_failure(job, ctx, mail, "refused" if error.permanent else "failed", error)
    except MailUnavailable as error:
        _record_failure(job, ctx, mail, "failed", error)
        raise
    except StaleSession:
        _record_failure(job, ctx, mail, "failed", None)  # or the next mark would count a lost reply
        raise
    else:
        if is_last:
            loan.hand_back()
        with ctx.chunk() as chunk:
            record_email_sent(chunk.connection, job, mail.recipient, reply)
            if is_last and not tally.again and not tally.given_up:
                chunk.finish()
    tally.answered += 1


def _mark(job: Job, ctx: Context, mail: Mail, domain: str) -> EmailMark:
    """Commit the mark."""
    with ctx.chunk() as chunk:
        return mark_email(
            chunk.connection,
            job,
            recipient=mail.recipient,
            subject=mail.subject,
            provider=PROVIDER,
            domain=domain,
        )


def _record_failure(job: Job, ctx: Context, mail: Mail, outcome: str, error: Exception | None) -> None:
    """Commit that a mail was not sent, and why."""
    text = None if error is None else str(error).replace("\x00", "")
    with ctx.chunk() as chunk:
        record_email(chunk.connection, job, mail.recipient, outcome, text)
