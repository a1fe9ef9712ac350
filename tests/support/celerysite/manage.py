"""A Django project with Celery, for tests/runner/celery. SITE_DSN names its database."""

import gc
import os

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    gc.set_threshold(50_000)  # Django then starts and migrates about a fifth faster
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "store.settings")
    execute_from_command_line()
