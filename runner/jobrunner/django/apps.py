"""Connects the queue to Django: the default connection, `migrate` and the system checks."""

from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.db.models.signals import pre_migrate

from jobrunner.client.default import DefaultConnection
from jobrunner.django.config import QueueConnection, config, connection
from jobrunner.django.eager_setting import apply_eager_setting, check_not_eager
from jobrunner.django.migrate import install_queue


class JobrunnerConfig(AppConfig):
    """The app "jobrunner.django"."""

    name = "jobrunner.django"
    label = "jobrunner"
    verbose_name = "mdm jobs"

    def ready(self) -> None:
        DefaultConnection.of_framework = QueueConnection
        pre_migrate.connect(install_queue, sender=self)
        checks.register(check_settings)
        checks.register(check_not_eager, deploy=True)
        setting_changed.connect(apply_eager_setting)
        apply_eager_setting()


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
