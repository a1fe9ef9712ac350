"""A Django project for tests/runner/django. SITE_DSN names its database, and SITE_TASKS its tasks package."""

import gc
import os

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    gc.set_threshold(50_000)  # Django then starts and migrates about a fifth faster
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "site_settings")
    execute_from_command_line()
