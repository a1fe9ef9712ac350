"""Tests a kept or pooled Django connection when a job first uses it, so that a broken one costs no attempt.

Unlike Django's own test, this one also fails if the role of the connection has been dropped.

The test is a round trip, which slows down a backlog of short jobs. So a connection that has just answered is not
tested unless its socket has input. A server or pooler that closes a connection always leaves some, also with TLS: an
error message, or the end of the stream.
"""

from collections.abc import Callable
from functools import partial
from math import inf
from time import monotonic
from typing import Any, Final

from jobrunner.client.dropped_role import require_role
from jobrunner.process.platforms import wait_for_sockets

FRESH_SECONDS: Final = 0.1  # a connection that has been silent for longer may have been dropped without notice
ANSWERED_AT: Final = "jobrunner_answered_at"  # the attribute that says when the last statement succeeded


def note_answer(connection: Any) -> None:
    """Record that a statement has succeeded on a Django connection."""
    # A pool passes the driver's connection from thread to thread. psycopg2 has no pool, and takes no attributes.
    owner = connection.connection if connection.settings_dict["OPTIONS"].get("pool") else connection
    setattr(owner, ANSWERED_AT, monotonic())


def check_before_use(connection: Any) -> None:
    """Act as if CONN_HEALTH_CHECKS were set: a connection kept from an earlier job is tested at its first use."""
    connection.health_check_enabled = True
    if connection.vendor == "postgresql" and "is_usable" not in vars(connection):
        connection.is_usable = partial(_is_usable, connection)


def _is_usable(connection: Any) -> bool:
    if not connection.errors_occurred and _needs_no_test(connection.connection, connection):
        return True
    try:
        require_role(connection.connection)
    except Exception:
        return False
    own_test = type(connection).is_usable  # a custom backend may test more than that the server answers
    return own_test.__module__.startswith("django.") or bool(own_test(connection))


def check_at_checkout(connection: Any) -> None:
    """Make the pool of a Django connection test what it hands out in the same way."""
    pool = connection.pool if connection.vendor == "postgresql" else None
    check = getattr(pool, "_check", None)  # psycopg_pool has no public way to change its argument `check`
    if pool is None or getattr(check, "func", None) is _check_pooled:
        return
    own_check = None if check is type(pool).check_connection else check
    pool._check = partial(_check_pooled, pool, own_check)
    pool.check_connection = _test_pooled
    # Django asks its backend only once for a pool. Since psycopg-pool 3.3, `kwargs` may be a function.
    if hasattr(pool, "_resolve_kwargs") and isinstance(first := pool.kwargs, dict):
        pool.kwargs = partial(_with_current_login, first, connection)


def _with_current_login(parameters: dict[str, Any], connection: Any) -> dict[str, Any]:
    current = connection.get_connection_params()
    return parameters | {key: current[key] for key in ("user", "password") if key in current}


def _test_pooled(driver_connection: Any) -> None:
    require_role(driver_connection)
    driver_connection.rollback()  # sends nothing in autocommit mode


def _check_pooled(pool: Any, own_check: Callable[[Any], None] | None, driver_connection: Any) -> None:
    if _needs_no_test(driver_connection, driver_connection):
        return
    try:
        _test_pooled(driver_connection)
        if own_check is not None:
            own_check(driver_connection)
    except Exception:
        driver_connection.close()  # the pool would keep one that has only lost its role
        # After a restart, the others are broken too. The pool would pause ever longer after each, and then time out.
        pool.check()
        raise


def _needs_no_test(driver_connection: Any, owner: Any) -> bool:
    return (
        driver_connection is not None
        and monotonic() - getattr(owner, ANSWERED_AT, -inf) < FRESH_SECONDS
        and is_idle(driver_connection)
        and not wait_for_sockets(0, read=[driver_connection.fileno()])
    )


def is_idle(driver_connection: Any) -> bool:
    """Return whether a connection of psycopg or psycopg2 is open, and outside a transaction."""
    return not driver_connection.info.transaction_status
