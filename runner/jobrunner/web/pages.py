"""Routes and error pages. Links and forms do everything; htmx only refreshes the page."""

import logging
from contextlib import suppress
from dataclasses import replace
from importlib.resources import files
from typing import Any, Final
from urllib.parse import urlsplit

import psycopg
from starlette.responses import RedirectResponse, Response
from starlette.routing import compile_path

from jobrunner.client.server_error import server_error
from jobrunner.db.call import explain, first_line
from jobrunner.errors import JobrunnerError
from jobrunner.process.logs import event
from jobrunner.web import actions, confirmations, search, views
from jobrunner.web.logins import Login
from jobrunner.web.render import local_path, render
from jobrunner.web.visit import ACTION_BYTES, FORM_BYTES, Visit

VIEWS: Final[dict[str, views.View]] = {
    "/": views.overview,
    "/jobs": views.jobs,
    "/jobs/{job_id:int}": views.job,
    "/dead": views.dead,
    "/kinds": views.kinds,
    "/kinds/{job_kind}": views.kind,
    "/limits/{limit_name}": views.shared_limit,
    "/tenants": views.tenants,
    "/schedules": views.schedules,
    "/runners": views.runners,
    "/webhooks": views.webhook_endpoints,
    "/webhooks/{endpoint}": views.webhook_deliveries,
    "/act/{verb}": confirmations.page,
}
STATIC_TYPES: Final = {
    "/static/dashboard.css": "text/css",
    "/static/dashboard.js": "text/javascript",
    "/static/dashboard.svg": "image/svg+xml",
    "/static/htmx.LICENSE": "text/plain",
    "/static/htmx.min.js": "text/javascript",
}
STILL: Final = "still"  # the cookie that switches automatic refreshing off
REJECTIONS: Final = {
    404: "There is no such page.",
    413: "The form is too large. Go back and shorten it: the value of a signal may have 64 KiB.",
}
# Part of a SQLSTATE -> the status of the answer
STATUSES: Final = {"MJ002": 404, "MJ003": 404, "MJ": 400, "22": 400, "42501": 403, "57014": 504}
SLOW: Final = {"57014": "The database took too long. Narrow the filter, or try again later."}
BAD_INPUT: Final = (ValueError, KeyError, OverflowError, RecursionError)
FAILURES: Final = (psycopg.Error, JobrunnerError, *BAD_INPUT)


def static_file(visit: Visit) -> Response | None:
    """Return the static file that a visit asks for, if it does."""
    if visit.is_post or visit.path not in STATIC_TYPES:
        return None
    return Response(files("jobrunner.web").joinpath(visit.path[1:]).read_bytes(), media_type=STATIC_TYPES[visit.path])


def without_login(visit: Visit) -> Response | None:
    """Answer a visit that needs no database. Returns None for pages and actions, which `with_login` answers."""
    if len(visit.body) > (ACTION_BYTES if visit.is_action else FORM_BYTES):
        return rejection(visit, 413)
    if visit.path == "/still":
        return _toggle_refreshing(visit) if visit.method == "POST" else rejection(visit, 405)
    if _route(visit.path) is not None:
        is_allowed = not visit.is_post or (visit.method == "POST" and visit.is_action)
        return None if is_allowed else rejection(visit, 405)
    if visit.path.endswith("/"):
        return redirect(visit, replace(visit, path=visit.path.rstrip("/")).here, 307)
    return rejection(visit, 404)


def with_login(visit: Visit, login: Login) -> Response:
    """Show a page with `login.said`, or perform an action, leave its result there, and redirect."""
    route = _route(visit.path)
    assert route is not None
    view, parameters = route
    # The refresh of another tab would take the result, and not show it.
    shows_result = not visit.is_post and "hx-request" not in visit.headers
    said = None
    if shows_result:  # first: the second click of a double click abandons this page, and leaves the result again
        said, login.said = login.said, None
    try:
        if visit.is_post:
            return _act(visit, login, parameters["verb"])
        template, values = view(login, visit.fields | parameters)
    except FAILURES as error:
        login.said = login.said or said
        return failure(visit, error, login)
    if shows_result and login.said not in (None, said):  # the view has a note
        said, login.said = login.said, None
    return _render(visit, login, template, 200, said=said, **values)


def redirect(visit: Visit, path: str | None, status: int = 303) -> Response:
    """Redirect to a path of the dashboard."""
    return RedirectResponse(visit.root + local_path(path), status)


