"""A longer statement_timeout for the few statements that need a whole upload."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import psycopg
from psycopg.rows import tuple_row

WHOLE_UPLOAD_MILLISECONDS: Final = 4 * 3600 * 1000

_READ: Final = """select (extract(epoch from current_setting('statement_timeout')::interval) * 1000)::int,
    (extract(epoch from current_setting('lock_timeout')::interval) * 1000)::int"""
_SET: Final = "select set_config('statement_timeout', %s::text, true), set_config('lock_timeout', %s::text, true)"


@contextmanager
def whole_upload_timeout(conn: psycopg.Connection[Any]) -> Iterator[None]:
    """Lengthen the caller's statement_timeout, if there is one, for this block. It still limits each wait for a lock.

    An SQL function cannot do this for itself, because the timer of its statement is already running.
    """
    cursor = conn.cursor(row_factory=tuple_row)
    [(statement_ms, lock_ms)] = cursor.execute(_READ)
    if not 0 < statement_ms < WHOLE_UPLOAD_MILLISECONDS:
        yield
        return
    with conn.transaction():  # local settings are safe behind a pooler, and an error restores them
        cursor.execute(_SET, (WHOLE_UPLOAD_MILLISECONDS, min(lock_ms or statement_ms, statement_ms)))
        yield
        cursor.execute(_SET, (statement_ms, lock_ms))
