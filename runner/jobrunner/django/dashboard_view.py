"""The dashboard as a Django view. It is synchronous, so under ASGI Django runs it in a thread."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.urls import NoReverseMatch, include, re_path, reverse
from django.utils.http import urlencode
from django.views.decorators.csrf import csrf_exempt

from jobrunner.django import config

if TYPE_CHECKING:
    from starlette.responses import Response


def superuser_name(request: HttpRequest) -> str | None:
    """Return the name of an active superuser, and None for anybody else."""
    return str(request.user.get_username()) if request.user.is_active and request.user.is_superuser else None


def dashboard(
    dsn: Any = None,
    *,
    user: Callable[[HttpRequest], str | Awaitable[str | None] | None] = superuser_name,
    changes: bool | Callable[[HttpRequest], bool | Awaitable[bool]] = False,
    url: str | None = None,
) -> Any:
    """Return the dashboard's URLs, for `path`. The arguments are those of `jobrunner.web.dashboard`.

    By default it is for superusers, and connects as the project does. `user` and `changes` get Django's request.
    A refused request is redirected to the admin's login.

    Example:
        urlpatterns = [path("admin/jobs/", dashboard()), path("admin/", admin.site.urls)]
    """
    # Imported here, because they need the extra `web`.
    from jobrunner.db.dsn_function import current_dsn
    from jobrunner.deploy.api import dsn_of
    from jobrunner.web.mounted import Mounted, Refused
    from jobrunner.web.visit import Visit

    where = config.dsn if dsn is None else dsn_of(dsn)
    mounted = Mounted(lambda: current_dsn(where), user, changes, url, (PermissionDenied,))

    def page(request: HttpRequest, jobs_page: str, **prefix_parameters: object) -> HttpResponse:
        root, query = request.path.removesuffix(jobs_page), request.META.get("QUERY_STRING", "")
        visit = Visit(request.method, root, f"/{jobs_page}", query, request.headers)
        try:
            return _converted(mounted.respond(visit, request, lambda: request.POST.urlencode().encode()))
        except Refused as refused:
            return _to_admin_login(request) or _converted(refused.answer)

    view = csrf_exempt(page)  # the dashboard checks the origin of its forms itself
    view.login_required = False  # for LoginRequiredMiddleware: `user` decides
    return include([re_path(r"^(?P<jobs_page>.*)\Z", view)])


def _to_admin_login(request: HttpRequest) -> HttpResponse | None:
    """Redirect to the admin's login, if the project has one."""
    try:
        login = reverse("admin:login")
    except NoReverseMatch:
        return None
    # The admin passes staff who are logged in straight on, so a way back would be a loop.
    is_staff = getattr(request.user, "is_staff", False)
    target = login if is_staff else f"{login}?{urlencode({'next': request.get_full_path()})}"
    return HttpResponseRedirect(target, headers={"cache-control": "no-store, private"})


def _converted(answer: Response) -> HttpResponse:
    headers = {name: value for name, value in answer.headers.items() if name != "set-cookie"}
    response = HttpResponse(answer.body, status=answer.status_code, headers=headers)
    for cookie in answer.headers.getlist("set-cookie"):
        response.cookies.load(cookie)
    return response
