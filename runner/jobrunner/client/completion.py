"""Finishes a job in the application's own transaction, through whichever driver or ORM holds it."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from inspect import isawaitable
from time import sleep
from typing import Any, Final

from jobrunner.client.server_error import server_error
from jobrunner.client.transaction import execute, is_pipelined, query

SAVEPOINT: Final = "savepoint mdm_completion"
NO_ACTIVE_TRANSACTION: Final = "25P01"
JOB: Final = " from jsonb_to_record(cast(cast({} as text) as jsonb)) as j (id bigint, lease_no bigint, steps jsonb)"
FINISH: Final = "select cast(mdm.finish_job(j.id, j.lease_no) as text)" + JOB
# The steps are saved while the argument is computed, and so before the lease ends.
SAVE_AND_FINISH: Final = (
    """
    select cast(mdm.finish_job(j.id, (
      select j.lease_no
      from jsonb_each_text(j.steps) s
      having count(mdm.save_step(j.id, j.lease_no, s.key, cast(s.value as jsonb))) >= 0)) as text)"""
    + JOB
)
NO_TRANSACTION: Final = (
    "ctx.finish() needs an open transaction: call it inside `with Session.begin()`, "
    "`with transaction.atomic()` or `with connection.transaction()`"
)


class Completion:
    """Saves the steps (JSON texts) and finishes the job, under a savepoint that keeps the application's writes.

    After a refusal, `retry_seconds` gives the pause before the next try, or None to raise the error. The transaction
    stays aborted until that try, so every error that reaches the handler leaves it aborted.
    """

    def __init__(
        self,
        transaction: Any,
        key: tuple[int, int],
        steps: Mapping[str, str],
        retry_seconds: Callable[[Exception], float | None],
    ) -> None:
        self._transaction = transaction
        self._sql: Final = SAVE_AND_FINISH if steps else FINISH
        self._document = json.dumps({"id": key[0], "lease_no": key[1], "steps": steps})
        self._retry_seconds = retry_seconds

    def run(self, report: Callable[[bool], None], *, may_block: bool) -> Any:
        """Finish the job. Returns an awaitable for an asynchronous driver.

        `report` receives True once the server has accepted the completion, and False while it has not.
        Raises RuntimeError, and changes nothing, if no transaction is open.
        """
        with _requiring_transaction(report):
            savepoint = execute(self._transaction, SAVEPOINT)
            if isawaitable(savepoint):
                return self._run_async(savepoint, report)
            while True:
                try:
                    self._finish(report)
                    return None
                except Exception as error:
                    if not may_block:
                        raise
                    sleep(self._pause_or_raise(error))
                    execute(self._transaction, f"rollback to {SAVEPOINT}")

    async def _run_async(self, savepoint: Awaitable[object], report: Callable[[bool], None]) -> None:
        with _requiring_transaction(report):
            await savepoint
            while True:
                try:
                    await self._finish(report)
                    return
                except Exception as error:
                    await asyncio.sleep(self._pause_or_raise(error))
                    await execute(self._transaction, f"rollback to {SAVEPOINT}")

    def _finish(self, report: Callable[[bool], None]) -> Any:
        report(False)
        return query(self._transaction, self._sql, self._document, lambda rows: report(True))

    def _pause_or_raise(self, error: Exception) -> float:
        # In a pipeline, the error aborts the rollback too.
        may_retry = server_error(error).is_refusal and not is_pipelined(self._transaction)
        seconds = self._retry_seconds(error) if may_retry else None
        if seconds is None:
            raise error
        return seconds


@contextmanager
def _requiring_transaction(report: Callable[[bool], None]) -> Iterator[None]:
    """Explain a savepoint that fails in autocommit mode. Only the server can detect that mode for every driver.

    In a pipeline, the error arrives with the next statement.
    """
    try:
        yield
    except Exception as error:
        if server_error(error).sqlstate == NO_ACTIVE_TRANSACTION:
            raise RuntimeError(NO_TRANSACTION) from None
        report(False)  # an ORM flushes its writes here
        raise
