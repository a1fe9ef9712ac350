"""`ctx.finish()`: completes a job in the application's own transaction, through whichever driver or ORM holds it."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from inspect import isawaitable
from typing import Any, Final

from jobrunner.client.queries import FINISH, ROLLBACK_TO_SAVEPOINT, SAVE_AND_FINISH, SAVEPOINT
from jobrunner.client.server_error import server_error
from jobrunner.client.transaction import execute, is_pipelined, query
from jobrunner.execution.refusals import Refusals

NO_ACTIVE_TRANSACTION: Final = "25P01"
NO_TRANSACTION: Final = (
    "ctx.finish() needs an open transaction: call it inside `with Session.begin()`, "
    "`with transaction.atomic()` or `with connection.transaction()`"
)


class Completion:
    """Saves the steps (JSON texts) and finishes the job, under a savepoint that keeps the application's writes.

    After a refusal the transaction stays aborted until the next try, so every error that reaches the handler leaves it
    aborted. `report` receives True once the server has accepted the completion, and False while it has not.
    """

    def __init__(
        self, transaction: Any, key: tuple[int, int], steps: Mapping[str, str], report: Callable[[bool], None]
    ) -> None:
        self._transaction = transaction
        self._sql: Final = SAVE_AND_FINISH if steps else FINISH
        self._document = json.dumps({"id": key[0], "lease_no": key[1], "steps": steps})
        self._report = report

    def run(self, refusals: Refusals, *, may_block: bool) -> Any:
        """Finish the job. Returns an awaitable for an asynchronous driver.

        Raises RuntimeError, and changes nothing, if no transaction is open.
        """
        with self._requiring_transaction():
            savepoint = execute(self._transaction, SAVEPOINT)
            if isawaitable(savepoint):
                return self._run_async(savepoint, refusals)
            refusals.retry(self._try, lambda error: may_block and self._can_roll_back())
            return None

    async def _run_async(self, savepoint: Awaitable[object], refusals: Refusals) -> None:
        with self._requiring_transaction():
            await savepoint
            await refusals.retry_async(self._try_async, lambda error: self._can_roll_back())

    def _try(self, is_repeat: bool) -> None:
        if is_repeat:
            execute(self._transaction, ROLLBACK_TO_SAVEPOINT)
        self._finish()

    async def _try_async(self, is_repeat: bool) -> None:
        if is_repeat:
            await execute(self._transaction, ROLLBACK_TO_SAVEPOINT)
        await self._finish()

    def _finish(self) -> Any:
        self._report(False)
        return query(self._transaction, self._sql, self._document, lambda rows: self._report(True))

    def _can_roll_back(self) -> bool:
        return not is_pipelined(self._transaction)  # in a pipeline, the error aborts the rollback too

    @contextmanager
    def _requiring_transaction(self) -> Iterator[None]:
        """Explain a savepoint that fails in autocommit mode. Only the server can detect that mode for every driver.

        In a pipeline, the error arrives with the next statement.
        """
        try:
            yield
        except Exception as error:
            if server_error(error).sqlstate == NO_ACTIVE_TRANSACTION:
                raise RuntimeError(NO_TRANSACTION) from None
            self._report(False)  # an ORM flushes its writes here
            raise
