"""The functions and views of producers: enqueue a job, count jobs."""

import json
from collections.abc import Sequence
from typing import Any, NamedTuple
from uuid import UUID

from jobrunner.db.call import Call, function_call, value


class Open(NamedTuple):
    """The jobs of a kind that have not ended."""

    job_kind: str
    due: int
    later: int
    running: int
    state: str


def enqueue_job(**arguments: Any) -> Call[int]:
    """Enqueue a job and return its id; `payload` is JSON text. MJ003 unknown kind, MJ005 bad argument."""
    return function_call("enqueue_job", value, **arguments)


def enqueue_payloads(payloads: Sequence[str], **options: object) -> Call[list[int]]:
    """Enqueue one job per payload (JSON text), all with the same options. Returns the ids in order."""
    given = {name: option for name, option in options.items() if option is not None}
    return Call(
        """select job_id
           from mdm.enqueue_jobs((
             select jsonb_agg(%(options)s::jsonb || jsonb_build_object('payload', p.value) order by p.place)
             from jsonb_array_elements(%(payloads)s::jsonb) with ordinality p (value, place)))
           order by ord""",
        lambda rows: [job_id for (job_id,) in rows],
        {"options": json.dumps(given, default=str), "payloads": f"[{','.join(payloads)}]"},
    )


def job_counts(*, limit: int | None) -> Call[list[Any]]:
    """Count the jobs of every registered kind; each count ends at the limit (None = all are counted)."""
    return Call(
        """select job_kind,
             mdm.count_jobs(job_kind, 'due', %(limit)s) as due,
             mdm.count_jobs(job_kind, 'later', %(limit)s) as later,
             mdm.count_jobs(job_kind, 'running', %(limit)s) as running,
             mdm.count_jobs(job_kind, 'done', %(limit)s) as done,
             mdm.count_jobs(job_kind, 'failed', %(limit)s) as failed,
             mdm.count_jobs(job_kind, 'dlq', %(limit)s) as dlq,
             state
           from mdm.v_job_counts
           order by job_kind""",
        list,
        {"limit": limit},
        named=True,
    )


def kind_states() -> Call[dict[str, str]]:
    """Return whether each registered kind is open, paused or disabled. It counts no jobs."""
    return Call("select job_kind, state from mdm.v_job_counts", dict)


def open_jobs(*, kinds: Sequence[str]) -> Call[list[Open]]:
    """Count the jobs of these kinds that have not ended. It does not read the ended ones, which may be many."""
    return Call(
        """select job_kind, due, later, running, state
           from mdm.v_job_counts
           where job_kind = any (%(kinds)s::text[])""",
        lambda rows: [Open._make(row) for row in rows],
        {"kinds": list(kinds)},
    )


def kinds_with_due_jobs() -> Call[list[str]]:
    """List the kinds that have a due job. The cap of one keeps that cheap in a backlog."""
    return Call(
        "select job_kind from mdm.v_job_counts where mdm.count_jobs(job_kind, 'due', 1) > 0",
        lambda rows: [row[0] for row in rows],
    )


def unserved_kinds(*, kinds: Sequence[str]) -> Call[list[str]]:
    """List those of these kinds that have a due job and no live runner."""
    return Call(
        """select k.job_kind
           from unnest(%(kinds)s::text[]) k (job_kind)
           where mdm.count_jobs(k.job_kind, 'due', 1) > 0 and mdm.count_runners(k.job_kind) = 0""",
        lambda rows: [row[0] for row in rows],
        {"kinds": list(kinds)},
    )


def count_waiting(*, kinds: Sequence[str]) -> Call[int]:
    """Count the due jobs of these kinds that wait for their lock key or a limit."""
    return Call(
        """select coalesce(sum(mdm.count_jobs(k.job_kind, 'waiting')), 0)::bigint
           from unnest(%(kinds)s::text[]) k (job_kind)""",
        lambda rows: int(rows[0][0]),
        {"kinds": list(kinds)},
    )


def count_open(*, kinds: Sequence[str], tenant_ids: Sequence[UUID] | None) -> Call[int]:
    """Count the unfinished jobs of these tenants (None = all), unless they are paused or behind a dead job."""
    return Call(
        """select coalesce(sum(case m.metric when 'mdm_jobs_blocked' then -m.value else m.value end), 0)::bigint
           from mdm.job_metrics() m
           join mdm.v_job_counts c on c.job_kind = m.job_kind
           where m.metric in ('mdm_jobs_pending', 'mdm_jobs_running', 'mdm_jobs_blocked')
             and c.state <> 'paused'
             and m.job_kind = any (%(kinds)s::text[])
             and (%(tenant_ids)s::uuid[] is null or m.tenant_id = any (%(tenant_ids)s::uuid[]))""",
        lambda rows: int(rows[0][0]),
        {"kinds": list(kinds), "tenant_ids": list(tenant_ids) if tenant_ids is not None else None},
    )
