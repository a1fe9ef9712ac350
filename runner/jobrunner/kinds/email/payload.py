"""Reads and checks the payload of email_send. mdm._check_email applies the same rules at enqueue."""

import re
from dataclasses import dataclass
from email.errors import MessageError
from email.headerregistry import Address
from email.policy import SMTP
from typing import Any, Final

from jobrunner.errors import PermanentError
from jobrunner.kinds.errors import refuse

KEYS: Final = {"to", "subject", "text", "html", "from", "reply_to", "unsubscribe_url", "attachments", "headers"}
ATTACHMENT_KEYS: Final = {"filename", "content_type", "content", "content_id"}
MAX_ATTACHMENTS: Final = 100
MAX_HEADERS: Final = 100
MAX_NAME_CHARACTERS: Final = 255
MAX_RECIPIENTS: Final = 100
MAX_HEADER_CHARACTERS: Final = 900
MAX_ADDRESS_CHARACTERS: Final = 254
CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]")
LINE_BREAK: Final = re.compile(r"[\r\n]")
# "=?" would start an encoded word.
ATOM: Final = r"[A-Za-z0-9!#$%&'*+/=?^_`{|}~-]+"
ADDRESS: Final = re.compile(
    rf"(?=[^@]{{1,64}}@[^@]{{1,189}}$)(?!.*=\?){ATOM}(\.{ATOM})*@[A-Za-z0-9-]+(\.[A-Za-z0-9-]+)*"
)
# A host, and then only the characters that RFC 3986 allows. Angle brackets would end the URL in its header.
HTTPS_URL: Final = re.compile(r"(?i:https)://(?![/?#:@])[\w.~:/?#\[\]@!$&'()*,+;=%-]+", re.ASCII)
# MIME does not allow base64 for the types multipart and message.
CONTENT_TYPE: Final = re.compile(
    r'(?!(?i:multipart|message)/)[\w.+-]+/[\w.+-]+(; ?[\w-]+=([\w.+-]+|"[\w .+/,:-]+"))*', re.ASCII
)
CONTENT_ID: Final = re.compile(r"[\w.@+$=-]+", re.ASCII)
BASE64: Final = re.compile(r"[A-Za-z0-9+/]*+={0,2}")
CUSTOM_HEADER: Final = re.compile(r"[Xx]-[\w.-]{1,74}", re.ASCII)
STANDARD_HEADERS: Final = ("In-Reply-To", "References", "Auto-Submitted", "List-Id")
# Programs parse the standard headers, so their values cannot be encoded.
STANDARD_VALUE: Final = re.compile(r"(?!.*=\?) *[!-~][ -~]*")


@dataclass(frozen=True, slots=True)
class Attachment:
    """A file. Its content is base64 without line breaks."""

    filename: str
    content_type: str
    content: str
    content_id: str | None


@dataclass(frozen=True, slots=True)
class Email:
    """A checked payload."""

    recipients: list[Address]
    subject: str
    text: str | None
    html: str | None
    sender: Address | None
    reply_to: Address | None
    unsubscribe_url: str | None
    attachments: list[Attachment]
    headers: dict[str, str]


def read_payload(payload: dict[str, Any]) -> Email:
    """Raises PermanentError for a payload that can never be sent. No error quotes a redacted value."""
    if payload.keys() - KEYS:
        raise PermanentError(f"unknown key in the payload: {', '.join(sorted(payload.keys() - KEYS))[:200]}")
    recipients = _recipients(payload.get("to"))
    if "unsubscribe_url" in payload and len(recipients) > 1:  # any of them could unsubscribe the one it names
        raise PermanentError("`unsubscribe_url` needs exactly one recipient: enqueue a job for each, with its own URL")
    bodies = [payload[key] for key in ("text", "html") if payload.get(key) is not None]
    if not bodies or not all(isinstance(body, str) for body in bodies):
        raise PermanentError("an email needs a text: `text`, `html` or both")
    return Email(
        recipients=recipients,
        subject=_line(payload.get("subject"), "the subject"),
        text=payload.get("text"),
        html=payload.get("html"),
        sender=_address(payload["from"]) if "from" in payload else None,
        reply_to=_checked(payload["reply_to"], "") if "reply_to" in payload else None,
        unsubscribe_url=_unsubscribe_url(payload["unsubscribe_url"]) if "unsubscribe_url" in payload else None,
        attachments=_attachments(payload.get("attachments", [])),
        headers=_headers(payload.get("headers", {})),
    )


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
    """Read a recipient or sender: an address, or an object with address and name."""
    if isinstance(given, dict) and given.keys() <= {"address", "name"}:
        return _checked(given.get("address"), _line(given.get("name", ""), "a display name"))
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
        refuse(f"not an email address: {address[:100]!r}: {error}")


