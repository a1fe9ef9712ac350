"""Takes a message through Celery's `Request` and tracer, as its consumer and pool do. It uses their internals."""

import functools
import logging
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from time import monotonic
from typing import Any, Final, Protocol

from billiard.einfo import ExceptionInfo
from celery import _state, signals, states
from celery.app import trace
from celery.exceptions import NotRegistered, Reject, Retry, TimeLimitExceeded, WorkerLostError
from celery.worker import state as worker_state
from kombu.utils.imports import symbol_by_name

from jobrunner.celery import internals
from jobrunner.celery.messages import Message

REPORTS: Final = frozendict(
    mark_as_done=states.SUCCESS,
    mark_as_failure=states.FAILURE,
    mark_as_retry=states.RETRY,
    mark_as_revoked=states.REVOKED,
)
CALLING_TASKS: Final = ("celery.map", "celery.starmap")  # the other built-in tasks only send

_RECEIVED_LOGGER: Final = logging.getLogger("celery.worker.strategy")

UNRECORDED: Final = "its process ended while the task ran, or the outcome could not be stored in the result backend"


class Observer(Protocol):
    """Surrounds the stages of the task that is running in this context. Other tasks may pass through them too."""

    def around_call(self, task: Any) -> AbstractContextManager[None]:
        """All of the task's code, including a custom `__call__`."""

    def around_body(self, task: Any) -> AbstractContextManager[None]:
        """Its own function."""

    def around_autoretried(self, task: Any) -> AbstractContextManager[None]:
        """The part of that function whose errors `autoretry_for` catches."""

    def around_replace(self) -> AbstractContextManager[None]:
        """The sending of its replacement."""

    def around_chord(self, group_id: str) -> AbstractContextManager[None]:
        """The backend's counting of it as a member of a chord."""

    def report(self, task_id: str, state: str, error: Any, store: Callable[[], Any]) -> Any:
        """Call `store`, with which the backend stores an outcome and starts its consequences."""


_observer: Final[ContextVar[Observer | None]] = ContextVar("celery_observer", default=None)


@contextmanager
def observed_by(observer: Observer) -> Iterator[None]:
    token = _observer.set(observer)
    try:
        yield
    finally:
        _observer.reset(token)


@dataclass(frozen=True, slots=True)
class Ending:
    """What Celery has made of a delivery. It has stored the state, sent the signals and called the callbacks."""

    result: Any = None
    error: BaseException | None = None
    is_retry: bool = False
    is_requeued: bool = False


