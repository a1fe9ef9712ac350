"""Routes, logins and error pages. Links and forms do everything; htmx only refreshes the page."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import asynccontextmanager
from functools import wraps
from typing import Any, Final
from urllib.parse import parse_qsl

import psycopg
from anyio import create_task_group, sleep, to_thread
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import PlainTextResponse, RedirectResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

from jobrunner.db.call import explain, first_line
from jobrunner.errors import JobrunnerError
from jobrunner.logs import event
from jobrunner.web import actions, views
from jobrunner.web.guard import Guard
from jobrunner.web.logins import Login, Logins
from jobrunner.web.render import local_path, render

COOKIE: Final = "desk"
STILL: Final = "still"  # the cookie that switches automatic refreshing off
FORM_BYTES: Final = 65_536
ACTION_BYTES: Final = 4 * FORM_BYTES  # a signal may have 64 KiB, and a form takes up to three bytes for each
REJECTIONS: Final = {
    404: "There is no such page.",
    413: "The form is too large. Go back and shorten it: the value of a signal may have 64 KiB.",
}
EXPIRE_SECONDS: Final = 30.0
REFUSED_SECONDS: Final = 1.0  # the delay after a wrong password
# Part of a SQLSTATE -> the status of the answer
STATUSES: Final = {"MJ002": 404, "MJ003": 404, "MJ": 400, "22": 400, "42501": 403, "57014": 504}
SLOW: Final = {"57014": "The database took too long. Narrow the filter, or try again later."}
BAD_INPUT: Final = (ValueError, KeyError, OverflowError, RecursionError)
FAILURES: Final = (psycopg.Error, JobrunnerError, *BAD_INPUT)


class Dashboard:
    """The web application for one database. `root` is its path prefix, such as "/queue"."""

    def __init__(self, logins: Logins, origins: list[str], *, changes: bool = False, root: str = "") -> None:
        self.logins = logins
        self.changes = changes
        self._root = root
        secure = origins[0].startswith("https:")
        self._cookie: dict[str, Any] = {"httponly": True, "samesite": "strict", "secure": secure, "path": root or "/"}
        pages: dict[str, views.View] = {
            "/": views.overview,
            "/jobs": views.jobs,
            "/jobs/{job_id:int}": views.job,
            "/dead": views.dead,
            "/kinds": views.kinds,
            "/kinds/{job_kind}": views.kind,
            "/tenants": views.tenants,
            "/schedules": views.schedules,
            "/runners": views.runners,
            "/webhooks": views.webhook_endpoints,
            "/act/{verb}": views.act,
        }
        self.app = Starlette(
            routes=[
                *(Route(path, self._page(view)) for path, view in pages.items()),
                Route("/act/{verb}", self.act, methods=["POST"]),
                Route("/login", self.log_in, methods=["POST"]),
                Route("/logout", self.log_out, methods=["POST"]),
                Route("/still", self.stand_still, methods=["POST"]),
                Route("/healthz", lambda request: PlainTextResponse("ok\n")),
                Mount("/static", StaticFiles(packages=[("jobrunner.web", "static")])),
            ],
            middleware=[Middleware(Guard, origins=origins, root=root)],
            exception_handlers={HTTPException: self._missing},
            lifespan=self._lifespan,
        )
        self.app.router.redirect_slashes = False  # Starlette would redirect to http:// behind a proxy

    async def act(self, request: Request) -> Response:
        """Perform a form's action, and redirect to a page that shows its result."""
        fields = await _form(request, ACTION_BYTES)
        login = self._login(request)
        if login is None:
            return self._ask_who(request, "You were logged out. Nothing was changed.")
        verb = request.path_params["verb"]
        if verb not in self._allowed(login):
            return self._trouble(request, login, 403, actions.NOT_ALLOWED)
        try:
            login.said = await to_thread.run_sync(actions.perform, login, verb, fields)
        except FAILURES as error:
            return self._failed(request, login, error)
        return self._redirect(fields.get("back"))

    async def log_in(self, request: Request) -> Response:
        """Open a session with the name and password of a form."""
        fields = await _form(request)
        try:
            secret = await to_thread.run_sync(self.logins.open, fields.get("user", ""), fields.get("password", ""))
        except (psycopg.Error, JobrunnerError) as error:
            event(logging.WARNING, "login_refused", user=fields.get("user"), error=first_line(error))
            await sleep(REFUSED_SECONDS)
            # The server's message would reveal which names exist.
            said = (
                str(error)
                if isinstance(error, JobrunnerError)
                else "The database rejected this login or is unreachable."
            )
            return self._ask_who(request, said, fields.get("back"))
        answer = self._redirect(fields.get("back"))
        answer.set_cookie(COOKIE, secret, **self._cookie)
        return answer

    async def log_out(self, request: Request) -> Response:
        """Close the session."""
        await to_thread.run_sync(self.logins.close, request.cookies.get(COOKIE, ""))
        answer = self._redirect("/")
        answer.delete_cookie(COOKIE, **self._cookie)
        return answer

    async def stand_still(self, request: Request) -> Response:
        """Switch the refreshing of pages off or on, for this browser."""
        answer = self._redirect((await _form(request)).get("back"))
        if STILL in request.cookies:
            answer.delete_cookie(STILL, **self._cookie)
        else:
            answer.set_cookie(STILL, "1", **self._cookie)
        return answer

    def _page(self, view: views.View) -> Callable[[Request], Response]:
        """Make the endpoint of a page; it runs in a thread, since it waits for the database."""

        @wraps(view)
        def endpoint(request: Request) -> Response:
            login = self._login(request)
            if login is None:
                return self._ask_who(request)
            try:
                template, values = view(login, _fields(request.url.query) | request.path_params)
            except FAILURES as error:
                return self._failed(request, login, error)
            said, login.said = login.said, None
            return self._render(request, login, template, 200, said=said, **values)

        return endpoint

    def _allowed(self, login: Login) -> set[str]:
        return actions.allowed(login) if self.changes else set()

    def _redirect(self, path: str | None, status: int = 303) -> Response:
        return RedirectResponse(self._root + local_path(path), status)

    def _login(self, request: Request) -> Login | None:
        return self.logins.find(request.cookies.get(COOKIE, ""))

    def _ask_who(self, request: Request, said: str | None = None, back: str | None = None) -> Response:
        """Show the login form; it redirects to the requested page."""
        if request.headers.get("sec-fetch-site") == "cross-site" and request.method == "GET":
            # A link from another site arrives without our SameSite cookie. A reload from our own page sends it.
            return render("again.html", 200, url=self._root + _here(request))
        here = back or (_here(request) if request.method == "GET" else "/")
        return render("login.html", 401, said=said, back=here, root=self._root)

    def _failed(self, request: Request, login: Login, error: Exception) -> Response:
        """Answer an error with its remedy."""
        if isinstance(error, BAD_INPUT):
            return self._trouble(
                request, login, 400, "The URL or form has a missing or invalid value. Go back and try again."
            )
        if not isinstance(error, psycopg.Error):
            return self._trouble(request, login, 404 if isinstance(error, views.Missing) else 400, str(error))
        state = error.sqlstate or ("22" if isinstance(error, psycopg.DataError) else "")
        status = next((status for part, status in STATUSES.items() if state.startswith(part)), 503)
        if status == 503:
            event(logging.WARNING, "database_lost", error=first_line(error), sqlstate=error.sqlstate)
            return self._trouble(request, login, status, f"The database is unavailable: {first_line(error)}")
        role = "mdm_admin" if request.url.path.startswith("/act/") else "mdm_monitor"
        remedies = {"42501": f"ask an administrator to grant {role} to this login"}
        return self._trouble(request, login, status, SLOW.get(state) or explain(error, remedies))

    def _trouble(self, request: Request, login: Login, status: int, text: str) -> Response:
        return self._render(request, login, "trouble.html", status, text=text, number=status)

    def _missing(self, request: Request, error: Exception) -> Response:
        """Respond to an unknown URL."""
        status = error.status_code if isinstance(error, HTTPException) else 500
        if status == 404 and request.url.path.endswith("/"):
            return self._redirect(_here(request, request.url.path.rstrip("/")), 307)
        text = REJECTIONS.get(status, f"The request was rejected (HTTP {status}).")
        return render("trouble.html", status, number=status, text=text, root=self._root)

    def _render(self, request: Request, login: Login, template: str, code: int, **values: Any) -> Response:
        page: Mapping[str, Any] = {
            "who": login.who,
            "here": _here(request),
            "path": request.url.path,
            "root": self._root,
            "live": STILL not in request.cookies,
            "refreshable": not request.url.path.startswith("/act/") and code != 504,
            "may": self._allowed(login),
        }
        return render(template, code, **{"said": None, **page, **values})

    @asynccontextmanager
    async def _lifespan(self, app: Starlette) -> Any:
        """Close idle sessions periodically, and all of them at shutdown."""

        async def look_after() -> None:
            while True:
                await sleep(EXPIRE_SECONDS)
                await to_thread.run_sync(self.logins.expire)

        async with create_task_group() as tasks:
            tasks.start_soon(look_after)
            yield
            tasks.cancel_scope.cancel()
        await to_thread.run_sync(self.logins.close_all)


Desk = Dashboard  # the name in earlier releases


async def _form(request: Request, most_bytes: int = FORM_BYTES) -> dict[str, str]:
    """Read the fields of a form, up to a limit."""
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > most_bytes:
            raise HTTPException(413)
    return _fields(body.decode("utf-8", "replace"))


def _fields(query: str) -> dict[str, str]:
    """Parse a query string. Checkboxes repeat job_id, so its values are joined with commas."""
    pairs = parse_qsl(query, keep_blank_values=True)
    job_ids = [value for name, value in pairs if name == "job_id"]
    return dict(pairs) | ({"job_id": ",".join(job_ids)} if job_ids else {})


def _here(request: Request, path: str = "") -> str:
    """Return the path and query of a request, without the prefix."""
    return (path or request.url.path) + (f"?{request.url.query}" if request.url.query else "")
