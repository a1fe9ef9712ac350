"""What the watcher of steps needs to know about a SQLAlchemy connection: its writes, and when they have committed."""

from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Any, Final

from jobrunner.client.queries import COUNT_WRITES, MAY_COUNT_WRITES

MAY_COUNT: Final = "jobrunner.may_count"  # in the `info` of a connection
FOLLOWER: Final = "jobrunner.follower"  # among its attributes

type Owners = dict[str, Any]  # the watcher of each mark


def is_autocommit(connection: Any) -> bool:
    if getattr(connection.connection, "autocommit", False) is True or connection._is_autocommit_isolation():
        return True
    with suppress(AttributeError, NotImplementedError):  # versions before 2.0.43 and some dialects cannot ask
        return bool(connection.dialect.detect_autocommit_setting(connection.connection.dbapi_connection))
    return False


def is_untouched(connection: Any) -> bool:
    """Return whether the driver knows that it has sent no statement of this transaction."""
    with suppress(AttributeError):
        driver = connection.connection.driver_connection
        if hasattr(driver, "is_in_transaction"):  # asyncpg
            return not driver.is_in_transaction()
        return not driver.info.transaction_status
    return False


def count_writes(connection: Any) -> int | None:
    """Ask the server, past the application's listeners. Returns None if it cannot answer, as after an error."""
    if connection.dialect.name == "postgresql" and connection.dialect.server_version_info >= (13,):
        with suppress(Exception), closing(connection.connection.cursor()) as cursor:
            if MAY_COUNT not in connection.info:  # a refusal would abort the handler's transaction
                cursor.execute(MAY_COUNT_WRITES)
                [connection.info[MAY_COUNT]] = cursor.fetchone()
            if connection.info[MAY_COUNT]:
                cursor.execute(COUNT_WRITES)
                return int(row[0]) if (row := cursor.fetchone()) else None
    return None


def has_written(connection: Any, before: int | None, *, is_suspect: bool) -> bool:
    """Compare the count of writes with an earlier one. If the server cannot tell, the statements' text does."""
    after = None if before is None else count_writes(connection)
    return is_suspect if after is None else after > (before or 0)


def report_at_commit(connection: Any, marks: Owners, report: Callable[[Owners], None]) -> None:
    """Report marks when what the connection has written so far has committed. A rollback drops them."""
    if FOLLOWER not in vars(connection):
        _Follower(connection, report)
    vars(connection)[FOLLOWER].add(marks)


class _Follower:
    """Wraps a connection's methods until it commits. Its event "commit" comes before the commit, which may yet fail."""

    def __init__(self, connection: Any, report: Callable[[Owners], None]) -> None:
        self._connection = connection
        self._report = report
        self._marks: list[tuple[list[Any], Owners]] = []  # with the levels that hold their writes
        attributes = {
            FOLLOWER: self,
            "_commit_impl": partial(self._commit, connection._commit_impl),
            "_commit_twophase_impl": partial(self._commit, connection._commit_twophase_impl),
            "_release_savepoint_impl": partial(self._release, connection._release_savepoint_impl),
        }
        self._replaced = {name: vars(connection).get(name) for name in attributes}
        vars(connection).update(attributes)

    def add(self, marks: Owners) -> None:
        levels = self._levels()
        if self._marks and self._marks[0][0][0] is not levels[0]:  # their transaction has rolled back
            self._marks.clear()
        self._marks.append((levels, marks))

    def _levels(self) -> list[Any]:
        """Return the transaction and its open savepoints, the innermost last."""
        savepoints = []
        savepoint = self._connection.get_nested_transaction()
        while savepoint is not None:
            savepoints.append(savepoint)
            savepoint = savepoint._previous_nested
        return [self._connection.get_transaction(), *reversed(savepoints)]

    def _release(self, release: Callable[[str], None], name: str) -> None:
        release(name)
        for levels, _ in self._marks:
            if getattr(levels[-1], "_savepoint", None) == name:
                levels.pop()

    def _commit(self, commit: Callable[..., None], *arguments: Any) -> None:
        self._leave()
        still_open = self._levels()
        commit(*arguments)
        kept = [marks for levels, marks in self._marks if levels[-1] in still_open]
        self._report({mark: owner for marks in kept for mark, owner in marks.items()})

    def _leave(self) -> None:
        """The wrappers are reference cycles, which would keep a connection that is never closed from its pool."""
        for name, earlier in self._replaced.items():
            vars(self._connection).pop(name, None)
            if earlier is not None:
                setattr(self._connection, name, earlier)
