"""A wait for a `SimpleQueue` that keeps its timeout."""

from __future__ import annotations

from queue import Empty, SimpleQueue


def get_within[T](queue: SimpleQueue[T], seconds: float | None) -> T:
    """Like `queue.get(timeout=seconds)`, for the only thread that reads the queue.

    In Python 3.11, the first wait after an item was taken wakes up once for nothing. If its timeout has passed by then,
    it waits for ever. A call that does not block uses up that wake-up.
    """
    try:
        return queue.get_nowait()
    except Empty:
        return queue.get(timeout=seconds)
