"""Recognizes the errors that a restart or failover of PostgreSQL causes, without importing a driver.

asyncpg and SQLAlchemy give some of them no class or SQLSTATE of their own. Those are known by where they were raised.
"""

from traceback import walk_tb
from types import FrameType
from typing import Final

CONNECTION_LOST: Final = ("08000", "08001", "08003", "08006", "57P01", "57P02", "57P03")  # SQLSTATEs
INVALID_TRANSACTION: Final = "8s2b"  # SQLAlchemy's code for a transaction that has lost its connection
ASYNCPG_CONNECT: Final = "asyncpg.connection.connect"
ASYNCPG_CLOSED_CHECKS: Final = (
    "asyncpg.connection._check_open",
    "asyncpg.connresource._check_conn_validity",
    "asyncpg.pool.call_con_method",  # a pool takes a lost connection back at once
)
# SQLAlchemy raises from these functions when a session is used after a failed flush. Each value names the function's
# local variable that holds the transaction, which remembers why the flush failed.
SQLALCHEMY_FLUSH_CHECKS: Final = {
    "sqlalchemy.orm.session._raise_for_prerequisite_state": "self",
    "sqlalchemy.engine.util._trans_ctx_check": "trans_context",
}


def is_lost_connection(error: BaseException) -> bool:
    """Return whether a connection to PostgreSQL has been lost, or could not be opened."""
    if isinstance(error, BaseExceptionGroup):  # the tasks that a TaskGroup cancels may fail in other ways
        return any(map(is_lost_connection, error.exceptions))
    return _is_loss(error) or _is_loss(error.__cause__)  # Django wraps the driver's error


def _is_loss(error: BaseException | None) -> bool:
    if error is None:
        return False
    if getattr(error, "connection_invalidated", False):  # SQLAlchemy
        return True
    if sqlstate := getattr(error, "sqlstate", None) or getattr(error, "pgcode", None):
        return sqlstate in CONNECTION_LOST
    if type(error).__module__.startswith("psycopg"):
        return type(error).__name__ == "OperationalError"
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    return bool(frames) and (_is_lost_by_asyncpg(error, frames) or _follows_loss_in_sqlalchemy(error, frames[-1]))


def _is_lost_by_asyncpg(error: BaseException, frames: list[FrameType]) -> bool:
    functions = [_function_of(frame) for frame in frames]
    if ASYNCPG_CONNECT in functions:
        return isinstance(error, OSError) or type(error).__name__ == "TargetServerAttributeNotMatched"
    if isinstance(error, ConnectionError):
        return functions[-1].startswith("asyncpg.")
    return type(error).__name__ == "InterfaceError" and functions[-1] in ASYNCPG_CLOSED_CHECKS


def _follows_loss_in_sqlalchemy(error: BaseException, raiser: FrameType) -> bool:
    """The handler has caught the first error, and has used its session again."""
    if variable := SQLALCHEMY_FLUSH_CHECKS.get(_function_of(raiser)):
        return _is_loss(getattr(raiser.f_locals.get(variable), "_rollback_exception", None))
    return type(error).__name__ == "PendingRollbackError" and getattr(error, "code", None) == INVALID_TRANSACTION


def _function_of(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}.{frame.f_code.co_name}"
