"""Claims, runs and ends jobs in a test's own transaction."""

from __future__ import annotations

import asyncio
import contextvars
import json
from collections.abc import Awaitable, Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from inspect import isawaitable
from typing import Any, Final, get_type_hints

from jobrunner.client.default import awaited, is_django
from jobrunner.client.testing_queries import CLAIM, FAIL, FINISH, RELEASE, SAVE_STEPS, SKIP_DELAYS
from jobrunner.client.transaction import query
from jobrunner.execution.inline import Attempt, FakeContext
from jobrunner.execution.outcome import DONE, Verdict, outcome_of, outcome_of_result
from jobrunner.execution.steps import final_steps
from jobrunner.execution.transactions import running_loop
from jobrunner.job import Handler, Job
from jobrunner.middleware import original_error
from jobrunner.payload.decoding import load
from jobrunner.payload.encoding import dump

MAX_SKIPPED_DELAYS: Final = 200  # in a row; far more than the retries of a job
_ENDINGS: Final = {Verdict.DONE: FINISH, Verdict.FAILED: FAIL, Verdict.RELEASED: RELEASE}


class _ClaimedJob(FakeContext):
    """The context of a job in `run_due`. Steps, progress and result are stored when the job ends."""

    def __init__(self, transaction: Any, claimed: str, *, raise_errors: bool) -> None:
        super().__init__(transaction)
        row = json.loads(claimed)
        self.job = Job(**{name: load(hint, row[name]) for name, hint in get_type_hints(Job).items()})
        self._earlier_steps: dict[str, str] = row["steps"] or {}
        self.attempt = Attempt(dict(self._earlier_steps))
        self._raise_errors = raise_errors
        self.outcome = DONE
        self._savepoint = ExitStack()
        self._needs_savepoint = not raise_errors

    def connection(self) -> Any:
        connection = super().connection()
        if self._needs_savepoint:
            self._needs_savepoint = False
            self._savepoint.enter_context(connection.transaction())
        return connection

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

    def _returned(self, result: object) -> Any:
        self.attempt.check_return(result)
        self.outcome = outcome_of_result(result, self)
        return self.attempt.run_writes(keep_transaction=not self._raise_errors)

    def _attempt(self) -> Attempt:
        return self.attempt


class Drain:
    """Runs the jobs of some handlers until none is left."""

    def __init__(self, transaction: Any, handlers: Mapping[str, Handler], *, raise_errors: bool, delayed: bool) -> None:
        self._transaction = transaction
        self._handlers = handlers
        self._raise_errors = raise_errors
        self._delayed = delayed
        self._skipped_delays = 0
        self._ran: list[Job] = []
        self.errors: dict[int, BaseException] = {}  # of the jobs whose latest attempt failed

    def run(self) -> Any:
        """Return the jobs that ran. With an asynchronous driver it returns an awaitable."""
        rows = self._claim()
        if isawaitable(rows):
            return self._run_async(rows)
        while rows := rows or self._claim_delayed():
            ctx = _ClaimedJob(self._transaction, rows[0], raise_errors=self._raise_errors)
            with ctx.running() as returned:
                result = self._handlers[ctx.job.job_kind](ctx.job, ctx)
                if isawaitable(result):
                    result = _wait_for(ctx.attempt.await_handler(result), self._transaction)
                returned(result)
            with self._ending(ctx):
                list(ctx.end())
            rows = self._claim()
        return self._ran

    async def _run_async(self, claiming: Awaitable[list[str]]) -> list[Job]:
        while rows := await claiming or await self._claim_delayed_async():
            ctx = _ClaimedJob(self._transaction, rows[0], raise_errors=self._raise_errors)
            with ctx.running() as returned:
                result = self._handlers[ctx.job.job_kind](ctx.job, ctx)
                await awaited(returned(await ctx.attempt.await_handler(result) if isawaitable(result) else result))
            with self._ending(ctx):
                for answer in ctx.end():
                    await answer
            claiming = self._claim()
        return self._ran

    def _claim_delayed(self) -> Any:
        if not self._delayed:
            return []
        self._skip_delays()
        return self._claim()

    async def _claim_delayed_async(self) -> Any:
        if not self._delayed:
            return []
        await self._skip_delays()
        return await self._claim()

    def _skip_delays(self) -> Any:
        def count(job_kinds: list[str]) -> None:
            self._skipped_delays += 1
            if job_kinds and self._skipped_delays > MAX_SKIPPED_DELAYS:
                raise RuntimeError(
                    f"{job_kinds[0]} is still postponing itself after {MAX_SKIPPED_DELAYS} delays: pass delayed=False"
                )

        return query(self._transaction, SKIP_DELAYS, dump(list(self._handlers)), count)

    def _claim(self) -> Any:
        return query(self._transaction, CLAIM, dump(list(self._handlers)), list)

    @contextmanager
    def _ending(self, ctx: _ClaimedJob) -> Iterator[None]:
        """Record the attempt. If the handler has broken the shared transaction, its own error is the useful one."""
        try:
            yield
        except Exception as error:
            reported = original_error(ctx.outcome.error or error)
            reported.add_note(
                f"Job {ctx.job.id} ({ctx.job.job_kind}) could not be ended. In a test, its handler must not abort or"
                " roll back the transaction that enqueued it: use a savepoint."
            )
            raise reported from reported.__cause__
        self._ran.append(ctx.job)
        self.errors.pop(ctx.job.id, None)
        if ctx.outcome.error is not None:
            self.errors[ctx.job.id] = ctx.outcome.error


def _interrupts_test(error: BaseException) -> bool:
    """Recognize Ctrl-C, `pytest.fail` and the like. Unlike `sys.exit`, they are not failures of the handler."""
    if isinstance(error, asyncio.CancelledError):
        task = asyncio.current_task() if running_loop() else None
        return task is not None and task.cancelling() > 0
    return not isinstance(error, Exception | SystemExit)


def _wait_for(result: Awaitable[Any], transaction: Any) -> Any:
    if is_django(transaction):  # its ORM calls must come back to this thread, which has the test's transaction
        from asgiref.sync import async_to_sync

        return async_to_sync(awaited)(result)
    if running_loop() is None:
        return asyncio.run(awaited(result))
    with ThreadPoolExecutor(1) as thread:  # a coroutine is using a synchronous connection, and blocks its own loop
        return thread.submit(contextvars.copy_context().run, asyncio.run, awaited(result)).result()
