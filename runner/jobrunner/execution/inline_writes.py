"""Runs the statements of `ctx.write()` without a runner, in a transaction that any driver may hold."""

from __future__ import annotations

from inspect import isawaitable, iscoroutine
from typing import Any, LiteralString, cast

from psycopg import errors

from jobrunner.client.default import is_django
from jobrunner.client.testing_queries import READ_SETTING, RUN_STEP, RUN_WRITES, TRY_WRITES
from jobrunner.client.transaction import execute, query
from jobrunner.db.write_loop import Script
from jobrunner.execution.transactions import running_loop
from jobrunner.execution.writes import Writes


class InlineWrites:
    """The statements of one attempt, with the same checks and limits as in a runner."""

    def __init__(self, transaction: Any, jobs: int = 1) -> None:
        self._transaction = transaction
        self._writes = Writes(jobs)

    def add(self, sql: Any, params: Any) -> None:
        self._writes.add(sql, params)

    def run(self, *, keep_transaction: bool = False) -> Any:
        """Run all statements or none. Returns an awaitable for an asynchronous driver.

        With `keep_transaction`, an error does not abort the transaction.
        """
        if self._transaction is None:
            return None
        if is_django(self._transaction) and running_loop():  # Django refuses a query on the event loop
            from asgiref.sync import sync_to_async

            return sync_to_async(self.run)(keep_transaction=keep_transaction)
        script = Script()
        steps = [*script.steps(self._writes.statements), *script.closing_steps()]
        body = " ".join(RUN_STEP.format(step.encode().hex()) for step in steps)
        block = (TRY_WRITES if keep_transaction else RUN_WRITES).format(body)
        answer = execute(self._transaction, cast("LiteralString", block))  # type: ignore[redundant-cast]
        if not keep_transaction:
            return answer
        return self._check_later(answer) if isawaitable(answer) else self._check()

    def run_now(self) -> None:
        """Run the statements for a caller that cannot await them."""
        answer = self.run()
        if iscoroutine(answer):
            answer.close()
            raise RuntimeError("write() on an asynchronous connection: run the handler with jobrunner.testing.call")

    def _check(self) -> Any:
        return query(self._transaction, READ_SETTING, "mdm.write_error", _raise_if_any)

    async def _check_later(self, answer: Any) -> None:
        await answer
        await self._check()


def _raise_if_any(rows: list[str]) -> None:
    """Raise the error that a runner would report."""
    sqlstate, message = rows[0][:5], rows[0][5:]
    if not sqlstate:
        return
    try:
        error_class = errors.lookup(sqlstate)
    except KeyError:  # an application's own code
        error_class = errors.DatabaseError
    raise error_class(message)
