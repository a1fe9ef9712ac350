"""Runs the job of a Celery task, and gives the job the task's outcome."""

import functools
import logging
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import asdict
from typing import Any, Final

from celery import states
from celery.exceptions import Ignore, Reject, TaskPredicate

from jobrunner.celery import cancellation, internals, messages, task_secrets
from jobrunner.celery.backend import forget_failures
from jobrunner.celery.cancellation import Notice
from jobrunner.celery.chords import Chords
from jobrunner.celery.connections import is_outage
from jobrunner.celery.control import find_revocation
from jobrunner.celery.current import Phase, Run, running
from jobrunner.celery.db import Database
from jobrunner.celery.delivery import Delivery, Ending, fail_unknown, observed_by
from jobrunner.celery.interrupts import Reason, Stop, Watch
from jobrunner.celery.journal import Journal, State
from jobrunner.celery.messages import Outgoing, is_built_in, task_ids
from jobrunner.celery.publishing import Publisher
from jobrunner.celery.routing import attribute
from jobrunner.errors import LeaseLost, PermanentError, RateLimited, RetryLater, Snooze, ungrouped
from jobrunner.execution.attempt import Attempt
from jobrunner.execution.free_retries.rules import release_after_error
from jobrunner.execution.inline import InlineAttempt
from jobrunner.execution.outcome import clean, without_retry
from jobrunner.integrations.library_logs import hiding, watch_loggers
from jobrunner.model.job import Context, Job
from jobrunner.model.middleware import as_permanent
from jobrunner.process.logs import event, secrets_of

MAX_CRASHES: Final = 3  # of a task with acks_late, after the first
# A retry stays in its job only within these limits.
SPARE_ATTEMPTS: Final = 10
MAX_RETRY_SECONDS: Final = 24 * 3600  # the default max_delay
MAX_RETRY_BYTES: Final = 2**20
WAIT_REMEDY: Final = "see docs/reference/celery.md#processes-crashes-and-time-limits"


class Executor:
    """The handler of all task kinds of an application."""

    def __init__(self, app: Any, database: Database, publisher: Publisher, chords: Chords) -> None:
        self.is_alone = False  # whether a task has the process to itself
        self.may_exit = False  # whether a task that does not stop may take the process with it
        self.is_supervised = False
        self.waits_to_restart = False  # after an interruption, for the tasks of the other threads
        self.app = app
        self.database = database
        self.publisher = publisher
        self.chords = chords
        watch_loggers(*task_secrets.LOGGERS)

    def run(self, job: Job, ctx: Context, notice: Notice | None = None) -> Any:
        """Returns the task's result, for middleware. With a notice, the task is revoked instead."""
        ctx.raise_if_cancelled()
        message = notice.message if notice else messages.load(job.payload)
        run = Run(job, ctx, message, functools.cache(lambda: self.database.sender_tenants(job)))
        if isinstance(ctx, InlineAttempt):
            run.test_transaction = ctx.caller._get_transaction()
        else:
            self.app.set_current()
        with running(run, is_alone=self.is_alone), hiding(secrets_of(ctx)):
            journal = Journal(self.database, run)
            if journal.record.state == State.DONE:
                return None
            if journal.record.state == State.FAILED:
                raise PermanentError(journal.record.error)
            if notice and not self._is_to_report(notice, run, journal):
                return None
            if notice and message.task not in self.app.tasks:
                return self.app.backend.mark_as_revoked(message.id, "revoked")
            if message.task not in self.app.tasks:
                error = clean(f"this runner has no task {run.message.task}: import its module, then replay")
                fail_unknown(self.app, run.message)
                journal.save(State.FAILED, error=error, message=None)
                raise PermanentError(error)
            attempt = _Attempt(self, run, journal)
            with observed_by(attempt):
                return attempt.perform(notice)

    def _is_to_report(self, notice: Notice, run: Run, journal: Journal) -> bool:
        """False if the task has been replayed, had ended before its job did, or was reported by its own runner."""
        backend = self.app.tasks.get(run.message.task, self.app).backend
        if self.database.status_of(notice.job_id) not in ("failed", None):
            return False
        with suppress(NotImplementedError):
            if backend.get_state(run.message.id) in (states.SUCCESS, states.FAILURE):
                return False
        if notice.lease_no is None or journal.ran_before:
            return True
        return cancellation.take_report(self.database, notice.job_id, notice.lease_no, run.tenant_id)


