"""Keeps `from jobrunner.jobs import ...` working. New code imports from `jobrunner`."""

from jobrunner.app import Decorator, Jobs
from jobrunner.kind import Asynchronous, Kind, Schedule

__all__ = ["Asynchronous", "Decorator", "Jobs", "Kind", "Schedule"]
