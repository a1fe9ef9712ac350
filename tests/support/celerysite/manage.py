"""A Django project with Celery, for tests/runner/celery. SITE_DSN names its database."""

import os

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "store.settings")
    execute_from_command_line()
