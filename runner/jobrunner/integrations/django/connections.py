"""Manages Django's connections around each job, and passes their errors to `execution/free_retries/orm_errors.py`."""

import functools
import inspect
from collections.abc import Callable, Mapping
from typing import Any, Final

lazy from asgiref.sync import ThreadSensitiveContext, sync_to_async
lazy from django import db
lazy from django.db.backends.signals import connection_created

from jobrunner.client.default import awaited
from jobrunner.execution.free_retries.orm_errors import (
    ask_and_mark,
    expire_after_error,
    is_worth_asking,
    mark_if_evident,
)
from jobrunner.integrations.django.health import check_at_checkout, check_before_use, is_idle, note_answer
from jobrunner.integrations.django.reconnects import handler_type, reconnects
from jobrunner.integrations.django.version import require_supported
from jobrunner.model.job import RESULT_SOURCES, Context, Handler, Job

UNUSABLE: Final = "jobrunner_unusable"  # an attribute of Django's connection: the driver's one to drop


def with_fresh_connections(handler: Handler) -> Handler:
    """Manage Django's connections around each job, as Django does around a request."""
    require_supported()
    pooled = [alias for alias, each in db.connections.settings.items() if each["OPTIONS"].get("pool")]
    for receiver in (_watch_statements, reconnects.count):
        connection_created.connect(receiver)

    def run(job: Job, ctx: Context) -> Any:
        db.close_old_connections()
        for connection in db.connections.all(initialized_only=True):
            if hasattr(connection, "set_schema_to_public"):  # django-tenants, whose middleware begins a request so
                connection.set_schema_to_public()
            check_before_use(connection)
            _watch_statements(connection)  # it may have connected during the imports
        for alias in pooled:
            check_at_checkout(db.connections[alias])
        token = handler_type.set("plain")
        try:
            return handler(job, ctx)
        finally:
            handler_type.reset(token)
            db.reset_queries()
            _drop_unusable(db.connections)
            db.close_old_connections()

    def close_all() -> None:
        _drop_unusable(db.connections)
        db.connections.close_all()

    async def run_async(job: Job, ctx: Context) -> Any:
        # Without this context, the ORM calls of all jobs would share one thread, and one connection.
        async with ThreadSensitiveContext():
            token = handler_type.set("async")
            try:
                for alias in pooled:
                    check_at_checkout(db.connections[alias])
                return await awaited(handler(job, ctx))
            finally:
                handler_type.reset(token)
                await sync_to_async(close_all)()

    wrapper = run_async if inspect.iscoroutinefunction(handler) else run
    RESULT_SOURCES[wrapper] = handler
    return functools.update_wrapper(wrapper, handler)  # keeps the settings and the requirements of `needs`


def _watch_statements(connection: Any, **_: object) -> None:
    if connection.vendor == "postgresql" and _execute not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _execute)  # Django removes the application's from the end


def _execute(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Mapping[str, Any]) -> Any:
    """Run a statement, and note that the server has answered, or that the connection has to be replaced."""
    connection = context["connection"]
    try:
        result = execute(sql, params, many, context)
    except Exception as error:
        expire_after_error(connection.connection)
        if mark_if_evident(error, connection.connection):
            setattr(connection, UNUSABLE, connection.connection)
        elif is_worth_asking(error):
            _ask_at_rollback(error, connection)
        raise
    note_answer(connection)
    return result


def _ask_at_rollback(error: BaseException, connection: Any) -> None:
    """Ask the server for the cause of an error. Django has no signal for a rollback, so this replaces the next one."""

    def ask() -> None:
        must_replace = ask_and_mark(error, connection.connection)
        if must_replace:
            setattr(connection, UNUSABLE, connection.connection)

    def rollback() -> None:
        del connection.rollback
        connection.rollback()
        ask()

    if not connection.autocommit:
        connection.rollback = rollback
    elif is_idle(connection.connection):  # as after a BEGIN of the handler's own
        ask()


def _drop_unusable(connections: Any) -> None:
    """Close the connections to a standby, and those without a role. Django or its pool would keep them."""
    for connection in connections.all(initialized_only=True):
        refusing = vars(connection).pop(UNUSABLE, None)
        if refusing is not None and refusing is connection.connection:
            refusing.close()
            connection.close()
