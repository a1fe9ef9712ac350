"""The Django app. Add "jobrunner.django" to INSTALLED_APPS.

`manage.py migrate` then installs the schema and registers the kinds, `manage.py jobrunner` runs the jobs, and
`enqueue` uses Django's connection. `jobs` is a ready-made `Jobs` for the whole project: it names kinds
"module.function", and its middleware also wraps the tasks of django.tasks.
"""

from jobrunner.django.dashboard_view import dashboard
from jobrunner.django.discovery import handlers
from jobrunner.django.project import jobs
lazy from jobrunner.django.backend import Backend  # needs Django 6 or the backport, which the rest of the app does not

__all__ = ["Backend", "dashboard", "handlers", "jobs"]
