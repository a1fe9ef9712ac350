"""Sessions for races: every statement of theirs has a limit."""

from collections.abc import Callable
from typing import Any

import pytest

from runnerkit import eventually
from sessions import NO_WAIT, OPTIONS, Connection, background, is_blocked, result

Step = Callable[[Connection], Any]


@pytest.fixture
def session(dsn: str, connect: Callable[..., Connection]) -> Callable[..., Connection]:
    """Open a session that waits for locks; session(may_wait=False) gives up after a second (55P03)."""

    def open_one(*, may_wait: bool = True, **options: Any) -> Connection:
        return connect(**{"dsn": dsn, "options": OPTIONS if may_wait else NO_WAIT, **options})

    return open_one


@pytest.fixture
def overlap(conn: Connection, session: Callable[..., Connection]) -> Callable[..., Any]:
    """Run `second` while the transaction of `first` is open, and return its result.

    Once `second` waits or has returned, that transaction runs `before_commit` and commits. So a missing lock shows as
    the wrong result that it causes.
    """

    def run(first: Step, second: Step, *, before_commit: Step | None = None) -> Any:
        early, late = session(autocommit=False), session()
        pid = late.info.backend_pid
        first(early)
        running = background(second, late)
        eventually(lambda: running.done() or is_blocked(conn, pid))
        if before_commit is not None:
            before_commit(early)
        early.commit()
        return result(running)

    return run


@pytest.fixture
def other(session: Callable[..., Connection]) -> Connection:
    """A session whose transaction stays open until the test ends it."""
    return session(autocommit=False)


@pytest.fixture
def no_wait(session: Callable[..., Connection]) -> Connection:
    """A session for calls that must skip locked rows: it fails if it has to wait."""
    return session(may_wait=False)
