"""Queries of the dashboard, and the transaction in which it changes data."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from typing import Any, Final, LiteralString, NamedTuple
from uuid import UUID

import psycopg
from psycopg.errors import Diagnostic
from psycopg.types.json import Jsonb

from jobrunner.admin.queries.operator import JOB_COLUMNS
from jobrunner.db.call import Call, function_call, nothing, read, send, value
from jobrunner.db.session import Session

# Every read has a read-only transaction with a short timeout. Only `act` may write, and it may take longer.
READ_SECONDS: Final = 3
READ: Final = Call(f"set transaction read only; set local statement_timeout = '{READ_SECONDS}s'", nothing)
ACT_SECONDS: Final = 60
ACT: Final = Call(f"set transaction read write; set local statement_timeout = '{ACT_SECONDS}s'", nothing)
ON_BEHALF_OF: Final = "select set_config('mdm.on_behalf_of', %(name)s, true)"
ID_MAX: Final = 2**63 - 1
JSON_CHARACTERS: Final = 50_000  # of a payload or result on a job's page

Ask = Callable[[Call[Any]], Any]


class Person(NamedTuple):
    """Who has logged in, and the functions that this login may call."""

    role: str
    database: str
    sees_all: bool  # a superuser or BYPASSRLS: row security does not apply
    may: list[str]
    withheld: Sequence[str] = ()  # functions that refuse it because it is bound to tenants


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
        lambda rows: Person(*rows[0]),
    )


def may_log_in() -> Call[bool]:
    """Ask whether the session's role still exists and has LOGIN. Neither an open session nor a pooler minds."""
    return Call("select exists (select from pg_catalog.pg_roles where rolname = session_user and rolcanlogin)", value)


def is_bound_login() -> Call[bool]:
    """Ask whether the login is bound to tenants."""
    return function_call("is_bound_login", value)


@contextmanager
def reading(session: Session) -> Iterator[psycopg.Connection[Any]]:
    """Open a read-only transaction for a with block.

    The session itself stays writable: a pooler refuses that option, and so does `target_session_attrs=read-write`.
    """
    conn = session.begin(ACT_SECONDS, READ)
    conn.prepare_threshold = None  # an upgrade may change the result of a prepared statement, which then keeps failing
    try:
        yield conn
    finally:
        session.rollback()


def read_only[T](session: Session, call: Call[T]) -> T:
    """Run a query in a read-only transaction."""
    with reading(session) as conn:
        return _run(conn, call)


def act[T](
    session: Session,
    call: Call[T],
    *,
    keep: bool,
    on_behalf_of: str = "",
    notices: list[str] | None = None,
    first: Callable[[Ask], None] | None = None,
) -> T:
    """Run a call that changes something; without `keep` it is undone, and only shows what would happen.

    The audit log records the name `on_behalf_of` beside the login. The database's notices are added to `notices`.
    `first` runs before the call, in its transaction.
    """

    def note(notice: Diagnostic) -> None:
        if notices is not None and notice.severity_nonlocalized == "NOTICE":
            notices.append(f"Note: {notice.message_primary}. {notice.message_hint or ''}".strip())

    conn = session.begin(ACT_SECONDS, ACT)
    conn.add_notice_handler(note)
    try:
        if on_behalf_of:
            send(conn, Call(ON_BEHALF_OF, nothing, {"name": on_behalf_of}))
        if first:
            first(partial(_run, conn))
        found = _run(conn, call)
    except BaseException:  # otherwise the next action would commit this one's changes too
        session.rollback()
        raise
    finally:
        conn.remove_notice_handler(note)
    if keep:
        session.commit()
    else:
        session.rollback()
    return found


def _run[T](conn: psycopg.Connection[Any], call: Call[T]) -> T:
    """Raise OverflowError for an ID beyond bigint. It would be sent as a numeric, for which no function exists."""
    if any(isinstance(each, int) and abs(each) > ID_MAX for each in call.params.values()):
        raise OverflowError
    return read(send(conn, call), call)


