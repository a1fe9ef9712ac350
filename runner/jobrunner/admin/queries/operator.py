"""The functions and views of an operator: the dead letter queue, pause, cancel, explain, health."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final
from uuid import UUID

from psycopg.types.json import Jsonb

from jobrunner.admin.formatting import process
from jobrunner.db.call import Call, Rows, function_call, nothing, outcomes, value
from jobrunner.errors import JobrunnerError
from jobrunner.payload.encoding import dump
from jobrunner.schema.queries.bookkeeping import HAS_KINDS

# The columns of mdm.show_job that the command line and the dashboard read alike.
JOB_COLUMNS: Final = """job_id, job_kind, tenant_id, tenant_name, status, attempts, max_attempts, priority, created_at,
    case when isfinite(available_at) then available_at end as available_at, claimed_at, heartbeat_at, completed_at,
    claimed_by, releases, recoveries, idempotency_key, lock_key"""
# The latest time that Python can hold in every time zone.
LATEST_TIME: Final = datetime.max.replace(tzinfo=UTC) - timedelta(days=1)
COUNTED_DEAD_JOBS: Final = 10_000  # where group_dead_jobs stops


def dead_jobs(job_ids: Sequence[int]) -> Call[list[Any]]:
    """Return those of these jobs that are dead, with their payloads, newest first."""
    return Call(
        """select id, job_kind, tenant_id, tenant_name, attempts, max_attempts, completed_at, last_error, payload,
             priority, idempotency_key, context, claimed_by, recoveries, created_at, task
           from mdm.v_job_dlq
           where id = any (%(job_ids)s::bigint[])
           order by completed_at desc, id desc""",
        list,
        {"job_ids": list(job_ids)},
        named=True,
    )


def group_dead_jobs(filter: Mapping[str, Any]) -> Call[list[Any]]:
    """Count the dead jobs by kind, task and error pattern. These three fields of a group can be used as a filter."""
    columns = """jobs, job_kind, similar_error, tenants, first_at, last_at, last_job_id,
        (select v.task from mdm.v_job v where v.job_id = last_job_id) as task"""
    return function_call("group_dead_jobs", list, columns, filter=Jsonb({**filter, "by_task": True}))


def needing_repair(job_ids: Sequence[int]) -> Call[list[int]]:
    """Return those of these jobs that are stopped for a repair."""
    query = "select array(select job_id from mdm.v_job where job_id = any (%(job_ids)s::bigint[]) and needs_repair)"
    return Call(query, value, {"job_ids": list(job_ids)})


def uncounted_before(groups: Sequence[Any]) -> str | None:
    """Return the completed_before that continues these rows of group_dead_jobs, or None if they count every match.

    It includes the oldest job that was counted, because others may have died in the same microsecond.
    """
    if sum(group.jobs for group in groups) < COUNTED_DEAD_JOBS:
        return None
    oldest: datetime = min(group.first_at for group in groups)
    if any(group.last_at > oldest for group in groups):  # or else the next call would count the same jobs
        oldest += timedelta.resolution
    return oldest.astimezone(UTC).isoformat()


def list_jobs(filter: Mapping[str, Any], *, limit: int, before: Any = None) -> Call[list[Any]]:
    """List a page of jobs in any state. `before` is the key of the last row of the previous page; MJ005 bad filter.

    A last row without job_id means that the scan stopped before the page was full; continue at its key.
    """
    return function_call(
        "list_jobs",
        list,
        """job_id, job_kind, tenant_id, tenant_name, status, nullif(at, 'infinity') at, attempts, max_attempts,
           last_error, key, status = 'pending'
             and (select v.is_waiting from mdm.v_job v where v.job_id = list_jobs.job_id) as is_waiting,
           (select v.task from mdm.v_job v where v.job_id = list_jobs.job_id) as task""",
        filter=Jsonb(filter),
        limit=limit,
        before=None if before is None else Jsonb(before),
    )


def show_job(*, job_id: int) -> Call[list[Any]]:
    """Return a job with all its details; no row when there is no such job."""
    columns = f"""{JOB_COLUMNS}, context, payload, last_error, progress, result, errors, traceback,
        (select v.has_due_time from mdm.v_job v where v.job_id = show_job.job_id) as has_due_time,
        (select v.task from mdm.v_job v where v.job_id = show_job.job_id) as task"""
    return function_call("show_job", list, columns, job_id=job_id)


def is_result_pending(*, job_id: int) -> Call[bool]:
    """Return whether the handler of a done job has yet to return its result."""
    return function_call("is_result_pending", value, job_id=job_id)


def get_result_error(*, job_id: int) -> Call[str | None]:
    """Return why the result of a done job could not be stored, or None."""
    return function_call("get_result_error", value, job_id=job_id)


def find_tenant(*, tenant: str) -> Call[UUID]:
    """Return the id of the tenant with this name or id. MJ005 none, or several."""
    return function_call("find_tenant", value, tenant=tenant)


def get_job(*, job_id: int) -> Call[Rows]:
    """Return the id, kind, tenant, status, attempts and last error of a job; no row when there is no such job."""
    columns = (
        "job_id, job_kind, coalesce(nullif(tenant_name, ''), tenant_id::text) tenant, status, attempts, last_error"
    )
    return function_call("show_job", list, columns, job_id=job_id)


def replay_job(job_id: int, *, reason: str | None, actor_principal_id: UUID | None) -> Call[str]:
    """Run a dead or cancelled job again. MJ002 no such job, MJ004 wrong state or superseded."""
    return function_call("replay_job", value, job_id=job_id, reason=reason, actor_principal_id=actor_principal_id)


def discard_job(job_id: int, *, reason: str | None, actor_principal_id: UUID | None) -> Call[str]:
    """Delete a job permanently. MJ002 no such job, MJ004 running or done."""
    return function_call("discard_job", value, job_id=job_id, reason=reason, actor_principal_id=actor_principal_id)


def stop_job(job_id: int, *, reason: str | None, actor_principal_id: UUID | None) -> Call[str]:
    """Mark a job as failed, without a retry; a running one loses its lease. MJ002 no such job, MJ004 has ended."""
    return function_call("stop_job", value, job_id=job_id, reason=reason, actor_principal_id=actor_principal_id)


def send_signal(*, key: str, json_text: str, actor_principal_id: UUID | None, **options: Any) -> Call[bool]:
    """Send a signal; returns false if it had been sent before. MJ005 bad key or value, MJ007 another's tenant."""
    arguments = {"key": key, "value": json_text, "actor_principal_id": actor_principal_id}
    if not (options.get("job_id") or options.get("replace")):  # a login may have been granted only this one
        return function_call("send_signal", value, tenant_id=options.get("tenant_id"), **arguments)
    return function_call("put_signal", value, options=dump(options), **arguments)


