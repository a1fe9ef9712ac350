"""What a producer can learn about a job after enqueuing it, and about the queue."""

import json
from dataclasses import dataclass
from datetime import datetime
from types import EllipsisType
from typing import Any, Literal
from uuid import UUID

from jobrunner.payload.decoding import load

type TenantFilter = UUID | str | EllipsisType | None  # None means no tenant, so the default `...` means any


@dataclass(frozen=True, slots=True)
class JobWait:
    """What a workflow, or the callback of a batch, is waiting for.

    Attributes:
        name: The name that the handler gave to `ctx.wait` or `ctx.sleep`. None for a batch.
        waits_for: "jobs", "signal", "sleep" or "batch". A wait for both jobs and a signal says "signal" until that
            is sent.
        deadline: When the sleep ends or the wait times out, or None.
        children: How many jobs this wait is for.
        children_ended: How many of them are done, dead, cancelled or deleted.
        estimated: True if the counts come from a sample, because there are more than 1,000 jobs.

    Example:
        if wait := jobs.status(session, job_id).waiting:
            print(f"{wait.name}: {wait.children_ended} of {wait.children}")
    """

    name: str | None
    waits_for: Literal["jobs", "signal", "sleep", "batch"]
    deadline: datetime | None
    children: int
    children_ended: int
    estimated: bool


@dataclass(frozen=True, slots=True)
class JobStatus:
    """A snapshot of a job, without its payload.

    Attributes:
        job_id: The number that `enqueue` returned.
        job_kind: The name of the kind.
        tenant_id: The job's tenant, if it has one.
        status: `pending` (also between retries), `running`, `done`, `dlq` (dead) or `failed` (cancelled). To test
            for the last two, use `dead` and `cancelled`.
        attempts: How many attempts have started.
        max_attempts: How many attempts the job gets.
        available_at: When it is or was due.
        created_at: When it was enqueued.
        completed_at: When it finished, or None.
        last_error: The error of the last failed attempt, or the reason for cancelling.
        progress: The last `ctx.progress()`, with the keys `done`, `total` and `note`.
        result: What the handler returned, in JSON's types.
        errors: The last 100 failed attempts, each with the keys `attempt`, `at` and `error`. The entry of
            `error_after_finish` also has `after_finish`.
        continued_as: If the job is done because it has called `ctx.continue_with`, the latest job of its workflow.
        waiting: A `JobWait` if the job is pending because it waits for jobs, a signal or the end of a sleep.
        result_error: If the job is done but its result could not be stored, or is too large for the page of
            `Jobs.find`, the reason. `result` is then None.

    Example:
        found = jobs.status(session, job_id)
        if found and found.status == "done":
            print(found.result_error or found.result)
        elif found and found.dead:
            print(found.last_error)
    """

    job_id: int
    job_kind: str
    tenant_id: UUID | None
    status: Literal["pending", "running", "done", "dlq", "failed"]
    attempts: int
    max_attempts: int
    available_at: datetime
    created_at: datetime
    completed_at: datetime | None
    last_error: str | None
    progress: dict[str, Any] | None
    result: Any
    errors: list[dict[str, Any]]
    continued_as: int | None = None
    waiting: JobWait | None = None
    result_error: str | None = None

    @property
    def finished(self) -> bool:
        """True when the job is done, dead or cancelled."""
        return self.completed_at is not None

    @property
    def dead(self) -> bool:
        """True when the job has failed for good, and is in the dead letter queue. Its status is `dlq`."""
        return self.status == "dlq"

    @property
    def cancelled(self) -> bool:
        """True when the job was cancelled, or has expired before it started."""
        return self.status == "failed"

    @property
    def error_after_finish(self) -> str | None:
        """What failed or was lost after `ctx.finish` or `chunk.finish` had made the job done, or None."""
        return next((each["error"] for each in self.errors if each.get("after_finish")), None)


@dataclass(frozen=True, slots=True)
class ScheduleStatus:
    """A snapshot of a schedule from `jobs.schedules`.

    Attributes:
        name: Its name, unique for the tenant.
        tenant_id: The tenant of its jobs, if they have one.
        job_kind: The name of their kind.
        payload: Their arguments as JSON values, with "[redacted]" for those that the kind redacts.
        lock_key: The lock key that you gave them, or None.
        cron: The cron expression or interval.
        timezone: The time zone of the cron expression.
        missed: What it does about missed runs.
        overlap: Whether it enqueues a job while the previous one is unfinished.
        paused: Whether it is paused.
        next_at: Its next run time, or None while it is paused.
        last_at: The run time of its latest job, or None.
        last_job_id: That job, for `Jobs.status`.
        problem: Why the next job cannot be enqueued, such as a disabled kind, or None.

    Example:
        print(jobs.schedules.get(session, "weekly", tenant_id=tenant).next_at)
    """

    name: str
    tenant_id: UUID | None
    job_kind: str
    payload: dict[str, Any]
    lock_key: str | None
    cron: str
    timezone: str
    missed: Literal["once", "all", "skip"]
    overlap: bool
    paused: bool
    next_at: datetime | None
    last_at: datetime | None
    last_job_id: int | None
    problem: str | None


@dataclass(frozen=True, slots=True)
class JobCounts:
    """The length of the queue, and how many runners are alive.

    Attributes:
        due: Pending jobs whose time has come.
        delayed: Pending jobs that are due later, including retries and batch callbacks.
        running: Jobs that a runner has claimed.
        dead: Jobs in the dead letter queue.
        runners: Live runner processes. None on a standby, which does not know them.

    Example:
        healthy = jobs.counts(session).runners > 0
    """

    due: int
    delayed: int
    running: int
    dead: int
    runners: int | None

    @property
    def pending(self) -> int:
        """All jobs that have yet to run: `due` and `delayed`."""
        return self.due + self.delayed


def read_counts(rows: list[str]) -> JobCounts:
    """Build the counts from their JSON."""
    return JobCounts(**json.loads(rows[0]))


def read_status(text: str | None) -> JobStatus | None:
    """Build the status from a row of mdm.get_job or mdm.get_jobs, given as JSON. A later schema may add keys."""
    if text is None:
        return None
    row = {name: value for name, value in json.loads(text).items() if name in JobStatus.__slots__}
    status: JobStatus = load(JobStatus, row | {"errors": row["errors"] or []})
    return status


@dataclass(frozen=True, slots=True)
class DeadJob:
    """A job that has died or expired. The handler's own job has the same tenant.

    Attributes:
        id: The number that `enqueue` returned.
        job_kind: The name of its kind.
        payload: Its arguments as JSON values, with "[redacted]" for those that its kind redacts. A payload of over
            1 MiB keeps only the arguments of up to 1 KiB.
        error: Its last error.
        cause: How its last attempt ended, "expired" if it never started, or "cancelled" if it was cancelled or
            discarded.
        needs_repair: True only for a job that stopped for a repair before version 0.17.0. Do not undo its work.

    Example:
        @send_mail.on_death
        def mail_failed(dead: DeadJob):
            print(dead.payload["to"], dead.cause, dead.error)
    """

    id: int
    job_kind: str
    payload: dict[str, Any]
    error: str
    cause: Literal["error", "timeout", "crash", "expired", "cancelled"]
    needs_repair: bool = False
