"""The statements of the Celery integration."""

import json
import threading
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, LiteralString, NamedTuple, TypeVar

import psycopg

from jobrunner.celery.connections import Connections, django_transaction, is_outage
from jobrunner.celery.current import current_run
from jobrunner.client.transaction import execute, query
from jobrunner.errors import LEASE_LOST, LeaseLost
from jobrunner.model.job import Job

T = TypeVar("T")

DOCUMENT: Final = "cast(cast({} as text) as jsonb)"
ARGUMENTS: Final = f"""
    from jsonb_to_record({DOCUMENT}) as a (
      name text, names text[], part text, place int, value text, seconds float, is_final boolean, tenant_id uuid,
      job_id bigint, lease_no bigint, record jsonb, is_durable boolean, xid text, options jsonb)"""
READ_COMMITTED: Final = "set transaction isolation level read committed"  # a pooler drops our default
LOCK: Final = f"select pg_advisory_xact_lock(hashtextextended(a.name, 0)) is null {ARGUMENTS}"

ENQUEUE: Final = f"""
    select json_build_array(mdm.enqueue_celery_task({DOCUMENT}) -> 'job_id', pg_current_xact_id()::text)::text"""
FATE_OF_ENQUEUE: Final = f"""
    select case
      when pg_xact_status(a.xid::xid8) = 'in progress' then 'open'
      when exists (select from mdm.get_job(a.job_id)) then 'committed'
      when pg_xact_status(a.xid::xid8) = 'committed'
        and coalesce(a.tenant_id, '00000000-0000-0000-0000-000000000000') <> all (mdm.narrow_tenants(null))
        then 'hidden'
      else 'gone'
    end {ARGUMENTS}"""
HAS_FIXED_SNAPSHOT: Final = f"select current_setting('transaction_isolation') <> 'read committed' {ARGUMENTS}"
GET_STATUS: Final = f"select (select j.status::text from mdm.get_job(a.job_id) j) {ARGUMENTS}"
LOCATE: Final = f"select mdm.locate_celery_tasks(a.names)::text {ARGUMENTS}"
INSPECT: Final = f"select mdm.inspect_celery(a.name, a.options)::text {ARGUMENTS}"
GET_REVOCATIONS: Final = f"select mdm.get_celery_revocations(a.names, a.tenant_id) ->> 'value' {ARGUMENTS}"

KEEP: Final = "make_interval(secs => a.seconds)"
PUT_VALUE: Final = (
    f"select mdm.put_value(a.name, decode(a.value, 'base64'), {KEEP}, a.is_final, a.tenant_id) {ARGUMENTS}"
)
ADD_PART: Final = (
    f"select mdm.add_value_part(a.name, a.part, decode(a.value, 'base64'), a.place, {KEEP}, a.tenant_id) {ARGUMENTS}"
)
FIND_VALUES: Final = f"select mdm.find_values(a.names, a.options)::text {ARGUMENTS}"
DROP_VALUES: Final = f"select mdm.drop_values(a.names, a.options) {ARGUMENTS}"

GET_STEP: Final = f"select mdm.get_step(a.job_id, a.lease_no, a.name)::text {ARGUMENTS}"
SAVE_RECORD: Final = f"""
    select mdm.save_step(a.job_id, a.lease_no, a.name, a.record) is null,
      case when not a.is_durable then set_config('synchronous_commit', 'off', true) end {ARGUMENTS}"""
RECORD_STEP: Final = "jobrunner.run"  # a replay deletes it
SENDER_STEP: Final = "jobrunner.sender"

_is_polling: Final = ContextVar("celery_is_polling", default=False)


class Part(NamedTuple):
    """A part of a shared value."""

    place: int | None
    content: bytes


class Value(NamedTuple):
    """A shared value of one tenant."""

    name: str
    tenant_id: str | None
    content: bytes | None
    part_count: int
    parts: list[Part]  # only if they were asked for
    is_old: bool  # stored before the schema of 0.5.0


class Location(NamedTuple):
    """Where an unfinished task was found."""

    id: str
    tenant_id: str | None
    is_running: bool


