"""Decides whether an SMTP refusal is about one mail, or would hit every mail in the queue."""

from __future__ import annotations

import re
from typing import Final, Literal

from jobrunner.kinds.email.mail import MailRefused, MailUnavailable, ProviderRefused

Stage = Literal["MAIL", "RCPT", "DATA", "message"]

CLOSING: Final = 421
AUTHENTICATION: Final = (432, 454, 530, 534, 535, 538)
# The patterns match an enhanced status code (RFC 3463), or the wording of servers that send none.
# An unknown, disabled or full mailbox; a message that is too large or malformed, or carries malware.
ABOUT_THE_MAIL: Final = re.compile(r"^[45]\.(1\.([12346]|10)|2\.[123]|3\.4|4\.1|6\.\d+)\b|virus|malware")
# The sender's address; the mail system; congestion; security and policy.
ABOUT_THE_PROVIDER: Final = re.compile(
    r"^[45]\.(1\.[78]|3\.\d+|4\.5|7\.\d+)\b"
    r"|sender|sendas|from address|relay|authenticat|not verified|access denied|not allowed to send"
)
# Some providers report the sender's quota with the status code of a full mailbox.
SENDING_LIMIT: Final = re.compile(r"(sending|submission|daily|hourly)[a-z ]{0,20}(quota|limit|paused|suspended)")


def refusal(stage: Stage, code: int, text: str) -> MailRefused | MailUnavailable:
    """Return the error for a negative reply.

    The stage alone does not decide: many servers report a problem of the sender only at RCPT or after the message.
    """
    reply = f"{code} {text}"
    if code == CLOSING or stage == "MAIL":
        return MailUnavailable(reply)
    words = " ".join(word for word in text.lower().split() if "@" not in word)
    permanent = 500 <= code <= 599
    if code in AUTHENTICATION or SENDING_LIMIT.search(words):
        return ProviderRefused(reply)
    if ABOUT_THE_MAIL.search(words):
        return MailRefused(reply, permanent=permanent)
    if ABOUT_THE_PROVIDER.search(words) or stage == "DATA" or (stage == "message" and not permanent):
        return ProviderRefused(reply)
    return MailRefused(reply, permanent=permanent)
