"""The dashboard as a Flask blueprint."""

from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import urlencode

from flask import Blueprint, Request, Response, request
from werkzeug.exceptions import HTTPException

from jobrunner.db.dsn_function import current_dsn
from jobrunner.deploy.api import dsn_of
from jobrunner.web.mounted import Mounted, Refused
from jobrunner.web.visit import Visit

__all__ = ["dashboard"]


def dashboard(
    dsn: Any = None,
    *,
    user: Callable[[Request], str | Awaitable[str | None] | None],
    changes: bool | Callable[[Request], bool | Awaitable[bool]] = False,
    url: str | None = None,
) -> Blueprint:
    """Return the dashboard as a blueprint. The arguments are those of `jobrunner.web.dashboard`.

    `user` and `changes` get Flask's request and run in its context, so they can use `session`, `g` and `current_user`.

    Example:
        app.register_blueprint(dashboard(dsn, user=staff_name), url_prefix="/admin/jobs")
    """
    where = dsn_of(dsn)
    mounted = Mounted(lambda: current_dsn(where), user, changes, url, (HTTPException,))
    blueprint = Blueprint("jobs_dashboard", __name__)

    @blueprint.route("/", methods=["GET", "POST"])
    @blueprint.route("/<path:jobs_page>", methods=["GET", "POST"])
    def page(jobs_page: str = "", **prefix_parameters: object) -> Response:
        root = request.script_root + request.path.removesuffix(jobs_page)
        headers = {name.lower(): value for name, value in request.headers.items()}
        visit = Visit(request.method, root, f"/{jobs_page}", request.query_string.decode("utf-8", "replace"), headers)
        try:
            answer = mounted.respond(visit, request, _form)
        except Refused as refused:
            if isinstance(refused.__cause__, HTTPException):
                raise refused.__cause__ from None  # for the application's error handlers
            answer = refused.answer
        return Response(bytes(answer.body), answer.status_code, answer.headers.items())

    return blueprint


def _form() -> bytes:
    """Encode the form again, because a hook of the application may have consumed the body."""
    return urlencode(list(request.form.items(multi=True))).encode()
