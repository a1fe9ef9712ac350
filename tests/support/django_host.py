"""A Django project that mounts the dashboard: `python django_host.py wsgi|asgi PORT USERS_FILE DSN`.

Its users are in SQLite, and each has the password "secret". The database "queue" is that of the DSN.
"""

import sys

import django
import uvicorn
from django.conf import settings
from django.contrib import admin
from django.core.asgi import get_asgi_application
from django.core.management import call_command
from django.core.servers import basehttp
from django.core.wsgi import get_wsgi_application
from django.urls import path
from psycopg.conninfo import conninfo_to_dict

from jobrunner.django import dashboard

protocol, port, users_file, dsn = sys.argv[1:]
options = conninfo_to_dict(dsn)
settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={
        "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": users_file, "ATOMIC_REQUESTS": True},
        "queue": {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options},
    },
    INSTALLED_APPS=[f"django.contrib.{app}" for app in ("admin", "auth", "contenttypes", "sessions", "messages")],
    JOBRUNNER={"DATABASE": "queue"},
    MIDDLEWARE=[
        "django.middleware.cache.UpdateCacheMiddleware",
        "django.middleware.security.SecurityMiddleware",
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.common.CommonMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.auth.middleware.LoginRequiredMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
        "django.middleware.cache.FetchFromCacheMiddleware",
    ],
    PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
    ROOT_URLCONF="__main__",
    SECRET_KEY="test",
    STATIC_URL="/static/",
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}],
)
django.setup()
call_command("migrate", verbosity=0)
users = django.contrib.auth.get_user_model().objects
users.create_superuser("root", password="secret")
users.create_user("clerk", password="secret", is_staff=True)


async def staff_name(request):
    user = await request.auser()
    return user.username if user.is_staff else None


def may_stop(request):
    return request.user.has_perm("auth.change_user")  # a query, unless it is a superuser


origin = f"http://127.0.0.1:{port}"
urlpatterns = [
    path("admin/jobs/", dashboard(changes=True, url=f"{origin}/admin/jobs")),
    path("support/", dashboard(dsn, user=staff_name, changes=may_stop, url=origin)),
    path("proxied/", dashboard(user=lambda request: request.headers.get("x-staff"))),
    path("admin/", admin.site.urls),
]

if protocol == "asgi":
    uvicorn.run(get_asgi_application(), host="127.0.0.1", port=int(port), log_level="warning", lifespan="off")
else:
    basehttp.run("127.0.0.1", int(port), get_wsgi_application(), threading=True)
