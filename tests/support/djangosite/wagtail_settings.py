import os

from site_settings import *  # noqa: F403

INSTALLED_APPS = [
    "jobrunner.django",
    *("wagtail.documents", "wagtail.images", "wagtail.search", "wagtail.users", "wagtail.admin", "wagtail", "taggit"),
    *("django.contrib.auth", "django.contrib.contenttypes", "django.contrib.postgres", "django.contrib.staticfiles"),
]
MEDIA_ROOT = os.environ["SITE_MEDIA"]
STATIC_URL = "/static/"
WAGTAILADMIN_BASE_URL = "http://localhost"
