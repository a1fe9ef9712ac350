"""The contexts of jobs that run in a test's own transaction, and the statements that end them."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any, Final, get_type_hints

from jobrunner.client.testing_queries import FAIL, FINISH, RELEASE, SAVE_STEPS
from jobrunner.client.transaction import query
from jobrunner.execution.bulk import BulkCall, Search
from jobrunner.execution.inline import Attempt, FakeContext
from jobrunner.execution.outcome import DONE, Outcome, Verdict, outcome_of, outcome_of_result
from jobrunner.execution.steps import final_steps
from jobrunner.execution.transactions import running_loop
from jobrunner.job import Handler, Job
from jobrunner.payload.decoding import load
from jobrunner.payload.encoding import dump

_ENDINGS: Final = {Verdict.DONE: FINISH, Verdict.FAILED: FAIL, Verdict.RELEASED: RELEASE}


class ClaimedJob(FakeContext):
    """The context of a job in `run_due`. Steps, progress and result are stored when the job ends."""

    def __init__(self, transaction: Any, claimed: str, *, raise_errors: bool) -> None:
        super().__init__(transaction)
        row = json.loads(claimed)
        self.job = Job(**{name: load(hint, row[name]) for name, hint in get_type_hints(Job).items()})
        self._earlier_steps: dict[str, str] = row["steps"] or {}
        self.attempt = Attempt(dict(self._earlier_steps))
        self._raise_errors = raise_errors
        self.outcome = DONE
        self.ended: list[ClaimedJob] = []
        self._savepoint = ExitStack()
        self._needs_savepoint = not raise_errors

    def connection(self) -> Any:
        connection = super().connection()
        if self._needs_savepoint:
            self._needs_savepoint = False
            self._savepoint.enter_context(connection.transaction())
        return connection

    def call(self, handler: Handler) -> object:
        return handler(self.job, self)

    @contextmanager
    def running(self) -> Iterator[Callable[[object], Any]]:
        """Surround the handler, and yield the function that takes what it returns and runs its writes."""
        try:
            with self._savepoint:
                yield self._returned
        except BaseException as error:
            if self._raise_errors or _interrupts_test(error):
                raise
            if not self.attempt.finished_in_chunk:
                self.outcome = outcome_of(error).in_attempt(self.job.attempts, self.job.max_attempts)

    def end(self) -> Iterator[Any]:
        """Run the statements that end the job, and yield each answer."""
        attempt = self.attempt
        outcome = self.outcome
        # What a handler returns after it has finished its job comes too late.
        result = attempt.result if attempt.has_finished and outcome.verdict is Verdict.DONE else outcome.result
        steps = {name: text for name, text in attempt.saved.items() if name not in self._earlier_steps}
        steps |= final_steps(attempt.progress, result, outcome.traceback)
        ending = {
            "id": self.job.id,
            "lease_no": self.job.lease_no,
            "steps": list(steps.items()),
            "message": outcome.text,
            "retryable": outcome.retryable,
            "seconds": outcome.after_seconds,
        }
        if steps:
            yield query(self._transaction, SAVE_STEPS, dump(ending), list)
        yield query(self._transaction, _ENDINGS[outcome.verdict], dump(ending), list)
        self.ended.append(self)

    def _returned(self, result: object) -> Any:
        self.attempt.check_return(result)
        self.outcome = outcome_of_result(result, self)
        return self.attempt.run_writes(keep_transaction=not self._raise_errors)

    def _attempt(self) -> Attempt:
        return self.attempt


class ClaimedCall(ClaimedJob):
    """The context behind one call of a bulk handler. `search` takes the jobs that have to be called again."""

    def __init__(self, transaction: Any, claimed: Sequence[str], search: Search[str], *, raise_errors: bool) -> None:
        super().__init__(transaction, claimed[0], raise_errors=raise_errors)
        self.attempt.jobs = len(claimed)
        self._search = search
        self._members = {row: self._member(row) for row in claimed}
        self._call = BulkCall((member.job for member in self._members.values()), self)

    def call(self, handler: Handler) -> object:
        return handler(self.job, self._call)

    def end(self) -> Iterator[Any]:
        for row, outcome in self._outcomes():
            member = self._members.get(row) or self._member(row)
            member.outcome = outcome.in_attempt(member.job.attempts, member.job.max_attempts)
            member.attempt.progress = self.attempt.progress
            yield from member.end()
            self.ended.append(member)

    def _outcomes(self) -> list[tuple[str, Outcome]]:
        failures = self._call.failures()
        ids = {row: member.job.id for row, member in self._members.items()}
        own = [(row, failures[job_id]) for row, job_id in ids.items() if job_id in failures]
        others = [row for row, job_id in ids.items() if job_id not in failures]
        if self.outcome.verdict is not Verdict.DONE:
            error = self.outcome.error  # the outcome itself may name the attempts of the first job
            failure = self.outcome if error is None else outcome_of(error)
            return own + self._search.failed(others, failure, called=len(ids))
        self._search.succeeded()
        return own + [(row, self._call.success(ids[row])) for row in others]

    def _returned(self, result: object) -> Any:
        errors = list(self._call.errors.values())
        if errors and (self._raise_errors or len(errors) == len(self._members)):  # which also discards the writes
            raise errors[0]
        return super()._returned(result)

    def _member(self, claimed: str) -> ClaimedJob:
        return ClaimedJob(self._transaction, claimed, raise_errors=self._raise_errors)


def _interrupts_test(error: BaseException) -> bool:
    """Recognize Ctrl-C, `pytest.fail` and the like. Unlike `sys.exit`, they are not failures of the handler."""
    if isinstance(error, asyncio.CancelledError):
        task = asyncio.current_task() if running_loop() else None
        return task is not None and task.cancelling() > 0
    return not isinstance(error, Exception | SystemExit)
