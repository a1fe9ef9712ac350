"""A request, as the pages see it in every framework."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from time import monotonic
from typing import Final
from urllib.parse import parse_qsl, quote, unquote

from starlette.requests import Request

FORM_BYTES: Final = 65_536
ACTION_BYTES: Final = 4 * FORM_BYTES  # a signal may have 64 KiB, and a form takes up to three bytes for each
# Browsers send each line break of a hidden field as CR LF, and remove those of a text field. So a form repeats a value
# that has any, percent-encoded, in a field with this prefix.
EXACT: Final = "exact_"
LINE_BREAKS: Final = re.compile(r"[\r\n]")


@dataclass(frozen=True, slots=True)
class Visit:
    """A request for `path` below the prefix `root`. `headers` are looked up in lower case."""

    method: str
    root: str
    path: str
    query: str
    headers: Mapping[str, str]
    body: bytes = b""
    is_secure: bool = False  # the public URL has https
    arrived_at: float = field(default_factory=monotonic)

    @property
    def is_post(self) -> bool:
        """Whether it does more than read."""
        return self.method not in ("GET", "HEAD")

    @property
    def is_action(self) -> bool:
        """Whether it previews or performs an action."""
        return self.path.startswith("/act/")

    @property
    def here(self) -> str:
        """The path and query, without the prefix."""
        return f"{self.path}?{self.query}" if self.query else self.path

    @property
    def fields(self) -> dict[str, str]:
        """The fields of the form or the query. Checkboxes repeat job_id, so its values are joined with commas."""
        pairs = parse_qsl(self.body.decode("utf-8", "replace") if self.is_post else self.query, keep_blank_values=True)
        job_ids = [value for name, value in pairs if name == "job_id"]
        return _with_line_breaks(dict(pairs)) | ({"job_id": ",".join(job_ids)} if job_ids else {})

    def cookie(self, name: str) -> str:
        """Return one of our cookies, or "". Lenient parsers strip odd spaces from names, which defeats `__Host-`."""
        found = re.search(rf"(?:^|; ?){re.escape(name)}=([\w-]+)", self.headers.get("cookie", ""), re.ASCII)
        return found[1] if found else ""


def exact_fields(fields: Mapping[str, object]) -> dict[str, str]:
    """Return the hidden fields that a form needs to preserve the line breaks of these."""
    return {
        EXACT + name: quote(text, safe="")
        for name, text in fields.items()
        if isinstance(text, str) and LINE_BREAKS.search(text)
    }


def _with_line_breaks(sent: Mapping[str, str]) -> dict[str, str]:
    """Restore each value that has an exact copy, unless the user has edited it."""
    fields = {name: text for name, text in sent.items() if not name.startswith(EXACT)}
    for name, text in fields.items():
        exact = unquote(sent.get(EXACT + name, ""))
        if exact and LINE_BREAKS.sub("", exact) == LINE_BREAKS.sub("", text):
            fields[name] = exact
    return fields


async def read_body(request: Request) -> bytes:
    """Read the body of an ASGI request, and stop once it is longer than any form may be."""
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > ACTION_BYTES:
            break
    return body
