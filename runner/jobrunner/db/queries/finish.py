"""Finishes a job in the application's own transaction, through whichever driver or ORM holds it."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from inspect import isawaitable
from typing import Any, Final

from jobrunner.db.transaction import ask

# The mark lasts until the end of the transaction. In autocommit mode it is gone when the second statement runs, which
# then does nothing. Asking the server works for every driver.
MARK: Final = "select set_config('mdm.finishing', cast({} as text), true)"
MARKED_JOB: Final = """
    from jsonb_to_record(cast(cast({} as text) as jsonb)) as j (id bigint, lease_no bigint, steps jsonb)
    where current_setting('mdm.finishing', true) = cast(j.lease_no as text)"""
FINISH: Final = "select cast(mdm.finish_job(j.id, j.lease_no) as text)" + MARKED_JOB
# The steps are saved while the argument is computed, and so before the lease ends.
SAVE_AND_FINISH: Final = (
    """
    select cast(mdm.finish_job(j.id, (
      select j.lease_no
      from jsonb_each_text(j.steps) s
      having count(mdm.save_step(j.id, j.lease_no, s.key, cast(s.value as jsonb))) >= 0)) as text)"""
    + MARKED_JOB
)
NO_TRANSACTION: Final = (
    "ctx.finish() needs an open transaction: call it inside `with Session.begin()`, "
    "`with transaction.atomic()` or `with connection.transaction()`"
)


def finish_in(transaction: Any, job_id: int, lease_no: int, steps: Mapping[str, str], sent: Callable[[], None]) -> Any:
    """Save the steps (JSON texts), finish the job, and call `sent`. Returns an awaitable for an asynchronous driver.

    Raises RuntimeError, and changes nothing, if no transaction is open.
    """
    document = json.dumps({"id": job_id, "lease_no": lease_no, "steps": steps})

    def check(rows: list[Any]) -> None:
        if not rows:
            raise RuntimeError(NO_TRANSACTION)
        sent()

    def finish() -> Any:
        return ask(transaction, SAVE_AND_FINISH if steps else FINISH, document, check)

    async def finish_later() -> None:
        await marked
        await finish()

    marked = ask(transaction, MARK, str(lease_no), list)
    return finish_later() if isawaitable(marked) else finish()
