"""`ctx.finish()`: completes a job in the application's own transaction, through whichever driver or ORM holds it."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from inspect import isawaitable
from operator import itemgetter
from typing import Any, Final, LiteralString

from jobrunner.client.queries import ROLLBACK_TO_SAVEPOINT, SAVEPOINT, TRY_FINISH
from jobrunner.client.server_error import server_error
from jobrunner.client.transaction import execute, is_pipelined, query
from jobrunner.execution.completion_retry import CompletionRetry

NO_ACTIVE_TRANSACTION: Final = "25P01"
NO_TRANSACTION: Final = (
    "ctx.finish() needs an open transaction: call it inside `with Session.begin()`, "
    "`with transaction.atomic()` or `with connection.transaction()`"
)


class Completion:
    """Runs the statement that finishes a job, under a savepoint that keeps the application's writes.

    After a rejection the transaction stays aborted until the next try, so every error that reaches the handler leaves
    it aborted. `report` receives True once the server has accepted the completion, and False while it has not. An error
    with one of the `final_sqlstates` is raised at once.
    """

    def __init__(
        self,
        transaction: Any,
        sql: LiteralString,
        document: str,
        report: Callable[[bool], None],
        final_sqlstates: tuple[str, ...] = (),
    ) -> None:
        self._transaction = transaction
        self._sql: Final = sql
        self._document = document
        self._report = report
        self._final_sqlstates = final_sqlstates

    def run_at_once(self, retry: CompletionRetry, *, may_block: bool) -> Any:
        """Do what `run` does in one round trip, or in two if the transaction has not written yet.

        A rejection or autocommit mode is left to `run`, which meets it again and raises the error.
        """
        if is_pipelined(self._transaction):  # the savepoint has no round trip of its own there
            return self.run(retry, may_block=may_block)
        with self._requiring_transaction():
            answer = self._try_finish()
            if isawaitable(answer):
                return self._run_at_once_async(answer, retry)
            if answer == "unwritten":
                answer = self._try_finish()
            if answer == "done":
                return self._report(True)
        return self.run(retry, may_block=may_block)

    async def _run_at_once_async(self, first_try: Awaitable[str], retry: CompletionRetry) -> None:
        with self._requiring_transaction():
            answer = await first_try
            if answer == "unwritten":
                answer = await self._try_finish()
            if answer == "done":
                self._report(True)
                return
        await self.run(retry, may_block=False)

    def _try_finish(self) -> Any:
        return query(self._transaction, TRY_FINISH, self._document, itemgetter(0))

    def run(self, retry: CompletionRetry | None, *, may_block: bool) -> Any:
        """Finish the job. Returns an awaitable for an asynchronous driver.

        Raises RuntimeError, and changes nothing, if no transaction is open.
        """
        with self._requiring_transaction():
            savepoint = execute(self._transaction, SAVEPOINT)
            if isawaitable(savepoint):
                return self._run_async(savepoint, retry)
            while True:
                try:
                    return self._finish()
                except Exception as error:
                    if not (retry and may_block and self._may_retry(error) and retry.pause_after(error)):
                        raise
                execute(self._transaction, ROLLBACK_TO_SAVEPOINT)

    async def _run_async(self, savepoint: Awaitable[object], retry: CompletionRetry | None) -> None:
        with self._requiring_transaction():
            await savepoint
            while True:
                try:
                    await self._finish()
                    return
                except Exception as error:
                    if not (retry and self._may_retry(error) and await retry.pause_after_async(error)):
                        raise
                await execute(self._transaction, ROLLBACK_TO_SAVEPOINT)

    def _finish(self) -> Any:
        self._report(False)
        return query(self._transaction, self._sql, self._document, lambda rows: self._report(True))

    def _may_retry(self, error: Exception) -> bool:
        if is_pipelined(self._transaction):  # the error aborts the rollback too
            return False
        return not server_error(error).sqlstate.startswith(self._final_sqlstates)

    @contextmanager
    def _requiring_transaction(self) -> Iterator[None]:
        """Explain a savepoint that fails in autocommit mode. Only the server can detect that mode for every driver.

        In a pipeline, the error arrives with the next statement.
        """
        try:
            yield
        except BaseException as error:  # a handler may also catch the cancellation of its call
            if server_error(error).sqlstate == NO_ACTIVE_TRANSACTION:
                raise RuntimeError(NO_TRANSACTION) from None
            self._report(False)  # an ORM flushes its writes here
            raise
