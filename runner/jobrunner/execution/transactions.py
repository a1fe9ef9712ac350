"""When a handler may begin a transaction or take a step."""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import Any

from jobrunner.execution.outcome import encode_result


@dataclass(slots=True)
class JobChunk:
    """One transaction of a handler that commits more than once. `Chunk` documents it."""

    connection: Any
    logger: logging.LoggerAdapter[logging.Logger]
    finishes: bool = False
    result: str | None = None

    def finish(self, result: object = None) -> None:
        self.result = encode_result(result, self.logger)
        self.finishes = True


def require_no_transaction(what: str, *, is_open: bool, has_finished: bool) -> None:
    """Refuse a second transaction beside an open one, or after the one that finished the job."""
    if is_open:
        raise RuntimeError(f"{what} inside another transaction of the job: use one at a time")
    if has_finished:
        raise RuntimeError(f"{what} after the transaction that finished the job")


def require_thread(*, is_on_event_loop: bool) -> None:
    """Refuse the job's connection, which is synchronous, to code that runs on the event loop."""
    if is_on_event_loop:
        raise RuntimeError(
            "the job's transaction would block the event loop: use it in a plain function, "
            "and call that with `await asyncio.to_thread(function, ctx)`"
        )