class Delivery:
    """One message in the hands of its task's `Request`."""

    def __init__(self, app: Any, message: Message, *, is_redelivered: bool) -> None:
        self._app = app
        self._task = task = app.tasks[message.task]
        self._is_requeued = False
        self._request = symbol_by_name(task.Request)(
            internals.received(app, message, is_redelivered=is_redelivered),
            app=app,
            task=task,
            hostname=internals.hostname(),
            on_reject=self._rejected,
            utc=app.uses_utc_timezone(),
        )
        hard, soft = self._request.time_limits
        self.time_limit: float | None = hard or task.time_limit or app.conf.task_time_limit
        self.soft_time_limit: float | None = soft or task.soft_time_limit or app.conf.task_soft_time_limit
        self.acks_late = bool(task.acks_late)
        self.followers: Mapping[str, Any] = self._request._payload[2] or {}
        _observe_backend(task.backend)

    def receive(self) -> Ending | None:
        """Announce the task. Returns its ending if it has expired, or if its `Request` holds it to be revoked."""
        request = self._request
        if _RECEIVED_LOGGER.isEnabledFor(logging.INFO):
            about = {"id": request.id, "name": request.name, "args": request.argsrepr, "kwargs": request.kwargsrepr}
            about["eta"] = request.eta
            _RECEIVED_LOGGER.info(trace.LOG_RECEIVED, about, extra={"data": about})
        if request.expires and self._is_revoked():
            return Ending()
        if signals.task_received.receivers:
            signals.task_received.send(sender=internals.Worker(self._app), request=request)
        return Ending() if self._is_revoked() else None  # a custom `Request` or a receiver can refuse the task here

    def trace(self) -> Callable[[], Ending]:
        """Do what a prefork child does. Returns a function that does the rest, to which no time limit applies."""
        request = self._request
        request.on_accepted(os.getpid(), monotonic())
        context = {**request.request_dict, **self.followers, "is_eager": False}
        tracer = _tracer(self._app, self._task)
        depths = [(stack, len(stack)) for stack in (self._task.request_stack, _state._task_stack)]
        try:
            returned, info, seconds, summary = tracer(request.id, request.args, request.kwargs, context)
        except Reject as rejection:  # from a hook such as on_success
            return functools.partial(self._fail, ExceptionInfo(), trace.TraceInfo(states.REJECTED, rejection))
        finally:
            for stack, depth in depths:  # an interruption can cut the tracer's own cleanup short
                while len(stack) > depth:
                    stack.pop()
        if info is not None:
            return functools.partial(self._fail, returned, info)
        is_ignored = context.get("ignore_result") or self._task.ignore_result
        return functools.partial(self._succeed, None if is_ignored else returned, summary, seconds)

    def called_task(self) -> str:
        """Return the name of the task whose function does the work, which differs for `map` and `chunks`."""
        request = self._request
        if self._task.name not in CALLING_TASKS:
            return str(self._task.name)
        return str(self._app.signature(request.args[0] if request.args else request.kwargs["task"]).type.name)

    def calls(self) -> tuple[Any, list[tuple[Sequence[Any], Mapping[str, Any]]]]:
        """Return that task, and the arguments of each call of its function."""
        request = self._request
        if self._task.name in CALLING_TASKS:
            with suppress(LookupError, TypeError):  # the task fails for the same reason, when Celery calls it
                items = request.args[1] if len(request.args) > 1 else request.kwargs["it"]
                is_star = self._task.name == "celery.starmap"
                return self._app.tasks[self.called_task()], [(item if is_star else [item], {}) for item in items]
        return self._task, [(request.args, request.kwargs)]

    def revoke(self, signal: int | None = None) -> Ending:
        """Report a revocation, with its signal if that has ended the task."""
        reason = "revoked" if signal is None else "terminated"
        self._request._announce_revoked(reason, signal is not None, signal, False)
        return Ending()

    def cancel(self) -> None:
        self.revoke(internals.signal_number(None))

    def note_soft_time_limit(self) -> None:
        self._request.on_timeout(True, self.soft_time_limit)

    def time_out(self) -> Ending:
        error = TimeLimitExceeded(self.time_limit)
        self._request.on_timeout(False, self.time_limit)
        return Ending(error=error, is_requeued=self._is_requeued)

    def lose(self, cause: str = UNRECORDED) -> Ending:
        """Fail the task as if its prefork child had died. `retry_on_worker_lost` may send a retry instead."""
        request = self._request
        request.acknowledge()
        if stored := self._stored_success():
            self.abandon()
            self._resume(stored.get("result"))
            return Ending()
        try:
            raise WorkerLostError(f"Worker exited prematurely: {cause}.")
        except WorkerLostError as error:
            task = self._task
            if self.acks_late and task.reject_on_worker_lost and not getattr(task, "retry_on_worker_lost", False):
                # `on_failure` would take it for requeued, and report nothing.
                task.backend.mark_as_failure(request.id, error, None, request._context, request.store_errors)
            request.on_failure(ExceptionInfo())
            return Ending(error=error, is_retry=True)

    def abandon(self) -> None:
        worker_state.task_ready(self._request)

    def _is_revoked(self) -> bool:
        if not self._request.revoked():
            return False
        worker_state.revoked.discard(self._request.id)  # or this process alone would refuse the ID from now on
        return True

    def _succeed(self, result: Any, summary: str | None, seconds: float) -> Ending:
        self._request.on_success((False, summary, seconds))
        return Ending(result)

    def _fail(self, returned: Any, info: Any) -> Ending:
        self._request.on_failure(returned, return_ok=True)
        if info.state == states.IGNORED:
            return Ending()
        if isinstance(info.retval, Retry):
            return Ending(error=info.retval.exc, is_retry=True)
        return Ending(error=info.retval, is_requeued=self._is_requeued)

    def _stored_success(self) -> Mapping[str, Any] | None:
        """Return the result of a task that succeeded before its process died. Celery looks only from 5.7 on."""
        if self._request.request_dict.get("ignore_result") or self._task.ignore_result:
            return None
        meta = self._task.backend.get_task_meta(self._request.id, cache=False)
        return meta if meta["status"] == states.SUCCESS else None

    def _resume(self, result: Any) -> None:
        """Send the followers of a task whose process died between the backend's write and our commit."""
        context = self._request._context
        family = {"parent_id": context.id, "root_id": context.root_id or context.id}
        for callback in context.callbacks or ():
            self._app.signature(callback).apply_async((result,), **family)
        if context.chain:
            self._app.signature(context.chain[-1]).apply_async((result,), chain=context.chain[:-1], **family)
        self._task.backend.mark_as_done(context.id, result, context, False)

    def _rejected(self, logger: Any, errors: Any, requeue: bool) -> None:
        self._is_requeued = requeue