def signal_job(
    job_id: int, *, json_text: str = "null", actor_principal_id: UUID | None = None, **options: Any
) -> Call[dict[str, Any]]:
    """Send the signal that a job waits for; returns its key as shown, sent and waiting. MJ004 it waits for none."""
    arguments = {"value": json_text, "options": dump(options), "actor_principal_id": actor_principal_id}
    return function_call("signal_job", value, job_id=job_id, **arguments)


def find_signal_waiters(*, key: str, **options: Any) -> Call[list[int] | None]:
    """Return some jobs that wait for a signal, or None if it is addressed to a job that cannot get it."""
    return function_call("find_signal_waiters", value, key=key, options=dump(options))


def explain_correction(*, job_id: int, key: str, limit: int) -> Call[list[Any]]:
    """Return a job with the value of a signal that it has received, and then the other jobs that have waited for it."""
    return function_call(
        "explain_correction", list, "job_id, is_reached, value::text", job_id=job_id, key=key, limit=limit
    )


def successors(job_ids: Sequence[int]) -> Call[dict[int, int]]:
    """Return the latest job of the workflow for each of these jobs that has continued."""
    return Call(
        """select g.id, s.id from unnest(%(job_ids)s::bigint[]) g (id), mdm.get_successor(g.id) s (id)
           where s.id is not null""",
        dict,
        {"job_ids": list(job_ids)},
    )


