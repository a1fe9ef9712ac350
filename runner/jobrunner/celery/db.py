"""The statements of the Celery integration, and the choice of the connection that runs them."""

from __future__ import annotations

import json
import os
import select
import threading
import weakref
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from functools import partial
from importlib import import_module
from typing import Any, Final, LiteralString, NamedTuple, TypeVar

import psycopg

from jobrunner.celery.current import current_run
from jobrunner.client.default import DefaultConnection
from jobrunner.client.transaction import ENQUEUE, query
from jobrunner.db.backoff import Backoff, OutageTracker
from jobrunner.db.connect import Target, connect, detect
from jobrunner.deploy.api import dsn_of
from jobrunner.errors import LEASE_LOST, LeaseLost, UsageError
from jobrunner.execution.coroutines import running_loop
from jobrunner.job import Job

T = TypeVar("T")

MAX_IDLE_CONNECTIONS: Final = 4

ARGUMENTS: Final = """
    from jsonb_to_record(cast(cast({} as text) as jsonb)) as a (
      name text, names text[], part text, place int, value text, seconds float, is_final boolean, tenant_id uuid,
      job_id bigint, lease_no bigint, record jsonb, is_durable boolean, xid text)"""
ENQUEUE_IN_TRANSACTION: Final = (
    f"select json_build_array(e.id, pg_current_xact_id()::text)::text from ({ENQUEUE}) e (id)"
)
FATE_OF_ENQUEUE: Final = f"""
    select case
      when pg_xact_status(a.xid::xid8) = 'in progress' then 'open'
      when exists (select from mdm.get_job(a.job_id)) then 'committed'
      else 'gone'
    end {ARGUMENTS}"""
HAS_FIXED_SNAPSHOT: Final = f"select current_setting('transaction_isolation') <> 'read committed' {ARGUMENTS}"
IS_CANCELLED: Final = f"select exists (select from mdm.get_job(a.job_id) j where j.status = 'failed') {ARGUMENTS}"
COUNT_RUNNERS: Final = f"select mdm.count_runners(a.name) {ARGUMENTS}"

KEEP: Final = "make_interval(secs => a.seconds)"
PUT_VALUE: Final = (
    f"select mdm.put_value(a.name, decode(a.value, 'base64'), {KEEP}, a.is_final, a.tenant_id) {ARGUMENTS}"
)
ADD_PART: Final = (
    f"select mdm.add_value_part(a.name, a.part, decode(a.value, 'base64'), a.place, {KEEP}, a.tenant_id) {ARGUMENTS}"
)
GET_VALUES: Final = f"""
    select json_build_array(v.name, encode(v.value, 'base64'), v.parts, v.tenant_id)::text {ARGUMENTS}
    cross join lateral mdm.get_values(a.names) v"""
GET_PARTS: Final = f"""
    select encode(p.value, 'base64') {ARGUMENTS}
    cross join lateral mdm.get_value_parts(a.name) with ordinality p (part, value, place)
    order by p.place"""
DELETE_VALUES: Final = f"select mdm.delete_values(a.names) {ARGUMENTS}"

# A replay deletes the step of this name.
GET_RECORD: Final = f"select mdm.get_step(a.job_id, a.lease_no, 'jobrunner.run')::text {ARGUMENTS}"
SAVE_RECORD: Final = f"""
    select mdm.save_step(a.job_id, a.lease_no, 'jobrunner.run', a.record) is null,
      case when not a.is_durable then set_config('synchronous_commit', 'off', true) end {ARGUMENTS}"""

_pinned: Final[ContextVar[Any]] = ContextVar("pinned_connection", default=None)


class Value(NamedTuple):
    """A shared value."""

    content: bytes | None
    parts: int
    tenant_id: str | None