class Database:
    """An application's statements. All are safe to repeat."""

    def __init__(self, connections: Connections) -> None:
        self.connections = connections
        self._thread = threading.local()

    @property
    def last_sent(self) -> Location | None:
        """The task that this thread has sent last. `locate` would take longer, and miss it until it is committed."""
        return getattr(self._thread, "sent", None)

    def note_sent(self, task_id: str, tenant_id: str | None) -> None:
        self._thread.sent = Location(task_id, tenant_id, is_running=False)

    def atomically(self, work: Callable[[], T]) -> T:
        """Call a function whose statements share one transaction. It may be called again after an outage."""
        return self.connections.atomically(work, lambda connection: execute(connection, READ_COMMITTED))

    def lock(self, name: str) -> None:
        """Take turns with others until the transaction ends."""
        self._write(LOCK, name=name)

    @contextmanager
    def polling(self) -> Iterator[None]:
        """Let reads find nothing during an outage. The caller of this with block will ask again."""
        token = _is_polling.set(True)
        try:
            yield
        finally:
            _is_polling.reset(token)

    # -- values

    def put(
        self, name: str, content: bytes, seconds: float | None, tenant_id: str | None, *, is_final: bool = False
    ) -> bool:
        """Store a value for this long. Returns False if the name has a final one."""
        return any(self._write(PUT_VALUE, **new_value(name, content, seconds, is_final=is_final), tenant_id=tenant_id))

    def add_part(self, name: str, key: str, part: Part, seconds: float | None, tenant_id: str | None) -> None:
        """Add or replace a part of a value."""
        self._write(ADD_PART, **new_value(name, part.content, seconds), part=key, place=part.place, tenant_id=tenant_id)

    def find(self, names: Sequence[str], *, with_parts: bool = False) -> list[Value]:
        """Return the values of all tenants that the login, and the sender of a task that is being followed, may see."""
        rows = self._read(FIND_VALUES, names=list(names), options={"with_parts": with_parts})
        values = [_value_of(json.loads(row)) for row in rows]
        run = current_run()
        if run is None or not run.follows_message:
            return values
        return [each for each in values if _is_old_chord(each) or run.may_use(each.tenant_id)]

    def delete(self, names: Sequence[str], tenant_id: str | None) -> None:
        """Delete a tenant's values with their parts."""
        self._write(DROP_VALUES, names=list(names), options={"tenant_id": tenant_id})

    def revocations(self, names: Sequence[str], tenant_id: str | None) -> list[bytes]:
        """Return the content of those revocations that apply to a task of this tenant."""
        return [b64decode(text) for text in self._read(GET_REVOCATIONS, names=list(names), tenant_id=tenant_id)]

    # -- jobs

    def get_record(self, job: Job) -> dict[str, Any]:
        """Return what `save_record` stored last, unless the job has been replayed since. Raises LeaseLost."""
        return self._step(job, RECORD_STEP)

    def save_record(self, job: Job, record: Mapping[str, Any], *, is_durable: bool) -> None:
        """Store a record that survives this process, and with `is_durable` the server's crash. Raises LeaseLost."""
        is_durable = is_durable or self.connections.shared() is not None  # the setting lasts for the transaction
        lease = {"job_id": job.id, "lease_no": job.lease_no}
        self._write(SAVE_RECORD, **lease, name=RECORD_STEP, record=record, is_durable=is_durable)

    def sender_tenants(self, job: Job) -> list[str] | None:
        """Return the tenants that a job's sender may use, or None for all. See mdm._note_celery_sender."""
        own = [str(job.tenant_id)] if job.tenant_id else None
        try:
            tenants: list[str] | None = self._step(job, SENDER_STEP).get("tenants", own)
        except LeaseLost:  # a cancelled task still tells its chord
            return own
        return tenants

    def status_of(self, job_id: int) -> str | None:
        """Return a job's status, which is `failed` if it has been cancelled, or None if it has been deleted."""
        return next(iter(self._write(GET_STATUS, job_id=job_id)), None)  # a standby may lag

    def fate_of_enqueue(self, job_id: int, xid: str, tenant_id: str | None) -> str | None:
        """Return whether a job's enqueue is `open` or `committed`, or the job is `gone` or `hidden` by its tenant."""
        return next(iter(self._read(FATE_OF_ENQUEUE, job_id=job_id, xid=xid, tenant_id=tenant_id)), None)

    def has_fixed_snapshot(self) -> bool:
        """Return whether values are read in a transaction that sees nothing new."""
        return current_run() is None and django_transaction() is not None and any(self._read(HAS_FIXED_SNAPSHOT))

    def locate(self, task_ids: Sequence[str]) -> tuple[list[Location], list[str] | None]:
        """Return those of the tasks that a bounded search finds, and the tenants that the login is bound to."""
        found = json.loads(self._read(LOCATE, names=list(task_ids))[0])
        tasks = [Location(*(each[name] for name in Location._fields)) for each in found["tasks"]]
        return tasks, found["login_tenants"]

    def inspect(self, question: str, **options: Any) -> list[dict[str, Any]]:
        """Return the answer of mdm.inspect_celery."""
        return [json.loads(row) for row in self._read(INSPECT, name=question, options=options)]

    def _step(self, job: Job, name: str) -> dict[str, Any]:
        [text] = self._write(GET_STEP, job_id=job.id, lease_no=job.lease_no, name=name)  # a standby may lag
        return dict(json.loads(text or "{}"))

    def _read(self, sql: LiteralString, **arguments: Any) -> list[Any]:
        try:
            return self._ask(self.connections.for_reading, sql, arguments)
        except Exception as error:
            if _is_polling.get() and is_outage(error) and django_transaction() is None:
                return []
            raise

    def _write(self, sql: LiteralString, **arguments: Any) -> list[Any]:
        return self._ask(self.connections.for_writing, sql, arguments)

    def _ask(self, lend: Callable[[], Any], sql: LiteralString, arguments: Mapping[str, Any]) -> list[Any]:
        document = json.dumps(arguments)

        def ask() -> Any:
            with lend() as connection:
                return query(connection, sql, document, list)

        try:
            return list(self.connections.with_outage_retries(ask))
        except psycopg.Error as error:
            if error.sqlstate == LEASE_LOST:
                raise LeaseLost(error.diag.message_primary or "", error.diag.message_detail or "") from None
            raise


def new_value(name: str, content: bytes, seconds: float | None, *, is_final: bool = False) -> dict[str, Any]:
    """Describe a value for a statement."""
    return {"name": name, "value": b64encode(content).decode(), "seconds": seconds, "is_final": is_final}


def _is_old_chord(value: Value) -> bool:
    """Before 0.5.0, a chord's size, shape and members were stored without a tenant."""
    return value.is_old and value.tenant_id is None and value.name.startswith(("chord-unlock-", "celery-taskset-meta-"))


def _value_of(row: Mapping[str, Any]) -> Value:
    content = None if row["value"] is None else b64decode(row["value"])
    parts = [Part(each["place"], b64decode(each["value"])) for each in row["part_values"] or ()]
    return Value(row["name"], row["tenant_id"], content, row["parts"], parts, row["is_old"])
