"""Decides whether an SMTP refusal is about one mail, or would hit every mail in the queue.

Only a reply that clearly blames the recipient or the message ends a job at once, and only one that clearly blames the
sender or the provider outlasts the job's attempts. Servers word both in too many ways to list, so any other refusal is
an ordinary failure. Its retries give an operator days to repair an account.
"""

import re
from collections.abc import Collection
from typing import Final, Literal

from jobrunner.kinds.email.mail import MailRefused, MailUnavailable, ProviderBusy, ProviderRefused, SessionRefused

Stage = Literal["MAIL", "RCPT", "DATA", "message"]

CLOSING: Final = 421
BAD_PARAMETER: Final = 501
AUTHENTICATION: Final = (432, 454, 530, 534, 535, 538)
ADDRESS: Final = re.compile(r"\S*@\S*|https?://\S*")

# Providers report the sender's problems with any status code, including those of an unknown or full mailbox.
SENDER_WORDS: Final = re.compile(
    r"sender|sendas|\bfrom\W* (address|header|domain|field)|your (account|mailbox|domain|plan|quota)|suspend"
    r"|outgoing|outbound|submission|sending|to send|daily|hourly|per (minute|hour|day)"
)
# Enhanced status codes (RFC 3463): an unknown address, or a message that is too large or malformed.
MAIL_STATUS: Final = re.compile(r"[45]\.(1\.([12346]|10)|2\.3|3\.4|6\.\d+)\b|5\.4\.1\b")
# A disabled or full mailbox. After the message, that may be the one in which the provider keeps the sender's copy.
MAILBOX_STATUS: Final = re.compile(r"[45]\.2\.[12]\b")
MALWARE: Final = re.compile(r"\b(virus|malware)\b")
ATTACHMENT_WORDS: Final = re.compile(r"\b(attachment|attached file|file ?(name|extension|type))s?\b")
# With these, a reply that mentions attachments may be about the account or the provider's scanner.
NOT_THE_FILE: Final = re.compile(
    r"^5\.3\.|account|quota|storage|spam|authenticat"
    r"|\bscan|unavailable|not available|is down|temporar|try again later|time(d )?out"
)
# The sender's address, the mail system, congestion, security, policy and our greeting.
PROVIDER_SIGNS: Final = re.compile(
    r"^[45]\.(1\.[78]|3\.\d+|4\.5|7\.\d+)\b|relay(ing| access)|authenticat|not verified|access denied|\b(helo|ehlo) "
)
# For servers that send no status code, or an unspecific one.
MAIL_WORDS: Final = re.compile(
    r"(no such|unknown|invalid) (user|recipient|mailbox)|(user|recipient) (is )?(unknown|not found)"
    r"|too (large|big)|message size"
)
RECIPIENT_WORDS: Final = re.compile(
    r"is unknown|does not exist|(mailbox|domain) not found|unroute?able|mailbox (is )?full"
    r"|(invalid|illegal|malformed|bad) (address|rcpt)"
)
SESSION_WORDS: Final = re.compile(
    r"(too many|concurrent|simultaneous) (smtp )?(connections|sessions)|thread limit", re.IGNORECASE
)


def is_session_limit(code: int, text: str) -> bool:
    """Return whether a reply refuses one more session. Some servers count them only once they know the account."""
    return code // 100 == 4 and SESSION_WORDS.search(text) is not None


def refusal(
    stage: Stage, code: int, text: str, advice: str | None = None, filenames: Collection[str] = ()
) -> MailRefused | MailUnavailable:
    """Return the error for a negative reply, with the advice unless the mail is to blame.

    The stage alone does not decide: many servers report a problem of the sender only at RCPT or after the message.
    """
    reply = f"{code} {text}"
    advised = f"{reply}: {advice}" if advice else reply
    if stage != "RCPT" and is_session_limit(code, text):  # a reply to RCPT may quote the recipient's own server
        return SessionRefused(reply) if stage == "MAIL" else ProviderBusy(reply)
    if code == CLOSING or stage == "MAIL":
        return MailUnavailable(advised)
    match _blame(stage, code, _words(text, filenames), has_seen_files=stage == "message" and bool(filenames)):
        case "mail":
            return MailRefused(reply, permanent=500 <= code <= 599)
        case "provider":
            return ProviderRefused(advised)
        case "unclear":
            return MailRefused(advised, permanent=False)


def _words(text: str, filenames: Collection[str]) -> str:
    """Return the server's own words. What it quotes must not count, such as "daily" in the name daily.js."""
    text = text.lower()
    for name in filenames:
        if re.search(r"\w\.\w", name):  # without an extension, it could be any word of the reply
            text = re.sub(rf"(?<![\w.@/-]){re.escape(name.lower())}(?![\w@])", "attachment", text)
    return " ".join(ADDRESS.sub("", text).split())


def _blame(stage: Stage, code: int, words: str, *, has_seen_files: bool) -> Literal["mail", "provider", "unclear"]:
    """Go through the evidence from the strongest to the weakest."""
    if stage == "DATA" or code in AUTHENTICATION or SENDER_WORDS.search(words):
        return "provider"
    if MAIL_STATUS.match(words) or (stage == "RCPT" and MAILBOX_STATUS.match(words)):
        return "mail"
    if code >= 500 and MALWARE.search(words):  # a temporary reply means that the provider's scanner is down
        return "mail"
    if code >= 500 and has_seen_files and ATTACHMENT_WORDS.search(words) and not NOT_THE_FILE.search(words):
        return "mail"
    if PROVIDER_SIGNS.search(words):
        return "provider"
    if stage == "RCPT" and (code == BAD_PARAMETER or RECIPIENT_WORDS.search(words)):
        return "mail"
    return "mail" if MAIL_WORDS.search(words) else "unclear"