def put_final_value(name: str, content: bytes, keep: timedelta) -> Call[bool]:
    """Store a value. Returns False, and changes nothing, if the name is taken."""
    return Call(
        "select mdm.put_value(%(name)s, %(content)s, %(keep)s, true)",
        value,
        {"name": name, "content": content, "keep": keep},
    )


def lock_name(name: str) -> Call[None]:
    """Make others wait for this name until the transaction ends. Unlike an advisory lock, this needs a privilege."""
    return function_call("put_value", nothing, name=name, value=b"", keep=timedelta(minutes=1))


def get_value(name: str) -> Call[bytes | None]:
    """Return a stored value, or None."""
    return Call("select (select value from mdm.get_values(array[%(name)s]))", value, {"name": name})


def search_jobs(filter: Mapping[str, Any], *, limit: int, budget_seconds: float, before: Any = None) -> Call[list[Any]]:
    """Return a page of matching jobs. A last row without job_id means that the time ran out; continue at its key."""
    return function_call(
        "search_jobs",
        list,
        """job_id, job_kind, tenant_id, tenant_name, status, case when isfinite(at) then at end as at,
           date_part('epoch', duration) as duration_seconds, attempts, max_attempts, idempotency_key, lock_key,
           arguments, last_error, key,
           (select v.is_celery_task from mdm.v_job v where v.job_id = search_jobs.job_id) as is_celery_task,
           (select v.task from mdm.v_job v where v.job_id = search_jobs.job_id) as task,
           status = 'dlq'
             and (select v.needs_repair from mdm.v_job v where v.job_id = search_jobs.job_id) as needs_repair,
           case when status = 'done' then mdm.get_successor(job_id) end as continued_as,
           case when status = 'pending' then mdm.job_waits_for(job_id) end as waits_for,
           status = 'pending'
             and (select v.is_waiting from mdm.v_job v where v.job_id = search_jobs.job_id) as is_waiting""",
        filter=Jsonb(filter),
        limit=limit,
        before=None if before is None else Jsonb(before),
        budget=timedelta(seconds=budget_seconds),
    )


def show_job(job_id: int) -> Call[list[Any]]:
    """Return a job, or no row. JSON stays text, because PostgreSQL accepts deeper nesting than Python can parse."""
    return Call(
        f"""select {JOB_COLUMNS}, last_error, traceback, v.is_celery_task, v.is_waiting, v.has_due_time, v.task,
             v.needs_repair, mdm.get_successor(job_id) as continued_as, mdm.get_result_error(job_id) as result_error,
             case when errors -> -1 ? 'after_finish' then errors -> -1 ->> 'error' end as error_after_finish,
             date_part('epoch', coalesce((
               select min(e.at)
               from jsonb_to_recordset(errors) e (at timestamptz)
               where status = 'failed' and e.at >= claimed_at), completed_at, clock_timestamp()) - claimed_at
             ) as duration_seconds,
             left(payload::text, %(characters)s) as payload, left(result::text, %(characters)s) as result,
             left(context::text, %(characters)s) as context, left(progress ->> 'done', 50) as progress_done,
             left(progress ->> 'total', 50) as progress_total, left(progress ->> 'note', 1000) as progress_note
           from mdm.show_job(%(job_id)s)
           left join (
             select is_celery_task, is_waiting, has_due_time, task, needs_repair
             from mdm.v_job
             where job_id = %(job_id)s) v on true""",
        list,
        {"job_id": job_id, "characters": JSON_CHARACTERS},
        named=True,
    )


def job_timeline(job_id: int, *, full_audit: bool) -> Call[list[Any]]:
    """Return the events of a job in order."""
    columns = "at, event, attempt, actor, detail"
    return function_call("job_timeline", list, columns, job_id=job_id, full_audit=full_audit)


def show_import(import_id: UUID, tenant_id: UUID | None) -> Call[list[Any]]:
    """Return an import, or no row."""
    return function_call("list_imports", list, "entity_type, file_name", tenant_id=tenant_id, import_id=import_id)