def count_affected_children(action: str, job_ids: Sequence[int]) -> Call[int]:
    """Count the other jobs that cancelling or discarding these would cancel, or that replaying them would replay."""
    return function_call("count_affected_children", value, action=action, job_ids=list(job_ids))


def explain_replay(job_ids: Sequence[int]) -> Call[list[Any]]:
    """Return the warnings about replaying these jobs."""
    return function_call("explain_replay", list, "job_id, reason, detail", job_ids=list(job_ids))


def unfinished_imports(job_ids: Sequence[int]) -> Call[list[int]]:
    """Return those of these jobs that are built-in imports, unless they are done."""
    return Call(
        f"""select array(
              select job_id
              from mdm.v_job
              where job_id = any (%(job_ids)s::bigint[]) and job_kind = 'bulk_import' and status <> 'done'
                and {HAS_KINDS})""",
        value,
        {"job_ids": list(job_ids)},
    )


def paused_kinds_of(job_ids: Sequence[int]) -> Call[list[str]]:
    """Return the paused kinds among those of these jobs."""
    return Call(
        """select array(
             select job_kind
             from mdm.v_job_kind
             where paused_until > clock_timestamp()
               and job_kind = any (array(select job_kind from mdm.v_job where job_id = any (%(job_ids)s::bigint[])))
             order by job_kind)""",
        value,
        {"job_ids": list(job_ids)},
    )


def replay_jobs(filter: Mapping[str, Any], **options: Any) -> Call[list[tuple[int, str]]]:
    """Replay the dead jobs that match a filter; returns ids and outcomes. MJ005 bad filter, MJ006 empty one."""
    return function_call("replay_jobs", outcomes, "job_id, outcome", filter=Jsonb(filter), **options)


def discard_jobs(filter: Mapping[str, Any], **options: Any) -> Call[list[tuple[int, str]]]:
    """Delete the dead jobs that match a filter; returns ids and outcomes. MJ005 bad filter, MJ006 empty one."""
    return function_call("discard_jobs", outcomes, "job_id, outcome", filter=Jsonb(filter), **options)


def stop_jobs(filter: Mapping[str, Any], **options: Any) -> Call[list[tuple[int, str]]]:
    """Cancel the pending and running jobs that match a filter; returns ids and outcomes. MJ005, MJ006 bad filter."""
    return function_call("stop_jobs", outcomes, "job_id, outcome", filter=Jsonb(filter), **options)


def retry_jobs(filter: Mapping[str, Any], **options: Any) -> Call[list[tuple[int, str]]]:
    """End the backoff of the jobs that match a filter; returns ids and outcomes. MJ005, MJ006 bad filter."""
    return function_call("retry_jobs", outcomes, "job_id, outcome", filter=Jsonb(filter), **options)


def pause_kind(
    *, job_kind: str, until: datetime | None, reason: str | None, actor_principal_id: UUID | None
) -> Call[None]:
    """Stop claiming jobs of a kind, until a time or (None) until resume_kind. MJ003 unknown kind."""
    return function_call(
        "pause_kind", nothing, job_kind=job_kind, until=until, reason=reason, actor_principal_id=actor_principal_id
    )


def set_pause_reason(job_kind: str, reason: str | None) -> Call[None]:
    """Give a kind's pause another reason, and keep its end. Changes nothing if the kind is not paused."""
    query = """select mdm.pause_kind(job_kind, paused_until, %(reason)s)
        from mdm.v_job_kind
        where job_kind = %(job_kind)s and paused_until > clock_timestamp()"""
    return Call(query, nothing, {"job_kind": job_kind, "reason": reason})


def pause_stops_jobs(job_kind: str) -> Call[bool]:
    """Return whether a pause stops a kind's running jobs. An application's own kind may have a built-in one's name."""
    return Call(
        f"select %(job_kind)s::text in ('reindex', 'bulk_import', 'outbox_dispatch', 'email_send') and {HAS_KINDS}",
        lambda rows: bool(rows[0][0]),
        {"job_kind": job_kind},
    )


