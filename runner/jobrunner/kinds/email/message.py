"""Builds the mails of an email_send payload, one for each recipient. No value of the payload can add a header."""

from __future__ import annotations

import re
from email.errors import MessageError
from email.headerregistry import Address
from email.message import EmailMessage
from email.policy import SMTP
from typing import Any, Final

from jobrunner.errors import PermanentError
from jobrunner.kinds.email.headers import Header, address_header, text_header
from jobrunner.kinds.email.mail import Mail

# Not every server accepts 8-bit messages.
POLICY: Final = SMTP.clone(cte_type="7bit")
KEYS: Final = {"to", "subject", "text", "html", "reply_to", "unsubscribe_url"}
MAX_RECIPIENTS: Final = 100
MAX_HEADER_CHARACTERS: Final = 900
MAX_ADDRESS_CHARACTERS: Final = 254
CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]")
LINE_BREAK: Final = re.compile(r"[\r\n]")
# The same rule as in mdm._check_email. "=?" would start an encoded word.
ATOM: Final = r"[A-Za-z0-9!#$%&'*+/=?^_`{|}~-]+"
ADDRESS: Final = re.compile(
    rf"(?=[^@]{{1,64}}@[^@]{{1,189}}$)(?!.*=\?){ATOM}(\.{ATOM})*@[A-Za-z0-9-]+(\.[A-Za-z0-9-]+)*"
)
# A host, and then only the characters that RFC 3986 allows. Angle brackets would end the URL in its header.
HTTPS_URL: Final = re.compile(r"(?i:https)://(?![/?#:@])[\w.~:/?#\[\]@!$&'()*,+;=%-]+", re.ASCII)


def compose(payload: dict[str, Any], sender: Address) -> list[Mail]:
    """Build the mails of a payload, without Message-ID. Raises PermanentError for a payload that can never be sent.

    Payload: `to` (addresses, or {"address", "name"} objects), `subject`, `text` or `html` or both, `reply_to`,
    `unsubscribe_url`.
    """
    if payload.keys() - KEYS:
        raise PermanentError(f"unknown key in the payload: {', '.join(sorted(payload.keys() - KEYS))[:200]}")
    recipients = _recipients(payload.get("to"))
    if "unsubscribe_url" in payload and len(recipients) > 1:  # any of them could unsubscribe the one it names
        raise PermanentError("`unsubscribe_url` needs exactly one recipient: enqueue a job for each, with its own URL")
    try:
        return [Mail(address.addr_spec, _message(payload, sender, address)) for address in recipients]
    except (MessageError, ValueError, IndexError) as error:
        raise PermanentError(f"the email cannot be built: {error}") from error


def _recipients(given: Any) -> list[Address]:
    """Return the recipients in their order. An address that differs only in its case counts once."""
    if not isinstance(given, list) or not 1 <= len(given) <= MAX_RECIPIENTS:
        raise PermanentError(f"`to` must be a list of 1 to {MAX_RECIPIENTS} recipients")
    unique: dict[str, Address] = {}
    for one in given:
        address = _address(one)
        unique.setdefault(address.addr_spec.lower(), address)
    return list(unique.values())


def _address(given: Any) -> Address:
    """Read one recipient: an address, or an object with address and name."""
    if isinstance(given, dict) and given.keys() <= {"address", "name"}:
        return _checked(given.get("address"), _line(given.get("name", ""), "a recipient's name"))
    return _checked(given, "")


def _checked(address: Any, name: str) -> Address:
    """Accept plain addresses only: no comments, quotes, brackets or non-ASCII characters."""
    good = isinstance(address, str) and len(address) <= MAX_ADDRESS_CHARACTERS and ADDRESS.fullmatch(address)
    if not good:
        remedy = "" if str(address).isascii() else ": use ASCII, with an international domain in its xn-- form"
        raise PermanentError(f"not an email address: {str(address)[:100]!r}{remedy}")
    try:
        return Address(name, addr_spec=address)
    except (MessageError, ValueError, IndexError) as error:
        raise PermanentError(f"not an email address: {address[:100]!r}: {error}") from error


def _line(given: Any, what: str) -> str:
    """Return a text that fits into a header."""
    if not isinstance(given, str) or len(given) > MAX_HEADER_CHARACTERS or CONTROL.search(given):
        raise PermanentError(f"{what} must be one line of at most {MAX_HEADER_CHARACTERS} characters")
    # It would be sent as literal text, but some mail programs decode a header twice.
    if "=?" in given and LINE_BREAK.search(POLICY.header_fetch_parse("Subject", given)):
        raise PermanentError(f"{what} contains an encoded line break")
    return given


def _unsubscribe_url(given: Any) -> str:
    """Check the URL without quoting it, because it holds the recipient's token."""
    url = _line(given, "`unsubscribe_url`")
    if not HTTPS_URL.fullmatch(url):
        raise PermanentError("`unsubscribe_url` must be an https:// URL, with spaces and special characters %-encoded")
    return url


def _message(payload: dict[str, Any], sender: Address, recipient: Address) -> EmailMessage:
    """Build the message to one recipient."""
    message = EmailMessage(policy=POLICY)
    message["From"] = address_header("From", sender)
    message["To"] = address_header("To", recipient)
    message["Subject"] = text_header("Subject", _line(payload.get("subject"), "the subject"))
    if "reply_to" in payload:
        message["Reply-To"] = address_header("Reply-To", _checked(payload["reply_to"], ""))
    if "unsubscribe_url" in payload:  # RFC 8058. Mail providers do not read a URL that is folded or encoded
        url = f"<{_unsubscribe_url(payload['unsubscribe_url'])}>"
        message["List-Unsubscribe"] = Header("List-Unsubscribe", url, [url])
        message["List-Unsubscribe-Post"] = "List-Unsubscribe=One-Click"
    text, html = payload.get("text"), payload.get("html")
    if not all(part is None or isinstance(part, str) for part in (text, html)) or (text is None and html is None):
        raise PermanentError("an email needs a text: `text`, `html` or both")
    if text is not None:
        message.set_content(text)
    if html is not None and text is not None:
        message.add_alternative(html, subtype="html")
    elif html is not None:
        message.set_content(html, subtype="html")
    return message