def find_imports(text: str, tenant_id: UUID | None) -> Call[list[Any]]:
    """Return the latest imports with this text in their file's name."""
    columns = "import_id, tenant_id, tenant_name, file_name, job_id, job_status"
    return function_call("find_imports", list, columns, text=text, tenant_id=tenant_id)


def job_batch(job_id: int) -> Call[list[Any]]:
    """Return the batch of a job, or no row."""
    columns = "callback_id, jobs, pending, running, done, dlq, failed, estimated"
    return function_call("job_batch", list, columns, job_id=job_id)


def job_workflow(job_id: int) -> Call[list[Any]]:
    """Return the workflow of a job as the rows of a tree, or none."""
    columns = "depth, type, job_id, parent_id, name, status, since, ended_at, deadline, counts, omitted"
    return function_call("job_workflow", list, columns, job_id=job_id)


def job_backlog() -> Call[list[Any]]:
    """Return the job counts and the time to drain of each kind."""
    return Call(
        """select job_kind, due, later, running, dlq, estimated, oldest_due,
             nullif(drain_seconds, 'infinity') as drain_seconds, (drain_seconds = 'infinity') is true as never_drains,
             is_growing, f.state, f.paused_until, f.paused_reason,
             due > 0 and (kind_limited or tenants_limited) is true as rate_limited, queue, bulk_size, strict_order
           from mdm.job_forecast() f
           left join mdm.job_rates() using (job_kind)
           left join mdm.v_job_kind using (job_kind)
           order by job_kind""",
        list,
        named=True,
    )


def job_stats(period: str) -> Call[list[Any]]:
    """Return statistics by kind and time bucket; `start` is the bucket's Unix time."""
    columns = """date_part('epoch', bucket)::bigint as start, job_kind, done, dead, errors, timed, wait_seconds,
                 max_wait_seconds, run_seconds, max_run_seconds"""
    return function_call("job_stats", list, columns, period=period)


def run_job_now(
    job_id: int, *, reason: str | None, actor_principal_id: UUID | None, miss_signal: str | None = None
) -> Call[str]:
    """Make a delayed or sleeping job due. One that needs a signal is left alone, unless `miss_signal` names its wait.

    So is a running job, which may begin such a wait while this call waits for its lock.
    """
    return Call(
        """select case
             when exists (
               select
               from mdm.job_wait(%(job_id)s) w
               where w.waits_for = 'signal' and w.name is distinct from %(miss_signal)s) then 'needs_signal'
             when (select j.status from mdm.show_job(%(job_id)s) j) = 'running' then 'running'
             else mdm.run_job_now(%(job_id)s, %(reason)s, %(actor)s)
           end""",
        value,
        {"job_id": job_id, "reason": reason, "actor": actor_principal_id, "miss_signal": miss_signal},
    )


def wait_for_signal(job_id: int) -> Call[list[Any]]:
    """Return the name of a job's open wait if that needs a signal, or no row."""
    query = "select name from mdm.job_wait(%(job_id)s) where waits_for = 'signal'"
    return Call(query, list, {"job_id": job_id}, named=True)


def early_waits(job_ids: Sequence[int]) -> Call[list[Any]]:
    """Return the waits of these jobs that can end before all their items have."""
    return Call(
        "select job_id, name, until from mdm.v_job_wait where job_id = any (%(job_ids)s::bigint[]) and until <> 'all'",
        list,
        {"job_ids": list(job_ids)},
        named=True,
    )


def change_schedule(function: LiteralString, name: str, tenant_id: UUID | None) -> Call[Any]:
    """Call pause_schedule, resume_schedule or run_schedule."""
    return function_call(function, value, name=name, tenant_id=tenant_id)


def job_table_pages() -> Call[int]:
    """Return the size of aa_job in pages, which decides whether job_tenants counts or estimates."""
    return Call("select pg_relation_size('mdm.aa_job') / current_setting('block_size')::int", lambda rows: rows[0][0])


