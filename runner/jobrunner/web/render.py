"""Renders templates and builds links."""

from typing import Any, Final
from urllib.parse import urlencode

from jinja2 import Environment, PackageLoader, StrictUndefined
from starlette.responses import HTMLResponse

from jobrunner.admin.formatting import ago, duration, process, span, with_children
from jobrunner.admin.queries.limits import format_rate
from jobrunner.admin.queries.webhooks import HOLDS
from jobrunner.web import charts, formats, links
from jobrunner.web.visit import exact_fields

STATUS_NAMES: Final = frozendict(pending="pending", running="running", done="done", failed="cancelled", dlq="dead")


def render(template: str, status: int, **values: Any) -> HTMLResponse:
    """Render a template as a response."""
    return HTMLResponse(_pages.get_template(template).render(values), status)


def link(path: str, /, **fields: Any) -> str:
    """Return a path with a query string of the fields that are not None."""
    query = urlencode({key: value for key, value in fields.items() if value is not None})
    return f"{path}?{query}" if query else path


def local_path(path: str | None) -> str:
    """Return a path from a request if it stays on this site, and "/" otherwise."""
    # Browsers drop tabs and line breaks from a URL.
    if path and path.isprintable() and path.startswith("/") and not path.startswith(("//", "/\\")):
        return path
    return "/"


_pages: Final = Environment(
    loader=PackageLoader("jobrunner.web"),
    autoescape=True,
    undefined=StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
)
_pages.filters |= {
    "ago": ago,
    "duration": duration,
    "in_zone": formats.in_zone,
    "indent_json": formats.indent_json,
    "keep_end": formats.keep_end,
    "linked": links.linked,
    "named_jobs": links.named_jobs,
    "number": formats.number,
    "plural": formats.plural,
    "process": process,
    "rate": format_rate,
    "span": span,
    "sparkline": charts.sparkline,
    "timestamp": formats.timestamp,
    "without_recovery": formats.without_recovery,
    "without_task": formats.without_task,
}
_pages.globals.update(
    exact_fields=exact_fields, hold_texts=HOLDS, link=link, status_names=STATUS_NAMES, with_children=with_children
)