def _line(given: Any, what: str, max_characters: int = MAX_HEADER_CHARACTERS) -> str:
    """Return a text that fits into a header."""
    if not isinstance(given, str) or len(given) > max_characters or CONTROL.search(given):
        raise PermanentError(f"{what} must be one line of at most {max_characters} characters")
    # It would be sent as literal text, but some mail programs decode a header twice.
    if "=?" in given and LINE_BREAK.search(SMTP.header_fetch_parse("Subject", given)):
        raise PermanentError(f"{what} contains an encoded line break")
    return given


def _unsubscribe_url(given: Any) -> str:
    """Check the URL without quoting it, because it holds the recipient's token."""
    url = _line(given, "`unsubscribe_url`")
    if not HTTPS_URL.fullmatch(url):
        raise PermanentError("`unsubscribe_url` must be an https:// URL, with spaces and special characters %-encoded")
    return url


def _attachments(given: Any) -> list[Attachment]:
    if not isinstance(given, list) or len(given) > MAX_ATTACHMENTS:
        raise PermanentError(f"`attachments` must be a list of at most {MAX_ATTACHMENTS} objects")
    attachments = [_attachment(one, f"attachment #{number}") for number, one in enumerate(given, 1)]
    content_ids = [one.content_id for one in attachments if one.content_id]
    if len(set(content_ids)) < len(content_ids):
        raise PermanentError("two attachments have the same `content_id`: give each its own")
    return attachments


def _attachment(given: Any, what: str) -> Attachment:
    if not isinstance(given, dict) or given.keys() - ATTACHMENT_KEYS:
        raise PermanentError(f"{what} must be an object with filename, content_type, content and optionally content_id")
    filename = _line(given.get("filename"), f"`filename` of {what}", MAX_NAME_CHARACTERS)
    if not filename:
        raise PermanentError(f"`filename` of {what} must not be empty")
    if given.get("content_type") is None:
        raise PermanentError(f"{what} has no `content_type`: if you do not know it, use application/octet-stream")
    content_type = _line(given.get("content_type"), f"`content_type` of {what}", MAX_NAME_CHARACTERS)
    if not CONTENT_TYPE.fullmatch(content_type):
        raise PermanentError(f"`content_type` of {what} must be a MIME type other than multipart/* and message/*")
    content_id = given.get("content_id")
    if content_id is not None and not CONTENT_ID.fullmatch(
        _line(content_id, f"`content_id` of {what}", MAX_NAME_CHARACTERS)
    ):
        raise PermanentError(f"`content_id` of {what} may have only ASCII letters, digits and _ . @ + $ = -")
    return Attachment(filename, content_type, _base64(given.get("content"), what), content_id)


def _base64(given: Any, what: str) -> str:
    """Allow line breaks, because PostgreSQL's encode() writes them."""
    if isinstance(given, str):
        content = given.replace("\n", "").replace("\r", "")
        if len(content) % 4 == 0 and BASE64.fullmatch(content):
            return content
    raise PermanentError(f"`content` of {what} must be standard base64, with its padding")


def _headers(given: Any) -> dict[str, str]:
    if not isinstance(given, dict) or len(given) > MAX_HEADERS:
        raise PermanentError(f"`headers` must be an object of at most {MAX_HEADERS} names and their values")
    if len({name.lower() for name in given}) < len(given):
        raise PermanentError("two names in `headers` differ only in their case: keep one")
    return {name: _header_value(name, value) for name, value in given.items()}


def _header_value(name: str, given: Any) -> str:
    if CUSTOM_HEADER.fullmatch(name):
        return _line(given, f"the header {name}")
    if name.lower().startswith("list-unsubscribe"):
        raise PermanentError(f"the header {name[:100]!r} is not allowed: use `unsubscribe_url`, which sets it")
    if name.lower() not in map(str.lower, STANDARD_HEADERS):
        raise PermanentError(f"the header {name[:100]!r} is not allowed: use X-..., {', '.join(STANDARD_HEADERS)}")
    value = _line(given, f"the header {name}")
    if not STANDARD_VALUE.fullmatch(value):
        raise PermanentError(f"the header {name} must be ASCII, not empty, and without encoded words")
    return value.strip()
