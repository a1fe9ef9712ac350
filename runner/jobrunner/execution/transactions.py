"""When a handler may begin a transaction, record a write or take a step."""

from __future__ import annotations

import asyncio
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


def require_may_write(*, in_chunk: bool, has_finished: bool) -> None:
    """Refuse a `write()` that would seem to belong to a chunk, or that no completion is left to commit."""
    if in_chunk:
        raise RuntimeError("write() inside a chunk would not commit with it: use chunk.connection.execute()")
    if has_finished:
        raise RuntimeError("write() after the transaction that finished the job")


def require_no_writes(*, has_writes: bool) -> None:
    """Refuse `finish()` after `write()`: the runner cannot add statements to the application's transaction."""
    if has_writes:
        raise RuntimeError("finish() after write(): run those statements in your own session instead")


def require_thread(*, is_on_event_loop: bool) -> None:
    """Refuse the job's connection, which is synchronous, to code that runs on the event loop."""
    if is_on_event_loop:
        raise RuntimeError(
            "the job's transaction would block the event loop: use it in a plain function, "
            "and call that with `await asyncio.to_thread(function, ctx)`"
        )


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None
