"""What an action does beyond its own jobs, for the dashboard and the prompts of the command line."""

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final, NamedTuple

from jobrunner.db.call import Call

NAMED_JOBS: Final = 5
MORE_EFFECTS: Final = (
    "Nothing was changed, because the action would now run another on_death. Check it, and confirm again."
)


class Effect(NamedTuple):
    """The rows of `explain_action` that differ only in their job."""

    reason: str
    detail: str
    on_death: str | None
    job_ids: list[int]


def explain_action(action: str, job_ids: Sequence[int]) -> Call[list[Effect]]:
    """Return the effects of stop, discard, replay or recover, except on children, which confirmations count."""
    return Call(
        """select reason, detail, details ->> 'on_death', array_agg(job_id order by job_id)
           from mdm.explain_action(%(action)s, %(job_ids)s::bigint[])
           where reason <> 'child'
           group by 1, 2, 3
           order by array_position('{repair,death,superseded,reaction}', reason), 1 desc, 2""",
        lambda rows: [Effect(*row) for row in rows],
        {"action": action, "job_ids": list(job_ids)},
    )


def jobs_of_runners(runner_ids: Sequence[str]) -> Call[list[int]]:
    """Return the running jobs of these runners."""
    query = "select id from mdm.v_job_running where claimed_by = any (%(runner_ids)s::text[])"
    return Call(query, lambda rows: [job_id for (job_id,) in rows], {"runner_ids": list(runner_ids)})


def reaction_kinds(effects: Iterable[Effect]) -> list[str]:
    """Return the kinds of the reactions that the action itself causes."""
    return sorted(
        {each.on_death for each in effects if each.on_death and each.reason in ("reaction", "reaction waits")}
    )


def has_new_reaction(effects: Iterable[Effect], announced: Collection[str]) -> bool:
    """Return whether a reaction was not announced, as when a child has stopped for a repair since the confirmation."""
    return any(kind not in announced for kind in reaction_kinds(effects))


def happened(effects: Iterable[Effect], spared: Iterable[Effect] = ()) -> list[Effect]:
    """Return what is left to report after an action. `spared` has the effects of the jobs that it has skipped."""
    skipped = {(each.detail, job_id) for each in spared for job_id in each.job_ids}
    left = (each._replace(job_ids=[i for i in each.job_ids if (each.detail, i) not in skipped]) for each in effects)
    return [each for each in left if each.job_ids and each.reason != "repair"]


def lines(effects: Iterable[Effect], name: Callable[[int], str] = str) -> list[str]:
    """Write a line for each effect, which begins with its first jobs."""
    return [f"{name_jobs(each.job_ids, name)}: {each.detail}" for each in effects]


def name_jobs(job_ids: Sequence[int], name: Callable[[int], str] = str) -> str:
    """Write "job 7", or "jobs 1, 2, 3, 4, 5 and 20 more"."""
    more = f" and {len(job_ids) - NAMED_JOBS:,} more" if job_ids[NAMED_JOBS:] else ""
    return f"job{'s' if job_ids[1:] else ''} {', '.join(map(name, job_ids[:NAMED_JOBS]))}{more}"
