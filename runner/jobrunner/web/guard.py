"""Refuses requests that no page of ours has made, and tells browsers what pages may do."""

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Final
from urllib.parse import urlsplit

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import PlainTextResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from jobrunner.web.visit import Visit

HEADERS: Final = {
    "cache-control": "no-store, private",  # the site-wide cache of older Django versions heeds only "private"
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "referrer-policy": "same-origin",  # "no-referrer" would make browsers send `Origin: null` with our own forms
    "x-content-type-options": "nosniff",
}
FOREIGN_FORM: Final = "This form was sent by another site."
PUBLIC_URL: Final = re.compile(r"(?P<origin>https?://[\w.:\[\]-]+)(?P<path>(/[\w~-][\w.~-]*)*)/?", re.ASCII | re.I)


def split_url(url: str) -> tuple[str, str] | None:
    """Split a public URL into the origin, as browsers send it, and the path prefix. Returns None for any other text."""
    match = PUBLIC_URL.fullmatch(url)
    if match is None:
        return None
    origin = match["origin"].lower()
    return origin.removesuffix(":443" if origin.startswith("https:") else ":80"), match["path"]


def with_headers(answer: Response) -> Response:
    """Add the headers that every response has."""
    answer.headers.update(HEADERS)
    return answer


def cross_site_problem(visit: Visit, origin: str) -> str | None:
    """Say why a mounted dashboard refuses a visit: the application's cookies may come with any site's requests.

    The Host and forwarded headers play no part. Without an `origin` there are no actions, only a switch for refreshing.
    """
    site = visit.headers.get("sec-fetch-site")
    if visit.is_post and origin:
        is_ours = _is_own_form(visit.headers, [origin])
        return None if is_ours else f"{FOREIGN_FORM} The dashboard accepts forms from {origin} only."
    if site in (None, "same-origin", "none"):
        return None
    is_link = not visit.is_post and visit.headers.get("sec-fetch-dest") == "document"
    # The preview of an action locks jobs.
    return None if is_link and not visit.is_action else "Another site sent this request. Start from the overview."


def _is_own_form(headers: Mapping[str, str], origins: Collection[str]) -> bool:
    return headers.get("origin") in origins and headers.get("sec-fetch-site", "same-origin") == "same-origin"


class Guard:
    """The ASGI middleware of `jobrunner web`. `origins` and the path prefix `root` are its public address."""

    def __init__(self, app: ASGIApp, origins: Iterable[str], root: str = "") -> None:
        self._root = root
        self._app = app
        self._origins = frozenset(origins)
        self._hosts = frozenset(urlsplit(origin).netloc for origin in self._origins)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer 403 or pass the request on; every answer gets the headers."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(HEADERS)
            await send(message)

        if f"{scope['path']}/".startswith(f"{self._root}/"):
            scope = {**scope, "path": scope["path"].removeprefix(self._root) or "/"}
        # Probes address a container by its IP, and the response reveals nothing.
        problem = None if scope["path"] == "/healthz" else self._problem(scope["method"], Headers(scope=scope))
        answer = self._app if problem is None else PlainTextResponse(f"{problem}\n", 403)
        await answer(scope, receive, send_with_headers)

    def _problem(self, method: str, headers: Headers) -> str | None:
        """Say why a request is refused: another site may have sent it, under our name or with our cookie."""
        host = headers.get("host", "").lower()
        if host not in self._hosts and host.removesuffix(":443") not in self._hosts:
            return (
                f"Unknown host name {host!r} in the Host header. Use {' or '.join(sorted(self._origins))}.\n"
                "Behind a proxy, pass the header on (nginx: proxy_set_header Host $http_host), "
                "and give the public address as --url."
            )
        return None if method in ("GET", "HEAD") or _is_own_form(headers, self._origins) else FOREIGN_FORM
