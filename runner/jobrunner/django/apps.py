"""Connects the queue to Django: the default connection, `migrate` and the system checks."""

from __future__ import annotations

import sys
from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError
from django.db import connections
from django.db.models.signals import pre_migrate

from jobrunner.client.default import DefaultConnection
from jobrunner.django.config import QueueConnection, config, connection, dsn
from jobrunner.django.discovery import handlers
from jobrunner.errors import JobrunnerError


class JobrunnerConfig(AppConfig):
    """The app "jobrunner.django"."""

    name = "jobrunner.django"
    label = "jobrunner"
    verbose_name = "mdm jobs"

    def ready(self) -> None:
        DefaultConnection.of_framework = QueueConnection
        pre_migrate.connect(install_queue, sender=self)
        checks.register(check_settings)


def install_queue(*, using: str, verbosity: int = 1, **signal: Any) -> None:
    """Install the schema and register the kinds. It runs before the project's migrations, so they can enqueue."""
    if using != config().database or connections[using].vendor != "postgresql":
        return
    try:
        from jobrunner.deploy.api import install

        registered = install(dsn(), handlers(), no_roles=config().no_roles)
    except JobrunnerError as error:
        raise CommandError(f"cannot install the job queue: {error}", returncode=error.exit_code) from error
    for kind, outcome in registered:
        if verbosity >= (2 if outcome == "unchanged" else 1):
            (signal.get("stdout") or sys.stdout).write(f"  Job kind {kind}: {outcome}\n")


def check_settings(**options: Any) -> list[Any]:
    """Report a wrong JOBRUNNER setting. Another database is only a warning: much of a project works without jobs."""
    try:
        config()
    except ImproperlyConfigured as error:
        return [checks.Error(str(error), id="jobrunner.E001")]
    try:
        connection()
    except ImproperlyConfigured as error:
        return [checks.Warning(str(error), id="jobrunner.W001")]
    return []