class Database:
    """An application's way to the queue. It is safe to use from any thread, and after a fork."""

    def __init__(self, dsn: Any, connection: Callable[[], Any] | None) -> None:
        self._dsn = dsn
        self._connection = connection
        self._pool: _Pool | None = None
        self._outages = OutageTracker()

    # -- connections

    def dsn(self) -> str:
        """Return where our own connections go. Raises UsageError if nothing says so."""
        if self._dsn is None and DefaultConnection.of_framework:
            of_django: str = import_module("jobrunner.django.config").dsn()
            return of_django
        try:
            return dsn_of(self._dsn)
        except UsageError as error:
            if self._dsn is not None or os.environ.get("JOBRUNNER_DSN"):
                raise
            raise UsageError("Celery has no database: set JOBRUNNER_DSN, or write attach(app, dsn=...)") from error

    def use(self, database: Target | str) -> None:
        """Connect to the database of this process's runner from now on."""
        self.close()
        self._pool = _Pool(database)

    def close(self) -> None:
        """Close our idle connections."""
        if self._pool is not None:
            self._pool.close()

    def callers_transaction(self) -> Any:
        """Return the connection or session that a new task joins, or None if it is to commit by itself."""
        run = current_run()
        if (shared := self._shared()) is not None:
            return shared
        if run is not None and not run.is_in_body:
            return None  # Celery itself is sending, and nobody would commit the application's session
        return self._connection() if self._connection else _django_connection()

    @contextmanager
    def pinned(self, connection: Any) -> Iterator[None]:
        """Run all statements of a with block on this connection."""
        token = _pinned.set(connection)
        try:
            yield
        finally:
            _pinned.reset(token)

    def atomically(self, work: Callable[[], T]) -> T:
        """Call a function whose statements share one transaction. It may be called again after an outage."""
        if self._shared() is not None:
            return work()

        def in_transaction() -> T:
            with self._own_pool().borrow() as connection, connection.transaction(), self.pinned(connection):
                connection.execute("set transaction isolation level read committed")  # a pooler drops our default
                return work()

        return self._patiently(in_transaction)

    def savepoint(self) -> AbstractContextManager[Any]:
        """Keep a failed statement of a with block from aborting the transaction of `atomically`."""
        return nullcontext() if _pinned.get() is None else _pinned.get().transaction()

    def on_own_connection(self, call: Callable[[Any], T]) -> T:
        """Call a function that must not be repeated. Only connecting is."""
        pool = self._own_pool()
        with pool.borrow(self._patiently(pool.take)) as connection:
            return call(connection)

    def _ask(self, sql: LiteralString, **arguments: Any) -> list[Any]:
        """Run a statement that is safe to repeat. A task's own transaction never holds it back."""
        document = json.dumps(arguments)
        connection = self._shared() or (None if current_run() else _django_connection())
        if connection is not None:
            rows: list[Any] = query(connection, sql, document, list)
            return rows

        def ask() -> Any:
            with self._own_pool().borrow() as own:
                return query(own, sql, document, list)

        try:
            return list(self._patiently(ask))
        except psycopg.Error as error:
            if error.sqlstate == LEASE_LOST:
                raise LeaseLost(error.diag.message_primary or "", error.diag.message_detail or "") from None
            raise

    def _shared(self) -> Any:
        run = current_run()
        return _pinned.get() or (run.test_transaction if run else None)

    def _own_pool(self) -> _Pool:
        if self._pool is None:
            self._pool = _Pool(self.dsn())
        return self._pool

    def _patiently(self, call: Callable[[], T]) -> T:
        """Wait out an outage in a running task. Anywhere else, somebody is waiting for an answer."""
        run = current_run()
        if run is None:
            return call()
        return Backoff(self._outages).retry_transient(call, _NEVER, lambda: run.ctx.cancelled)

    # -- values

    def put(self, name: str, content: bytes, seconds: float | None, *, is_final: bool = False) -> None:
        """Store a value for this long, unless the name has a final one."""
        self._ask(PUT_VALUE, name=name, value=_text(content), seconds=seconds, is_final=is_final, tenant_id=_tenant())

    def add_part(self, name: str, part: str, content: bytes, seconds: float | None, place: int | None = None) -> int:
        """Add or replace a part of a value, and return how many it has."""
        arguments = {"name": name, "part": part, "value": _text(content), "place": place, "seconds": seconds}
        return int(self._ask(ADD_PART, **arguments, tenant_id=_tenant())[0])

    def get(self, names: Sequence[str]) -> dict[str, Value]:
        """Return the values that exist."""
        rows = map(json.loads, self._ask(GET_VALUES, names=list(names)))
        return {name: Value(None if text is None else b64decode(text), *rest) for name, text, *rest in rows}

    def get_parts(self, name: str) -> list[bytes]:
        """Return the parts of a value in order."""
        return [b64decode(text) for text in self._ask(GET_PARTS, name=name)]

    def delete(self, names: Sequence[str]) -> None:
        """Delete values with their parts."""
        self._ask(DELETE_VALUES, names=list(names))

    # -- jobs

    def get_record(self, job: Job) -> dict[str, Any]:
        """Return what `save_record` stored last, unless the job has been replayed since. Raises LeaseLost."""
        [text] = self._ask(GET_RECORD, job_id=job.id, lease_no=job.lease_no)
        return dict(json.loads(text or "{}"))

    def save_record(self, job: Job, record: Mapping[str, Any], *, is_durable: bool) -> None:
        """Store a record that survives this process, and with `is_durable` the server's crash. Raises LeaseLost."""
        is_durable = is_durable or self._shared() is not None  # the setting would last for the test's transaction
        self._ask(SAVE_RECORD, job_id=job.id, lease_no=job.lease_no, record=record, is_durable=is_durable)

    def is_cancelled(self, job: Job) -> bool:
        """Return whether an operator has cancelled a job."""
        return bool(self._ask(IS_CANCELLED, job_id=job.id)[0])

    def fate_of_enqueue(self, job_id: int, xid: str) -> str:
        """Return whether the transaction that enqueued a job is `open` or `committed`, or the job is `gone`."""
        return str(self._ask(FATE_OF_ENQUEUE, job_id=job_id, xid=xid)[0])

    def has_fixed_snapshot(self) -> bool:
        """Return whether values are read in a transaction that sees nothing new."""
        connection = None if current_run() else _django_connection()
        return connection is not None and connection.in_atomic_block and bool(self._ask(HAS_FIXED_SNAPSHOT)[0])

    def count_runners(self, kind: str | None) -> int:
        """Count the live runners of a kind, or all."""
        return int(self._ask(COUNT_RUNNERS, name=kind)[0])


