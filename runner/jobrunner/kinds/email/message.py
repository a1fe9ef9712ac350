"""Builds the mails of an email_send payload, one for each recipient. No value of the payload can add a header."""

from collections.abc import Collection, Iterator
from email.errors import MessageError
from email.headerregistry import Address
from typing import Any

from jobrunner.errors import PermanentError
from jobrunner.kinds.email.body import encode_body
from jobrunner.kinds.email.headers import address_header, header, text_header
from jobrunner.kinds.email.mail import Mail
from jobrunner.kinds.email.payload import Email, read_payload
from jobrunner.kinds.email.settings import ALLOWED_FROM
from jobrunner.kinds.errors import refuse


def compose(payload: dict[str, Any], default_sender: Address, allowed_senders: Collection[str] = ()) -> list[Mail]:
    """Build the mails of a payload, without Message-ID and Date. They share the bytes of everything but the header To.

    Raises PermanentError for a payload that cannot be sent.
    """
    email = read_payload(payload)
    sender = email.sender or default_sender
    allowed = {default_sender.addr_spec.lower(), *allowed_senders}
    if allowed.isdisjoint([sender.addr_spec.lower(), sender.domain.lower()]):
        raise PermanentError(
            f"the sender {sender.addr_spec} is not allowed: add it or its domain to {ALLOWED_FROM}, and replay the job"
        )
    try:
        shared = [*_shared_headers(email, sender), *encode_body(email)]
        filenames = tuple(attachment.filename for attachment in email.attachments)
        return [
            Mail(sender.addr_spec, to.addr_spec, email.subject, (address_header("To", to), *shared), filenames)
            for to in email.recipients
        ]
    except (MessageError, ValueError, IndexError) as error:
        refuse(f"the email cannot be built: {error}")


def _shared_headers(email: Email, sender: Address) -> Iterator[bytes]:
    yield address_header("From", sender)
    yield text_header("Subject", email.subject)
    if email.reply_to:
        yield address_header("Reply-To", email.reply_to)
    if email.unsubscribe_url:  # RFC 8058. Mail providers do not read a URL that is folded or encoded
        yield header("List-Unsubscribe", f"<{email.unsubscribe_url}>")
        yield header("List-Unsubscribe-Post", "List-Unsubscribe=One-Click")
    for name, value in email.headers.items():
        yield text_header(name, value)
    yield header("MIME-Version", "1.0")
