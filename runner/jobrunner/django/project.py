"""The `Jobs` that all apps of a project share."""

from typing import Final

from jobrunner.api.app import Jobs

jobs: Final = Jobs(dotted_names=True)
"""A `Jobs` for the whole project. It names kinds "module.function", and its middleware also wraps django.tasks."""