class _Attempt:
    """One attempt of a job. Celery calls its methods from `around_call` on, as `delivery.Observer` describes."""

    def __init__(self, executor: Executor, run: Run, journal: Journal) -> None:
        self._executor = executor
        self._database = executor.database
        self._run = run
        self._job = run.job
        self._task = executor.app.tasks[run.message.task]
        self._journal = journal
        if self._journal.record.message is not None:
            run.message = messages.load(asdict(self._journal.record))
        self._delivery: Delivery
        self._watch: Watch | None = None  # while Celery's tracer runs
        self._is_in_call = False
        self._is_settling = False
        self._settled: Ending | None = None  # the outcome that has been committed
        self._retry: Outgoing | None = None  # the retry that has been committed
        self._is_revoked = False
        self._rate_limited: RateLimited | None = None

    def perform(self, notice: Notice | None) -> Any:
        record = self._journal.record
        seconds = self._run.message.seconds_until_due()
        if record.message and record.recoveries != self._job.recoveries and seconds > 1:
            raise Snooze(seconds, "a crash came before its retry was scheduled")
        is_redelivered = record.is_redelivered or record.state == State.STARTED or self._job.recoveries > 0
        self._delivery = Delivery(self._executor.app, self._run.message, is_redelivered=is_redelivered)
        self._run.followers = self._delivery.followers
        if notice:
            signal = None if notice.lease_no is None else internals.signal_number(None)
            return self._conclude(self._delivery.revoke(signal))
        if secrets := secrets_of(self._run.ctx):
            task_secrets.note_calls(secrets, self._job, *self._delivery.calls())
        return self._conclude(self._deliver())

    def _deliver(self) -> Ending:
        delivery = self._delivery
        record = self._journal.record
        job = self._job
        if self._journal.is_blank and job.last_error:  # a replay
            with suppress(NotImplementedError):
                chain = task_ids(self._run.followers.get("chain"), with_chords=False)
                forget_failures(self._task.backend, [self._run.message.id], states.PROPAGATE_STATES)
                forget_failures(self._task.backend, chain)
        if revocation := find_revocation(self._database, self._run):
            return delivery.revoke(revocation.signal if record.state != State.WAITING else None)
        if record.state == State.OVERRAN:
            return delivery.time_out()
        crashes = record.crashes
        if record.state == State.STARTED:
            # A shutdown changes neither number, and is not the task's fault.
            crashes += (record.attempts, record.recoveries) != (job.attempts, job.recoveries)
            if not delivery.acks_late or crashes >= MAX_CRASHES:
                self._run.phase = Phase.COLLECTING
                return delivery.lose()
        if ending := delivery.receive():
            return ending
        if self._journal.ran_before or not delivery.acks_late:
            self._journal.save(State.STARTED, is_durable=True, crashes=crashes)
        return self._execute()

    def _execute(self) -> Ending:
        delivery = self._delivery
        watch = self._watch = Watch(
            soft_seconds=delivery.soft_time_limit,
            hard_seconds=delivery.time_limit,
            may_exit=self._executor.may_exit,
            is_cancelled=lambda: self._run.ctx.cancelled,
            find_signal=self._find_signal,
            note_state=self._note_state,
            note_delay=self._note_delay,
        )
        ending = None
        try:
            ending = watch.call(delivery.trace)
        except Stop:
            self._is_settling = False
        except (SystemExit, KeyboardInterrupt, MemoryError) as error:  # each would have ended a prefork child
            if self._executor.is_supervised:
                self._retire_process()
            if self._settled is None:
                ending = functools.partial(delivery.lose, f"the task raised {type(error).__name__}")
        finally:
            self._watch = None
        if watch.reason is not None:  # it may have left a request half sent on a shared socket, or a thread running
            self._retire_process()
        if watch.was_warned:
            delivery.note_soft_time_limit()
        if self._settled is None and (ending is None or watch.is_told_to_stop):
            return self._after_stop(watch)
        if ending is None:  # in a hook, when the outcome and its followers were stored already
            delivery.abandon()
        return ending() if ending else self._settled or Ending()

    def _retire_process(self) -> None:
        if isinstance(self._run.ctx, Attempt):
            self._run.ctx.retire_process()
            if self._executor.waits_to_restart:
                effect = "a task was interrupted, so no job starts until the running ones have ended"
                event(logging.WARNING, "runner_waiting", job_id=self._job.id, reason=effect, remedy=WAIT_REMEDY)

    def _after_stop(self, watch: Watch) -> Ending:
        delivery = self._delivery
        self._run.retry = None
        self._run.outbox.clear()
        if watch.reason is Reason.TIME_LIMIT:
            return delivery.time_out()
        if watch.signal is not None and watch.reason is not Reason.CANCELLED:
            return delivery.revoke(watch.signal)
        job = self._job
        is_cancelled = self._database.status_of(job.id) == "failed"
        if is_cancelled and cancellation.take_report(self._database, job.id, job.lease_no, self._run.tenant_id):
            self._journal.has_lease = False
            delivery.cancel()
        delivery.abandon()  # the job's next attempt decides
        self._run.ctx.raise_if_cancelled()
        raise LeaseLost("the task's outcome could not be stored", "")

    def _conclude(self, ending: Ending) -> Any:
        """Commit what Celery has not reported to its backend, then return or raise the outcome as the job's."""
        if self._rate_limited and self._settled is None and ending.error is None:
            self._journal.commit(State.WAITING, may_fail=False, error="")
            raise self._rate_limited
        if ending.is_requeued and self._retry is None:
            self._journal.commit(State.WAITING, may_fail=False, is_redelivered=True, error="")
            if release := release_after_error(ending.error, self._run.ctx, self._job.last_error):
                raise Snooze(release.after_seconds or 0, release.text)
            raise Snooze(0, "the task was rejected with requeue")
        self._commit(ending, may_fail=self._run.retry is not None)
        if self._retry and self._journal.record.state == State.WAITING:
            text = f"{type(ending.error).__name__}: {ending.error}" if ending.error else "the task asked for a retry"
            raise RetryLater(self._retry.message.seconds_until_due(), text) from ending.error
        if ending.error and self._journal.record.state == State.FAILED:
            raise without_retry(as_permanent(ending.error))  # not even a free one: Celery has stored the failure
        return ending.result

    # -- Celery's calls

    @contextmanager
    def around_call(self, task: Any) -> Iterator[None]:
        if self._is_in_call or not self._is_traced(task):
            yield
            return
        self._is_in_call = True
        try:
            with self._hiding_rate_limits():
                yield
        except Exception as error:
            self._raise_if_stopped(has_failed=True)
            if self._has_free_retry(error):
                raise Reject(error, requeue=True) from error
            raise
        else:
            self._raise_if_stopped(has_failed=False)
        finally:
            self._is_in_call = False
            self._run.phase = Phase.COLLECTING

    def around_autoretried(self, task: Any) -> AbstractContextManager[None]:
        is_ours = task.name == self._run.message.task and not (task.request.is_eager or task.request.called_directly)
        return self._hiding_rate_limits() if is_ours else nullcontext()

    @contextmanager
    def _hiding_rate_limits(self) -> Iterator[None]:
        """Hide `RateLimited` from Celery, which would store a failure or use up a retry. `_conclude` raises it."""
        try:
            yield
        except (RateLimited, ExceptionGroup) as error:
            refusal = ungrouped(error)
            if not isinstance(refusal, RateLimited):
                raise
            self._rate_limited = refusal
            raise Ignore from error

    @contextmanager
    def around_body(self, task: Any) -> Iterator[None]:
        phase = self._run.phase
        if self._is_traced(task):
            phase = Phase.COLLECTING if is_built_in(self._delivery.called_task()) else Phase.BODY
        with self._run.during(phase):
            yield

    @contextmanager
    def around_replace(self) -> Iterator[None]:
        """`self.replace()` ends with an exception, which would roll back the task's transaction."""
        if self._run.phase is not Phase.BODY:
            yield
            return
        with self._run.during(Phase.COLLECTING):
            try:
                yield
            finally:
                if self._run.outbox:
                    self._settle(Ending(), lambda: None, has_failed=False)

    def around_chord(self, group_id: str) -> Any:
        return self._executor.chords.acting_for(group_id)

    def report(self, task_id: str, state: str, error: Any, store: Callable[[], Any]) -> Any:
        if task_id != self._run.message.id or self._is_settling or self._is_in_call:
            return store()
        self._run.phase = Phase.COLLECTING
        if state == states.SUCCESS and (secrets := secrets_of(self._run.ctx)):
            task_secrets.note_result(secrets, error)  # for this state, Celery passes the result
        has_error = state in (states.FAILURE, states.RETRY) and isinstance(error, BaseException)
        ending = Ending(error=error if has_error else None, is_retry=state == states.RETRY)
        stored = self._settle(ending, store, has_failed=state == states.FAILURE)
        self._run.phase = Phase.ENDED
        return stored

    # -- the outcome

    def _settle(self, ending: Ending, store: Callable[[], Any], *, has_failed: bool) -> Any:
        """Let Celery store an outcome, and commit it with all that it sends. No interruption separates the two."""
        watch = self._watch
        self._is_settling = True
        try:
            stored = None
            if has_failed:  # error callbacks can run here, so the limits still apply
                self._raise_if_stopped(has_failed=True)
                if watch and watch.signal is not None and not self._is_revoked:
                    self._is_revoked = True
                    self._delivery.revoke(watch.signal)
                stored = store()
            with watch.paused() if watch else nullcontext():
                if not has_failed:
                    if watch and self._settled is None:
                        watch.look_once_more()
                    self._raise_if_stopped(has_failed=False)
                    stored = store()
                self._commit_or_stop(ending, may_fail=watch is not None and not has_failed)
            return stored
        finally:
            self._is_settling = False

    def _commit_or_stop(self, ending: Ending, *, may_fail: bool) -> None:
        try:
            self._commit(ending, may_fail=may_fail)
        except Exception as error:
            if self._watch and (isinstance(error, LeaseLost) or is_outage(error)):  # Celery would report a failure
                raise Stop from error
            raise

    def _commit(self, ending: Ending, *, may_fail: bool) -> None:
        run = self._run
        new_retry, run.retry = run.retry, None
        retry = new_retry or self._retry
        stays = self._retry is not None and self._journal.record.state == State.WAITING
        if retry and (stays or (new_retry and ending.is_retry and self._fits_this_job(retry))):
            changes = {"message": retry.message.dump(), "crashes": 0, "is_redelivered": False}
            self._journal.commit(State.WAITING, may_fail=may_fail, **changes)
        else:
            if new_retry:
                run.outbox.append(functools.partial(self._executor.publisher.enqueue, new_retry))
            is_expected = self._is_revoked or isinstance(ending.error, tuple(self._task.throws))
            is_dead = ending.error is not None and not is_expected and not (retry and ending.is_retry)
            error = clean(f"{type(ending.error).__name__}: {ending.error}") if is_dead else ""
            self._journal.commit(State.FAILED if is_dead else State.DONE, may_fail=may_fail, error=error, message=None)
        self._retry = retry
        self._settled = ending

    def _fits_this_job(self, retry: Outgoing) -> bool:
        current = self._run.message
        redacts = (attribute(self._task, "job_settings") or {}).get("redact")  # only what the job's payload has
        return (
            (retry.message.queue, retry.message.options) == (current.queue, current.options)
            and self._job.attempts + SPARE_ATTEMPTS < self._job.max_attempts
            and retry.message.seconds_until_due() <= MAX_RETRY_SECONDS
            and len(retry.message.dump()) <= MAX_RETRY_BYTES
            and not (redacts and retry.message.body != current.body)
        )

    def _has_free_retry(self, error: Exception) -> bool:
        """Whether the task has met a standby, a refused login or a dropped role, and may run again.

        Without acks_late it may not: Celery promises that such a task starts at most once.
        """
        if not self._delivery.acks_late or isinstance(error, TaskPredicate):  # a retry is the task's own decision
            return False
        return release_after_error(error, self._run.ctx, self._job.last_error) is not None

    def _is_traced(self, task: Any) -> bool:
        """Tell the tracer's call of the task from a direct or eager one."""
        is_ours = task.name == self._run.message.task and not task.request.is_eager
        return is_ours and self._watch is not None and self._run.phase is Phase.STARTING

    def _raise_if_stopped(self, *, has_failed: bool) -> None:
        """A task that was told to stop never succeeds. One that was only sent a signal may fail in its own way."""
        watch = self._watch
        if watch is None:
            return
        if watch.reason is not None or self._run.ctx.cancelled or (watch.signal is not None and not has_failed):
            raise Stop

    # -- the watch's calls, from its own thread

    def _find_signal(self) -> int | None:
        if self._run.test_transaction is not None:  # which belongs to the test's thread
            return None
        with running(self._run):
            revocation = find_revocation(self._database, self._run)
        return revocation.signal if revocation else None

    def _note_delay(self) -> None:
        effect = "a task has not stopped when it was told to, and keeps its thread until it does"
        event(logging.WARNING, "runner_waiting", job_id=self._job.id, reason=effect, remedy=WAIT_REMEDY)

    def _note_state(self, has_overrun: bool) -> None:
        """A task with acks_late has no record so far. It gets one now, so that `inspect` knows that it has started."""
        if self._run.test_transaction is None and self._settled is None:
            with running(self._run), self._database.connections.without_outage_retries():
                self._journal.save(State.OVERRAN if has_overrun else State(self._journal.record.state))
