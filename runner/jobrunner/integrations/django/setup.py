"""Prepares a runner for handlers that use Django."""

import os
import sys
from typing import Final

lazy import django
lazy from django.apps import apps

from jobrunner.integrations.django.connections import with_fresh_connections

__all__ = ["APP", "is_set_up", "is_used", "set_up", "with_fresh_connections"]

APP: Final = "jobrunner.django"  # as a module of --handlers, it stands for all handlers of the project


def is_used() -> bool:
    """Return whether the environment names the settings of a Django project."""
    return bool(os.environ.get("DJANGO_SETTINGS_MODULE"))


def is_set_up() -> bool:
    """Return whether Django is loaded in this process, by the runner or by other code."""
    return "django.apps" in sys.modules and bool(apps.ready)


def set_up() -> None:
    """Load the settings and the apps, unless manage.py has done so."""
    if not apps.ready:
        django.setup()
