"""The backend for django.tasks. Each queue is a job kind."""

import re
from functools import cached_property
from typing import Any, Final

from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone

from jobrunner.api.kind import Kind
from jobrunner.django.config import connection
from jobrunner.django.project import jobs
from jobrunner.django.task_api import TaskApi, api_of, installed_apis
from jobrunner.django.task_results import fetch, import_task, payload_of, result_of, task_of
from jobrunner.django.task_runner import check_arguments, run_task
from jobrunner.model.job import Context, Job
from jobrunner.model.selection import DEFAULT_QUEUE
from jobrunner.model.settings import checked_job_id

if not installed_apis():
    raise ImportError("jobrunner.django.Backend needs Django 6, or the backport: pip install 'django-tasks>=0.12'")

BaseTaskBackend: Any = installed_apis()[0].backend_class
NORMAL_PRIORITY: Final = 100  # the job priority of a task with priority 0; here, lower numbers run first


class Backend(BaseTaskBackend):
    """A backend for Django 6's `django.tasks` and for the `django-tasks` backport.

    Each name in `QUEUES` becomes a kind, such as `django.default`. `OPTIONS` takes the settings of `@jobs.handler`
    for those kinds; `max_attempts` defaults to 1.

    Args:
        alias: The key in the `TASKS` setting.
        params: Its value.

    Raises:
        ImproperlyConfigured: An option is unknown or invalid.

    Example:
        TASKS = {"default": {"BACKEND": "jobrunner.django.Backend", "OPTIONS": {"timeout": "30m"}}}
    """

    supports_async_task = True
    supports_defer = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self._settings: dict[str, Any] = {"max_attempts": 1} | {
            name.lower(): value for name, value in self.options.items()
        }
        try:
            self._kinds = {queue: self._kind_for(queue) for queue in sorted(self.queues or [DEFAULT_QUEUE])}
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"TASKS[{alias!r}]['OPTIONS']: {error}") from error

    @property
    def task_class(self) -> Any:
        """The `Task` class of the package that uses this backend."""
        return self._api.base.Task

    def validate_task(self, task: Any) -> None:
        """Check a task by Django's rules. `@task` calls this, and raises `InvalidTask` if it fails."""
        api_of(task).backend_class.validate_task(self, task)

    def enqueue(self, task: Any, args: Any, kwargs: Any) -> Any:
        """Enqueue a task in the open transaction, and return its `TaskResult`. `Task.enqueue` calls this.

        Args:
            task: The task.
            args: Its positional arguments.
            kwargs: Its keyword arguments.

        Raises:
            InvalidTask: A runner could not import the task by the name of its function.
            TypeError: The arguments are not JSON, or the function does not take them.

        Example:
            result = send_receipt.using(priority=10).enqueue(order.id)
        """
        self.validate_task(task)
        api = api_of(task)
        try:
            import_task(task.module_path)
        except LookupError as error:
            raise api.invalid_task(f"{error}: put @task on a function in an importable module") from error
        check_arguments(task, args, kwargs)
        payload = payload_of(task, args, kwargs)

        kind = self._kinds[task.queue_name if self.queues else DEFAULT_QUEUE]
        kind = kind.options(priority=self._settings.get("priority", NORMAL_PRIORITY) - int(task.priority))
        if (at := task.run_after) is not None:
            kind = kind.options(at=at if timezone.is_aware(at) else at.replace(tzinfo=timezone.get_default_timezone()))
        job_id = kind.enqueue(connection(), **payload)

        # Take the time from the database, as `get_result` does, so that the two results are equal.
        job = jobs.status(connection(), job_id)
        enqueued_at = job.created_at if job else timezone.now()
        stored = {"status": "pending", "payload": payload, "created_at": enqueued_at.isoformat()}
        result = result_of(task, job_id, stored)
        api.signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        """Return the current `TaskResult` of a task. `Task.get_result` and `TaskResult.refresh` call this.

        Args:
            result_id: `TaskResult.id`, which is the job's ID as a string.

        Raises:
            TaskResultDoesNotExist: There is no such task, or its retention has passed.
            InvalidTask: The task's function no longer exists.

        Example:
            send_receipt.get_result(result_id).return_value
        """
        try:
            job_id = checked_job_id(result_id)
        except ValueError:
            raise self._api.exceptions.TaskResultDoesNotExist(result_id) from None
        stored = fetch(job_id)
        if stored is None:
            raise self._api.exceptions.TaskResultDoesNotExist(result_id)
        try:
            task = task_of(stored["payload"])
        except LookupError as error:
            raise self._api.invalid_task(str(error)) from error
        return result_of(task, job_id, stored)

    def check(self, **kwargs: Any) -> list[Any]:
        """Report a missing entry in `INSTALLED_APPS`. Django's system checks call this."""
        if apps.is_installed("jobrunner.django"):
            return []
        hint = 'Add "jobrunner.django" to INSTALLED_APPS.'
        return [checks.Error(f"TASKS[{self.alias!r}] needs the jobrunner app.", hint=hint, id="jobrunner.E002")]

    @cached_property
    def _api(self) -> TaskApi:
        """The package that created this instance. Both read the same TASKS setting, and create their own."""
        owners = (api for api in installed_apis() if self in api.backends.all(initialized_only=True))
        return next(owners, installed_apis()[0])

    def _kind_for(self, queue: str) -> Kind[..., Any]:
        def run_django_task(job: Job, ctx: Context) -> Any:
            return run_task(job, ctx, sender=type(self), retry_on=self._settings.get("retry_on"))

        name = queue if self.alias == "default" else f"{self.alias}:{queue}"
        job_kind = "django." + re.sub(r"[^A-Za-z0-9_.:-]", lambda found: f"_{ord(found[0]):x}", name)
        return jobs._make_kind(job_kind, run_django_task, {"queue": queue, **self._settings})
