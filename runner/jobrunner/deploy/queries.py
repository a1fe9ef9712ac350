"""The queries that register kinds and schedules."""

from collections.abc import Iterable, Mapping
from typing import Any

from psycopg.types.json import Jsonb

from jobrunner.db.call import Call, Rows, function_call, nothing, value


def may_register() -> Call[bool]:
    """Return whether this login may register kinds."""
    return Call("select has_function_privilege('mdm.declare_job_kind'::regproc, 'execute')", value)


def may_describe_application() -> Call[bool]:
    """Return whether this login may record applications. One with grants on single functions may lack this one."""
    return Call("select has_function_privilege('mdm.describe_application'::regproc, 'execute')", value)


def declare_job_kind(
    *, job_kind: str, settings: Mapping[str, Any], schedule: Mapping[str, Any] | None, mode: str
) -> Call[Rows]:
    """Apply a declaration. Returns rows of outcome, setting and current value."""
    return function_call(
        "declare_job_kind",
        list,
        "outcome, setting, value",
        job_kind=job_kind,
        settings=Jsonb(settings),
        schedule=Jsonb(schedule),
        mode=mode,
    )


def declare_shared_limit(*, name: str, settings: Mapping[str, Any], mode: str) -> Call[Rows]:
    """Apply the declaration of a shared limit. Returns rows as `declare_job_kind` does."""
    return function_call(
        "declare_shared_limit", list, "outcome, setting, value", name=name, settings=Jsonb(settings), mode=mode
    )


def describe_handler(*, job_kind: str, queue: str | None, bulk_size: int | None) -> Call[None]:
    """Record what operators see of a kind's handler."""
    return function_call("describe_handler", nothing, job_kind=job_kind, queue=queue, bulk_size=bulk_size)


def describe_application(*, name: str, kinds: Iterable[str], replaces: Iterable[str]) -> Call[None]:
    """Record that an application declares these kinds, in place of all that is recorded for `replaces`."""
    options = Jsonb({"replaces": list(replaces)})
    return function_call("describe_application", nothing, name=name, kinds=list(kinds), options=options)


def applications_by_kind() -> Call[dict[str, list[str]]]:
    """Return the applications that declare each kind, the most recent first."""
    return Call("select k.job_kind, k.applications from mdm.v_job_kind k where cardinality(k.applications) > 0", dict)


def refused_reactions(*, kinds: Iterable[str]) -> Call[Rows]:
    """Return those of these kinds whose on_death names a missing or disabled kind, each with that name."""
    return Call(
        """select k.job_kind, k.on_death
           from mdm.v_job_kind k
           where k.job_kind = any (%(kinds)s::text[])
             and k.on_death is not null
             and not exists (select from mdm.v_job_kind r where r.job_kind = k.on_death and r.enabled)
           order by 1""",
        list,
        {"kinds": list(kinds)},
    )


def kinds_with_orphaned_jobs(*, handled: Iterable[str]) -> Call[list[str]]:
    """List the kinds that code has declared, that are not among these, and that have a pending job.

    The cap of one keeps that cheap in a backlog.
    """
    return Call(
        """select k.job_kind
           from mdm.v_job_kind k
           where k.is_declared
             and k.job_kind <> all (%(handled)s::text[])
             and k.job_kind not in (select mdm.sql_job_kinds())
             and (mdm.count_jobs(k.job_kind, 'due', 1) > 0 or mdm.count_jobs(k.job_kind, 'later', 1) > 0)
           order by 1""",
        lambda rows: [row[0] for row in rows],
        {"handled": list(handled)},
    )


def orphaned_schedules(*, handled: Iterable[str]) -> Call[Rows]:
    """Return the schedules that none of these kinds, no SQL function and no other worker serves.

    A row has the kind, whether the application keeps the schedules, their number, and their first few names. A customer
    can resume a paused schedule, so that counts too. A live runner may have the old code, so it vouches only for an
    operator's schedule of a kind that no code has declared.
    """
    return Call(
        """select s.job_kind, s.from_app, count(*), (array_agg(distinct s.name order by s.name))[:5]
           from mdm.v_job_schedule s
           join mdm.v_job_kind k on k.job_kind = s.job_kind
           where (s.from_app or not s.paused)
             and s.job_kind <> all (%(handled)s::text[])
             and s.job_kind not in (select mdm.sql_job_kinds())
             and (s.from_app or k.is_declared or s.name = s.job_kind
               or s.job_kind not in (select unnest(r.kinds) from mdm.job_runners() r))
           group by s.job_kind, s.from_app, case when not s.from_app then s.name end
           order by 1, 2, 4""",
        list,
        {"handled": list(handled)},
    )
