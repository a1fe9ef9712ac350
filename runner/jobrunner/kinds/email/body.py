"""Encodes what all recipients of an email share: its text, HTML and attachments.

The parts nest as mixed(alternative(text, related(HTML, pictures)), files), without the levels that have only one part.
The email package encodes only the texts, because it would hold several copies of each attachment.
"""

from email.message import MIMEPart
from email.policy import SMTP
from secrets import token_hex
from typing import Final

from jobrunner.kinds.email.headers import disposition_header, header, type_header
from jobrunner.kinds.email.payload import Attachment, Email

# Not every server accepts 8-bit messages.
POLICY: Final = SMTP.clone(cte_type="7bit")
BASE64_LINE_CHARACTERS: Final = 76
BASE64_PIECE_CHARACTERS: Final = 1000 * BASE64_LINE_CHARACTERS

# The headers of a MIME part, an empty line and its content, in pieces of whole lines.
Part = list[bytes]


def encode_body(email: Email) -> Part:
    """Return the outermost part."""
    text = _unless_blank(email.text, email.html)
    html = _unless_blank(email.html, email.text)
    pictures: list[Part] = []
    files: list[Part] = []
    for attachment in email.attachments:
        if attachment.content_id and html is not None:
            pictures.append(_file(attachment, "inline"))
        else:
            files.append(_file(attachment, "attachment"))
    versions = []
    if text is not None:
        versions.append(_text(text, "plain"))
    if html is not None:
        versions.append(_multipart('related; type="text/html"', [_text(html, "html"), *pictures]))
    return _multipart("mixed", [_multipart("alternative", versions), *files])


def _unless_blank(version: str | None, other: str | None) -> str | None:
    """Leave out a blank version if the other has content: a mail program shows only one, even if that is blank."""
    return None if _is_blank(version) and not _is_blank(other) else version


def _is_blank(version: str | None) -> bool:
    return not version or version.isspace()


def _text(text: str, subtype: str) -> Part:
    part = MIMEPart(policy=POLICY)
    part.set_content(text, subtype=subtype)
    return [part.as_bytes()]


def _file(attachment: Attachment, disposition: str) -> Part:
    part = [
        type_header(attachment.content_type, attachment.filename),
        header("Content-Transfer-Encoding", "base64"),
        disposition_header(disposition, attachment.filename),
    ]
    if attachment.content_id:
        part.append(header("Content-ID", f"<{attachment.content_id}>"))
    part.append(b"\r\n")
    for start in range(0, len(attachment.content), BASE64_PIECE_CHARACTERS):
        piece = attachment.content[start : start + BASE64_PIECE_CHARACTERS].encode()
        lines = [piece[at : at + BASE64_LINE_CHARACTERS] for at in range(0, len(piece), BASE64_LINE_CHARACTERS)]
        part.append(b"\r\n".join([*lines, b""]))
    return part


def _multipart(subtype: str, parts: list[Part]) -> Part:
    if len(parts) == 1:
        return parts[0]
    boundary = f"=_{token_hex(16)}"  # random, so that no text can end its own part
    whole = [header("Content-Type", f"multipart/{subtype};", f'boundary="{boundary}"')]
    for part in parts:
        whole += [f"\r\n--{boundary}\r\n".encode(), *part]
    return [*whole, f"\r\n--{boundary}--\r\n".encode()]
