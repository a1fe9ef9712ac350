"""The run of a task that the calling code belongs to."""

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Final

from jobrunner.celery.messages import Message, Outgoing
from jobrunner.model.job import Context, Job


class Phase(Enum):
    """Whose code is running, which decides what becomes of a task that it sends."""

    STARTING = auto()  # Celery's, or a hook: the task is committed at once
    BODY = auto()  # the task's own function: the task joins that function's transaction
    COLLECTING = auto()  # Celery's, after that function: the task waits in the outbox
    COMMITTING = auto()  # the outbox's: the task joins the transaction that stores the outcome
    ENDED = auto()  # a hook, after the outcome was stored: the task is committed at once


@dataclass(slots=True)
class Run:
    """One attempt of a task's job."""

    job: Job
    ctx: Context
    message: Message
    read_sender: Callable[[], list[str] | None]  # returns the tenants that its sender may use; None for all
    test_transaction: Any = None  # under jobrunner.testing, where everything happens in the test's transaction
    followers: Mapping[str, Any] = field(default_factory=dict)  # the message's chain, chord and callbacks
    phase: Phase = Phase.STARTING
    outbox: list[Callable[[], object]] = field(default_factory=list)  # writes that commit with the outcome
    retry: Outgoing | None = None  # what `self.retry()` has sent
    chord_tenant: Callable[[], str | None] | None = None  # set while the task acts for its whole chord

    @property
    def tenant_id(self) -> str | None:
        return str(self.job.tenant_id) if self.job.tenant_id else None

    @property
    def follows_message(self) -> bool:
        """Whether the running code does what the sender wrote, rather than what the application says."""
        return self.phase not in (Phase.BODY, Phase.ENDED)

    def may_use(self, tenant_id: str | None) -> bool:
        """Return whether the task's sender could have used this tenant itself."""
        if tenant_id == self.tenant_id:
            return True
        tenants = self.read_sender()
        return tenants is None or tenant_id in tenants

    def tenant_of_followers(self) -> str | None:
        return self.chord_tenant() if self.chord_tenant else self.tenant_id

    @contextmanager
    def during(self, phase: Phase) -> Iterator[None]:
        before = self.phase
        self.phase = phase
        try:
            yield
        finally:
            self.phase = before


RUN: Final[ContextVar[Run | None]] = ContextVar("celery_run", default=None)
current_run: Final = RUN.get
# A thread inherits no context variable. This has the tenant of a process's only task, and the threads that are older.
_only_task: list[tuple[str, frozenset[threading.Thread]]] = []


@contextmanager
def running(run: Run, *, is_alone: bool = False) -> Iterator[None]:
    """Make a run the current one. If it is alone in its process, the threads that it starts get its tenant."""
    token = RUN.set(run)
    if is_alone and run.tenant_id:
        _only_task.append((run.tenant_id, frozenset(threading.enumerate())))
    try:
        yield
    finally:
        RUN.reset(token)
        if is_alone:
            _only_task.clear()


def inherited_tenant() -> str | None:
    """Return the tenant for a task or result that the calling code creates without naming one."""
    if run := current_run():
        return run.tenant_of_followers()
    return next((tenant for tenant, older in _only_task.copy() if threading.current_thread() not in older), None)
