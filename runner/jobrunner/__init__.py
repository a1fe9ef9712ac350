"""mdm jobs: write handlers and enqueue their jobs with `Jobs`; the command `jobrunner` runs them.

An application that only enqueues imports nothing of the runner here, and no driver but its own.
"""

from jobrunner.api.app import HandlerSettings, Jobs
from jobrunner.api.bulk import BulkContext, BulkKind
from jobrunner.api.kind import Kind
from jobrunner.api.status import DeadJob, JobCounts, JobStatus, JobWait, ScheduleStatus
from jobrunner.context import AsyncContext, Chunk, Context, Signal
from jobrunner.errors import (
    Cancelled,
    LeaseLost,
    PayloadError,
    PayloadWarning,
    PermanentError,
    RateLimited,
    RetryLater,
    ScheduleError,
    Snooze,
    UncommittedJobWarning,
    WaitFailed,
    WaitOutcome,
)
from jobrunner.model.job import Job
from jobrunner.model.requirements import needs
from jobrunner.model.settings import LimitSettings, Options, Settings, SharedLimit
lazy import jobrunner.schedules as schedules  # noqa: F401 - the reference shows this path

__all__ = [
    "AsyncContext",
    "BulkContext",
    "BulkKind",
    "Cancelled",
    "Chunk",
    "Context",
    "DeadJob",
    "HandlerSettings",
    "Job",
    "JobCounts",
    "JobStatus",
    "JobWait",
    "Jobs",
    "Kind",
    "LeaseLost",
    "LimitSettings",
    "Options",
    "PayloadError",
    "PayloadWarning",
    "PermanentError",
    "RateLimited",
    "RetryLater",
    "ScheduleError",
    "ScheduleStatus",
    "Settings",
    "SharedLimit",
    "Signal",
    "Snooze",
    "UncommittedJobWarning",
    "WaitFailed",
    "WaitOutcome",
    "needs",
]
__version__ = "0.20.0"
