"""The job kind email_send: marks, sends and records one recipient after the other."""

from dataclasses import replace
from datetime import UTC, datetime
from email.utils import format_datetime
from typing import Final

from jobrunner.errors import GaveWay, RateLimited, Snooze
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
from jobrunner.kinds.email.tally import Tally
from jobrunner.kinds.environ import read_settings
from jobrunner.model.job import Context, Job, needs
from jobrunner.payload.batch_counts import without_batch_counts

PROVIDER: Final = "smtp"
# How long all mail waits after a session could not be opened. A server may be back in a moment, but a password is not.
CONNECT_COOL_DOWN_SECONDS: Final = 10.0
LOGIN_COOL_DOWN_SECONDS: Final = 60.0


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
    mails = compose(payload, settings.sender, settings.allowed_senders)
    tally = Tally(mails, may_have_bookmark=len(mails) > 1 and job.releases > 0)
    try:
        _send_all(job, ctx, settings, tally)
    except Snooze, GaveWay:
        tally.suspend(job, ctx)
        raise
    tally.end(job)


def _send_all(job: Job, ctx: Context, settings: SmtpSettings, tally: Tally) -> None:
    """Serve the recipients, in as many sessions as it takes. Raises Snooze or GaveWay if the job has to wait."""
    pool = session_pool(settings.host, settings.port)
    keep_rule = KeepRule(ctx)
    may_reuse = True
    while tally.mails_left:
        answered_before = tally.answered
        try:
            with (
                pool.slot(job.releases, ctx.logger.warning),
                pool.session(settings, may_reuse=may_reuse, may_keep=keep_rule.may_keep) as loan,
            ):
                if not tally.answered:
                    ctx.give_way()  # the first call only tells the runner that the preparation is over
                tally.resume(job, ctx)
                while tally.mails_left and loan.session.mails_left > 0:
                    if tally.answered:
                        ctx.give_way()
                    mail = tally.mails[tally.position]
                    needs_token = not tally.is_paid and loan.session.fits(mail)
                    mark = _mark(job, ctx, mail, settings.sender.domain, keep_rule, needs_token=needs_token)
                    tally.is_paid = True
                    _one(job, ctx, loan, mail, mark, tally, is_last=tally.mails_left == 1)
                    tally.advance()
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


def _mark(job: Job, ctx: Context, mail: Mail, domain: str, keep_rule: KeepRule, *, needs_token: bool) -> EmailMark:
    """Commit the mark, and pay for a mail that is to be sent. Without a token, the mark is rolled back."""
    with ctx.chunk() as chunk:
        mark = mark_email(
            chunk.connection,
            job,
            recipient=mail.recipient,
            subject=mail.subject,
            provider=PROVIDER,
            domain=domain,
        )
        keep_rule.is_only_runner = mark.is_only_runner  # first, so that a job without a token can leave its session
        if needs_token and mark.decision == "send":
            ctx.take_token()
        return mark


def _record_failure(job: Job, ctx: Context, mail: Mail, outcome: str, error: Exception | None) -> None:
    """Commit that a mail was not sent, and why."""
    text = None if error is None else str(error).replace("\x00", "")
    with ctx.chunk() as chunk:
        record_email(chunk.connection, job, mail.recipient, outcome, text)