def resume_kind(*, job_kind: str, actor_principal_id: UUID | None) -> Call[None]:
    """Claim jobs of a kind again. MJ003 unknown kind."""
    return function_call("resume_kind", nothing, job_kind=job_kind, actor_principal_id=actor_principal_id)


def explain_job(*, job_id: int) -> Call[list[Any]]:
    """Return every reason why a job is not running, and when it ends. MJ002 no such job.

    `until` is None for a time that Python cannot hold, such as infinity; `until_text` has it all the same.
    """
    return Call(
        """select reason, detail, case when until <= %(latest)s then until end as until,
             date_trunc('second', until)::text as until_text
           from mdm.explain_job(%(job_id)s)""",
        list,
        {"job_id": job_id, "latest": LATEST_TIME},
        named=True,
    )


def job_history(*, job_id: int) -> Call[list[Any]]:
    """Return a job's audit rows and its current state, in order (view v_job_history)."""
    return Call(
        "select at::text, event, actor, session_role, detail from mdm.v_job_history where job_id = %(job_id)s",
        list,
        {"job_id": job_id},
        named=True,
    )


def job_health() -> Call[list[Any]]:
    """Return the lines of v_job_health, those with a warning first."""
    return Call("select subject, item, value, warning from mdm.v_job_health", list, named=True)


def job_overview(*, limit: int = 10_000) -> Call[list[Any]]:
    """Return job counts by kind. They are capped at the limit, and at 10,000 for dead jobs."""
    columns = "job_kind, due, later, running, dlq, oldest_due, state, paused_until, paused_reason"
    return function_call("job_overview", list, columns, limit=limit)


def job_runners() -> Call[list[Any]]:
    """Return the runner processes with their current work."""
    columns = "runner_id, kinds, tenants, running, longest, seen_at, free, stuck, busy_since"
    return function_call("job_runners", list, columns)


def vanished_runners() -> Call[list[Any]]:
    """Return the runners that the health check reports as vanished."""
    return function_call("vanished_runners", list, "runner_id, running")


def runners_to_recover() -> Call[list[Any]]:
    """Like job_runners, but seen_at is None as soon as a runner's sessions have ended.

    Whoever has just killed a runner knows that it will not reconnect, and need not wait for it to vanish.
    """
    sql = """select runner_id, running, case when runner_id not in (
               select held ->> 'runner_id'
               from mdm.find_jobs_left(array(select distinct job_kind from mdm.v_job_running)) found
               cross join jsonb_array_elements(found -> 'held') held) then seen_at end as seen_at
             from mdm.job_runners()"""
    return Call(sql, list, named=True)


def still_silent(runners: Iterable[Any], runner_ids: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return those of the IDs that are unresponsive among rows of job_runners, and a sentence for each other one."""
    is_silent = {runner.runner_id: runner.seen_at is None for runner in runners}
    notes = [
        f"Skipped: runner {process(each)} {'has reported again' if each in is_silent else 'has no jobs any more'}."
        for each in runner_ids
        if not is_silent.get(each)
    ]
    return [each for each in runner_ids if is_silent.get(each)], notes


def vanished_runner(runners: Iterable[Any], name: str) -> Any:
    """Return the unresponsive runner with this ID or HOST/PID among rows of job_runners. Raises JobrunnerError."""
    named = [runner for runner in runners if name in (runner.runner_id, runner.runner_id.rpartition("/")[0])]
    # A restarted container has the same host and pid as the runner that it replaces.
    silent = [runner for runner in named if runner.seen_at is None]
    if len(silent) == 1:
        return silent[0]
    if silent:
        raise JobrunnerError(f"several runners match: choose one of {', '.join(each.runner_id for each in silent)}")
    if named:
        raise JobrunnerError(f"runner {name} has reported within the last 90 seconds: stop it, or wait and try again")
    raise JobrunnerError(f"runner {name} has no running jobs: check its name, or whether they were recovered already")