def fail_unknown(app: Any, message: Message) -> None:
    """Report a task that this process does not have, as Celery's consumer does."""
    error = NotRegistered(message.task)
    app.backend.mark_as_failure(message.id, error)
    if signals.task_unknown.receivers:
        about = {"name": message.task, "id": message.id, "message": internals.received(app, message), "exc": error}
        signals.task_unknown.send(sender=internals.Worker(app), **about)


def _tracer(app: Any, task: Any) -> Any:
    if "_jobrunner_tracer" not in vars(task):
        trace._install_stack_protection()  # or a custom __call__ would hide the request from its task
        task.run = _within(lambda observer, *_: observer.around_body(task), task.run)
        if hasattr(task, "_orig_run"):
            task._orig_run = _within(lambda observer, *_: observer.around_autoretried(task), task._orig_run)
        task.on_replace = _within(lambda observer, *_: observer.around_replace(), task.on_replace)
        if trace.task_has_custom(task, "__call__"):
            call = _within(lambda observer, called, *_: observer.around_call(called), type(task).__call__)
            type(task).__call__ = call
        else:
            task.run = _within(lambda observer, *_: observer.around_call(task), task.run)
        task._jobrunner_tracer = trace.build_tracer(task.name, task, app.loader, internals.hostname(), app=app)
    return task._jobrunner_tracer


def _observe_backend(backend: Any) -> None:
    """Whichever backend it is, these methods are where an outcome becomes final."""
    if "_jobrunner_is_observed" in vars(backend):
        return
    backend._jobrunner_is_observed = True
    for name, state in REPORTS.items():
        setattr(backend, name, functools.partial(_report, state, getattr(backend, name)))
    backend.on_chord_part_return = _within(
        lambda observer, request, *_: observer.around_chord(request.group), backend.on_chord_part_return
    )


def _report(state: str, method: Callable[..., Any], task_id: str, *args: Any, **kwargs: Any) -> Any:
    store = functools.partial(method, task_id, *args, **kwargs)
    observer = _observer.get()
    return observer.report(task_id, state, args[0] if args else kwargs.get("exc"), store) if observer else store()


def _within(enter: Callable[..., AbstractContextManager[None]], function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        observer = _observer.get()
        with enter(observer, *args) if observer else nullcontext():
            return function(*args, **kwargs)

    return call
