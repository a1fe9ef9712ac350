"""Carries the result of an action to the next page in a cookie, so that any replica can show it.

No link can set the text, as it could in a query string. With https, the prefix `__Host-` also keeps neighbouring
subdomains from setting the cookie. Its name depends on the person, so the next user of a browser does not see it.
"""

import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from hashlib import sha256
from typing import Final

from starlette.responses import Response

from jobrunner.web.visit import Visit

SECONDS: Final = 60
COOKIE_BYTES: Final = 2000  # by default, nginx takes 4 KiB of response headers in all


def read(visit: Visit, user: str) -> str | None:
    """Return the message that waits for this person."""
    try:
        return zlib.decompress(urlsafe_b64decode(visit.cookie(_name(visit, user)) + "==")).decode()
    except ValueError, zlib.error:
        return None


def write(answer: Response, visit: Visit, user: str, text: str | None) -> None:
    """Leave a message for this person's next page, or with None remove it."""
    value, seconds = ("", 0) if text is None else (_pack(text), SECONDS)
    answer.set_cookie(_name(visit, user), value, seconds, secure=visit.is_secure, httponly=True, samesite="strict")


def _name(visit: Visit, user: str) -> str:
    digest = sha256(f"{visit.root} {user}".encode()).hexdigest()[:16]
    return f"{'__Host-' if visit.is_secure else ''}jobs-message-{digest}"


def _pack(text: str) -> str:
    """Compress a text, which may have a similar note for each of a hundred jobs, and shorten it until it fits."""
    packed = urlsafe_b64encode(zlib.compress(text.encode())).decode().rstrip("=")
    return packed if len(packed) <= COOKIE_BYTES else _pack(f"{text[: len(text) * 3 // 4]}…")