_NEVER: Final = threading.Event()


class _Pool:
    """Autocommit connections. A thread that finds none idle opens another."""

    def __init__(self, database: Target | str) -> None:
        self._database = database
        self._idle: dict[int, list[psycopg.Connection[Any]]] = {}  # by process: a child must leave its parent's alone
        self.close = partial(_close_all, self._idle)
        weakref.finalize(self, self.close)

    def take(self) -> psycopg.Connection[Any]:
        idle = self._idle.setdefault(os.getpid(), [])
        while (connection := _pop(idle)) is not None:
            if not _has_input(connection):
                return connection
            connection.close()  # the server has hung up
        if isinstance(self._database, str):
            self._database = detect(Target(self._database))
        return connect(self._database, "celery")

    @contextmanager
    def borrow(self, taken: psycopg.Connection[Any] | None = None) -> Iterator[psycopg.Connection[Any]]:
        connection = taken or self.take()
        idle = self._idle[os.getpid()]
        try:
            yield connection
        except BaseException:
            connection.close()  # a time limit may have struck in the middle of a statement
            raise
        if len(idle) < MAX_IDLE_CONNECTIONS:
            idle.append(connection)
        else:
            connection.close()


def _pop(idle: list[psycopg.Connection[Any]]) -> psycopg.Connection[Any] | None:
    try:
        return idle.pop()
    except IndexError:  # a test for emptiness would race with other threads
        return None


def _close_all(idle: Mapping[int, list[psycopg.Connection[Any]]]) -> None:
    while (connection := _pop(idle.get(os.getpid(), []))) is not None:
        connection.close()


def _has_input(connection: psycopg.Connection[Any]) -> bool:
    poll = select.poll()
    poll.register(connection.fileno(), select.POLLIN)
    return bool(poll.poll(0))


def _django_connection() -> Any:
    """Return Django's connection, unless the caller is a coroutine, in which Django refuses to use it."""
    return DefaultConnection.of_framework() if DefaultConnection.of_framework and running_loop() is None else None


def _tenant() -> str | None:
    run = current_run()
    return str(run.job.tenant_id) if run and run.job.tenant_id else None


def _text(content: bytes) -> str:
    return b64encode(content).decode()
