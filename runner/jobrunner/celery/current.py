"""The run of a task that the calling code belongs to."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final

from jobrunner.celery.messages import Message
from jobrunner.job import Context, Job


@dataclass(slots=True)
class Run:
    """One attempt of a task's job."""

    job: Job
    ctx: Context
    message: Message
    test_transaction: Any = None  # under jobrunner.testing, where everything happens in the test's transaction
    is_in_body: bool = False  # the task's own function is running, rather than Celery's code around it
    retry: Message | None = None  # what `self.retry()` has sent


RUN: Final[ContextVar[Run | None]] = ContextVar("celery_run", default=None)
current_run: Final = RUN.get