def cookie_options(visit: Visit) -> dict[str, Any]:
    """Return the attributes of a cookie that only the dashboard gets."""
    return {"httponly": True, "samesite": "strict", "secure": visit.is_secure, "path": visit.root or "/"}


def failure(visit: Visit, error: Exception, login: Login | None = None) -> Response:
    """Answer an error with its remedy."""
    return trouble(visit, *_status_and_text(visit, error), login)


def _status_and_text(visit: Visit, error: Exception) -> tuple[int, str]:
    if isinstance(error, BAD_INPUT):
        return 400, "The URL or form has a missing or invalid value."
    if not isinstance(error, psycopg.Error):
        return 404 if isinstance(error, views.Missing) else 400, str(error)
    state = error.sqlstate or ("22" if isinstance(error, psycopg.DataError) else "")
    status = next((status for part, status in STATUSES.items() if state.startswith(part)), 503)
    if status == 503:
        event(logging.WARNING, "database_lost", error=first_line(error), sqlstate=error.sqlstate)
        reason = explain(error) if server_error(error).is_read_only else first_line(error)
        return status, f"The database is unavailable: {reason}"
    role = "mdm_admin" if visit.is_action else "mdm_monitor"
    remedies = {"42501": f"ask an administrator to grant {role} to this login"}
    return status, SLOW.get(state) or explain(error, remedies)


def rejection(visit: Visit, status: int) -> Response:
    """Answer a request that no page of ours makes."""
    return trouble(visit, status, REJECTIONS.get(status, f"The request was rejected (HTTP {status})."))


def trouble(visit: Visit, status: int, text: str, login: Login | None = None) -> Response:
    """Show an error page, which leads back. With a login, it has the navigation, and keeps a search for jobs."""
    values: dict[str, Any] = {"back": came_from(visit), "is_preview": visit.is_action and not visit.is_post}
    if login is not None and visit.path == "/jobs" and status in (400, 504):
        with suppress(psycopg.Error, JobrunnerError):  # the same error may keep us from reading the form's choices
            values |= search.form_values(login, visit.fields)
    return _render(visit, login, "trouble.html", status, text=text, number=status, **values)


def came_from(visit: Visit) -> str:
    """Return the page that has led to a visit: the one that its form names, the referrer, or the list above it."""
    referrer = ""
    with suppress(ValueError):
        referrer = urlsplit(visit.headers.get("referer", ""))._replace(scheme="", netloc="").geturl()
    for page in (visit.fields.get("back", ""), referrer.removeprefix(visit.root), f"/{visit.path.split('/')[1]}"):
        if page != visit.here and not page.startswith("/act/") and _route(page.partition("?")[0]):
            return local_path(page)
    return "/"


def _route(path: str) -> tuple[views.View, dict[str, str]] | None:
    for pattern, view in VIEWS.items():
        if match := compile_path(pattern)[0].fullmatch(path):
            return view, match.groupdict()
    return None


def _act(visit: Visit, login: Login, verb: str) -> Response:
    if verb not in actions.allowed(login):
        return trouble(visit, 403, actions.not_allowed(login, verb), login)

    def refusal(error: Exception) -> confirmations.Answer:
        if not isinstance(error, FAILURES):
            raise error
        return confirmations.Answer(*_status_and_text(visit, error))

    answer = confirmations.submit(login, verb, visit.fields, refusal)
    if answer.causes:
        template, values = confirmations.page(login, visit.fields | {"verb": verb}, answer)
        return _render(visit, login, template, answer.status, **values)
    if answer.status != 303:
        return trouble(visit, answer.status, answer.text, login)
    login.said = answer.text
    return redirect(visit, visit.fields.get("back"))


def _toggle_refreshing(visit: Visit) -> Response:
    answer = redirect(visit, visit.fields.get("back"))
    if visit.cookie(STILL):
        answer.delete_cookie(STILL, **cookie_options(visit))
    else:
        answer.set_cookie(STILL, "1", **cookie_options(visit))
    return answer


def _render(visit: Visit, login: Login | None, template: str, code: int, **values: Any) -> Response:
    page: dict[str, Any] = {
        "root": visit.root,
        "path": visit.path,
        "here": visit.here,
        "live": not visit.cookie(STILL),
        "is_outage": code >= 500,
        # A mistake does not pass by itself. Without a login, only an outage may.
        "refreshable": not visit.is_action and (code == 503 if login is None else code not in (400, 404, 504)),
    }
    if login is not None:
        page |= {"who": login.who, "user": login.user, "may": actions.allowed(login), "said": None}
    return render(template, code, **(page | values))
