"""The dashboard as an ASGI application, for FastAPI, Starlette and Litestar."""

from collections.abc import Awaitable, Callable
from typing import Any, Final
from urllib.parse import unquote

from anyio import CapacityLimiter, from_thread, to_thread
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import ASGIApp, Receive, Scope, Send
from starlette.websockets import WebSocketClose

from jobrunner.db.dsn_function import current_dsn
from jobrunner.deploy.api import dsn_of
from jobrunner.web.mounted import Mounted, Refused
from jobrunner.web.visit import Visit, read_body

THREADS: Final = 8  # its own, so that slow pages leave the application's thread pool alone


def dashboard(
    dsn: Any = None,
    *,
    user: Callable[[Request], str | Awaitable[str | None] | None],
    changes: bool | Callable[[Request], bool | Awaitable[bool]] = False,
    url: str | None = None,
) -> ASGIApp:
    """Return the dashboard as an ASGI application, to mount behind your own login. It needs the extra `web`.

    Args:
        dsn: The dashboard's database login, as for `Jobs.install`. It needs mdm_monitor, or mdm_admin for changes.
        user: Gets each request, without its body, and returns the person's name for the audit log. Any other result
            refuses the request, and so does an exception. It may be async; otherwise it runs in a thread.
        changes: Whether actions are allowed, or a function of the request that returns True if they are.
        url: The dashboard's public address. Forms are accepted only from its origin, so `changes` requires it.

    Raises:
        UsageError: An argument is invalid. The database is not contacted before the first request.

    Example:
        app.mount("/admin/jobs", dashboard(dsn, user=staff_name, changes=True, url="https://shop.example/admin/jobs"))
    """
    where = dsn_of(dsn)
    mounted = Mounted(lambda: current_dsn(where), user, changes, url, (HTTPException,), from_thread.run)
    threads = CapacityLimiter(THREADS)

    def respond(visit: Visit, scope: Scope, receive: Receive) -> Response:
        try:
            return mounted.respond(visit, Request(scope), lambda: from_thread.run(read_body, Request(scope, receive)))
        except Refused as refused:
            if isinstance(error := refused.__cause__, HTTPException) and error.status_code > 300:
                refused.answer.status_code = error.status_code
                refused.answer.headers.update(error.headers or {})
            return refused.answer

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            answer = await to_thread.run_sync(respond, _visit(scope), scope, receive, limiter=threads)
            await answer(scope, receive, send)
        elif scope["type"] == "websocket":
            await WebSocketClose()(scope, receive, send)

    return app


def _visit(scope: Scope) -> Visit:
    root, path = scope.get("root_path", ""), scope["path"]
    if "litestar_app" in scope and "app_root_path" not in scope:  # Litestar removes the prefix, and appends a slash
        path = path.rstrip("/")
        whole = unquote(scope["raw_path"].partition(b"?")[0])
        root = whole.rstrip("/").removesuffix(path)
    else:
        # With FastAPI(root_path=...) behind a proxy that strips it, the path lacks that part of the prefix.
        prefixes = (root, root.removeprefix(scope.get("app_root_path", "")))
        path = path.removeprefix(next((each for each in prefixes if f"{path}/".startswith(f"{each}/")), ""))
    query = scope["query_string"].decode("utf-8", "replace")
    return Visit(scope["method"], root, path or "/", query, Request(scope).headers)