def job_tenants() -> Call[list[Any]]:
    """Return the largest backlogs by tenant and kind, then other tenants with limits of their own, with the `total`."""
    return Call(
        """select *
           from (
             select tenant_id, coalesce(t.tenant_name, l.tenant_name) as tenant_name, job_kind,
               coalesce(pending, 0) as pending, coalesce(running, 0) as running, coalesce(dlq, 0) as dlq,
               l.max_running, rps, l.burst, shared_limit, s.name is not null as is_shared,
               coalesce(k.max_running_per_tenant, s.max_running_per_tenant) as max_running_per_tenant,
               coalesce(k.max_rate_per_tenant, s.max_rate_per_tenant) as max_rate_per_tenant,
               t.ordinality as place, l.tenant_id is not null as has_limits, count(*) over () as total
             from mdm.job_tenants(null) with ordinality t
             full join mdm.tenant_limits() l using (tenant_id, job_kind)
             left join mdm.v_job_kind k using (job_kind)
             left join mdm.v_job_shared_limit s on s.name = job_kind) r
           where place <= 100 or has_limits
           order by place, tenant_name, job_kind
           limit 300""",
        list,
        named=True,
    )


def job_checks() -> Call[list[Any]]:
    """Return the health checks that have a warning, the most serious first."""
    return Call(
        """select subject, item, value, warning, summary, since, tenant_id, job_id, cause, is_critical
           from mdm.v_job_checks
           where warning is not null""",
        list,
        named=True,
    )


def job_kinds() -> Call[list[Any]]:
    """Return the settings of all kinds (view v_job_kind)."""
    return Call(
        """select job_kind, description, enabled, nullif(paused_until, 'infinity') as paused_until,
             coalesce(paused_until > clock_timestamp(), false) as paused, paused_reason, priority, max_attempts, delays,
             stale_ttl, handler_timeout, retention_done, retention_dlq, retention_failed, audit_level, tenant_required,
             redact, fair, max_running, max_running_per_tenant, max_rate, max_rate_per_tenant, strict_order,
             warn_after, queue, bulk_size, expires_after, on_death, react_to_cancel, idempotent,
             shared_limit, kind_burst as burst, burst_per_tenant, max_rate_per_lock_key, burst_per_lock_key,
             nullif(max_running_per_lock_key, 1) as max_running_per_lock_key
           from mdm.v_job_kind
           order by job_kind""",
        list,
        named=True,
    )


def job_schedules(
    text: str = "", limit: int | None = None, *, tenant_id: UUID | None = None, only_paused: bool = False
) -> Call[list[Any]]:
    """Return the schedules with each word of a text in their name, kind or tenant, the troubled ones first.

    An application's own schedules may be many, so they follow the others unless they are in trouble.
    """
    return Call(
        """select name, job_kind, cron, timezone, nullif(next_at, 'infinity') as next_at, last_at, last_job_id,
             last_status, problem, tenant_id, tenant_name, paused, overlap, is_overdue, is_held_up,
             min(tenant_id::text) over same_name <> max(tenant_id::text) over same_name as has_namesake
           from mdm.v_job_schedule
           cross join (select now() - interval '5 minutes') g (long_ago)
           cross join lateral (
             select next_at < long_ago as is_overdue,
               not (overlap or paused) and last_status in ('pending', 'running') and last_at < long_ago as is_held_up) t
           where (%(text)s = '' or not exists (
               select
               from string_to_table(lower(%(text)s), ' ') word
               where strpos(lower(concat_ws(' ', name, job_kind, tenant_id, tenant_name)), word) = 0))
             and (%(tenant_id)s::uuid is null or tenant_id = %(tenant_id)s)
             and (paused or not %(only_paused)s)
           window same_name as (partition by tenant_name)
           order by
             case when problem is not null or last_status = 'dlq' then 1 when is_overdue or is_held_up then 2 end,
             from_app, not paused, next_at, name, tenant_name, tenant_id
           limit %(limit)s""",
        list,
        {"text": text, "limit": limit, "tenant_id": tenant_id, "only_paused": only_paused},
        named=True,
    )
