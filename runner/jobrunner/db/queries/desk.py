"""What the pages of the desk read beside the calls of operators, and how a login acts."""

from __future__ import annotations

from typing import Any, Final, NamedTuple, TypeVar
from uuid import UUID

import psycopg
from psycopg.types.json import Jsonb

from jobrunner.db.call import Call, function_call, nothing, read, send
from jobrunner.db.session import Session

T = TypeVar("T")

# A session only reads, and for no longer than this; what changes something says so, and may take longer.
READ_ONLY: Final = "-c default_transaction_read_only=on -c statement_timeout=3s"
ACT_SECONDS: Final = 60
ACT: Final = Call(f"set transaction read write; set local statement_timeout = '{ACT_SECONDS}s'", nothing)


class Person(NamedTuple):
    """Who has logged in, and the functions that this login may call."""

    role: str
    database: str
    sees_all: bool  # a superuser or BYPASSRLS: no rule of the database binds it
    may: list[str]


def person() -> Call[Person]:
    """Ask who the login is and what it may do."""
    return Call(
        """select r.rolname::text, current_database()::text, r.rolsuper or r.rolbypassrls,
             array(
               select p.proname::text
               from pg_catalog.pg_proc p
               where p.pronamespace = 'mdm'::regnamespace
                 and has_function_privilege(p.oid, 'execute'))
           from pg_catalog.pg_roles r
           where r.rolname = current_user""",
        lambda rows: Person._make(rows[0]),
    )


def act(session: Session, call: Call[T], *, keep: bool) -> T:
    """Run a call that changes something; without `keep` it is undone, and only shows what would happen."""
    conn = session.begin(ACT_SECONDS, ACT)
    try:
        found = read(send(conn, call), call)
    except psycopg.Error:
        session.rollback()
        raise
    if keep:
        session.commit()
    else:
        session.rollback()
    return found


def job_minutes() -> Call[list[Any]]:
    """Return how many jobs ended in each minute of the last hour, with the age of the minute."""
    columns = "job_kind, (extract(epoch from clock_timestamp() - minute) / 60)::int as age, done, dead"
    return function_call("job_minutes", list, columns)


def job_tenants() -> Call[list[Any]]:
    """Return the open and dead jobs by tenant and kind."""
    return function_call("job_tenants", list, "tenant_id, tenant_name, job_kind, pending, running, dlq")


def job_kinds() -> Call[list[Any]]:
    """Return the settings of all kinds (view v_job_kind)."""
    return Call(
        """select job_kind, description, enabled, nullif(paused_until, 'infinity') as paused_until,
             coalesce(paused_until > clock_timestamp(), false) as paused, paused_reason, priority, max_attempts, delays,
             stale_ttl, handler_timeout, retention_done, retention_dlq, retention_failed, audit_level, tenant_required,
             redact, fair, max_running, max_running_per_tenant
           from mdm.v_job_kind
           order by job_kind""",
        list,
        named=True,
    )


def job_schedules() -> Call[list[Any]]:
    """Return the schedules, the next one first (view v_job_schedule)."""
    return Call(
        """select name, job_kind, cron, timezone, nullif(next_at, 'infinity') as next_at, last_at, last_job_id,
             last_status, problem
           from mdm.v_job_schedule
           order by next_at, name""",
        list,
        named=True,
    )


def set_tenant_limit(tenant_id: str, job_kind: str, max_running: str) -> Call[None]:
    """Limit how many jobs of a kind run at once for a tenant: 0 = none, empty = no limit. ValueError for no number."""
    settings = Jsonb({"max_running": int(max_running) if max_running else None})
    return function_call("set_tenant_limit", nothing, tenant_id=UUID(tenant_id), job_kind=job_kind, settings=settings)
