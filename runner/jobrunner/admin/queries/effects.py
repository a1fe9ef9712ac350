"""What an action does beyond its own jobs, for the dashboard and the prompts of the command line."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from jobrunner.db.call import Call

NAMED_JOBS: Final = 5
LINES_OF_A_REASON: Final = 3  # where each job has a text of its own
MORE_EFFECTS: Final = (
    "Nothing was changed, because the action would now have another effect. Check it, and confirm again."
)


class Effect(NamedTuple):
    """The rows of `explain_action` that differ only in their job."""

    reason: str
    detail: str
    on_death: str | None
    job_ids: list[int]
    size: int  # the children that it names, or else its jobs


def explain_action(action: str, job_ids: Sequence[int]) -> Call[list[Effect]]:
    """Return the effects of an action, except on children, which confirmations count."""
    return Call(
        """select reason, detail, details ->> 'on_death', array_agg(job_id order by job_id),
             sum(coalesce(jsonb_array_length(details -> 'child_ids'), 1))
           from mdm.explain_action(%(action)s, %(job_ids)s::bigint[])
           where reason <> 'child'
           group by 1, 2, 3
           order by array_position('{created anew,work undone,repair,death,superseded,reaction}', reason), 1 desc,
             min(job_id), 2""",
        lambda rows: [Effect(*row) for row in rows],
        {"action": action, "job_ids": list(job_ids)},
    )


def jobs_of_runners(runner_ids: Sequence[str]) -> Call[list[int]]:
    """Return the running jobs of these runners."""
    query = "select id from mdm.v_job_running where claimed_by = any (%(runner_ids)s::text[])"
    return Call(query, lambda rows: [job_id for (job_id,) in rows], {"runner_ids": list(runner_ids)})


def grave_effects(effects: Iterable[Effect]) -> dict[str, int]:
    """Count the effects that a confirmation must have announced. A kind of reaction counts once."""
    counts: Counter[str] = Counter()
    for each in effects:
        if each.reason in ("reaction", "reaction waits"):
            counts[f"reaction {each.on_death}"] = 1
        elif each.reason in ("work undone", "created anew"):
            counts[each.reason] += each.size
    return dict(counts)


def has_new_effect(effects: Iterable[Effect], announced: Mapping[str, int]) -> bool:
    """Return whether a grave effect was not announced, as when a child has been discarded since the confirmation."""
    return any(count > announced.get(name, 0) for name, count in grave_effects(effects).items())


def happened(effects: Iterable[Effect], spared: Iterable[Effect] = ()) -> list[Effect]:
    """Return what is left to report after an action. `spared` has the effects of the jobs that it has skipped."""
    skipped = {(each.detail, job_id) for each in spared for job_id in each.job_ids}
    left = (each._replace(job_ids=[i for i in each.job_ids if (each.detail, i) not in skipped]) for each in effects)
    return [each for each in left if each.job_ids and each.reason != "repair"]


def lines(effects: Iterable[Effect], name: Callable[[int], str] = str) -> list[str]:
    """Write a line for each effect, which begins with its first jobs. Of many alike, a few stand for the others."""
    written = []
    groups: dict[tuple[str, str | None], list[Effect]] = {}
    for each in effects:
        groups.setdefault((each.reason, each.on_death), []).append(each)
    for alike in groups.values():
        written += [f"{name_jobs(each.job_ids, name)}: {each.detail}" for each in alike[:LINES_OF_A_REASON]]
        if rest := sum(len(each.job_ids) for each in alike[LINES_OF_A_REASON:]):
            written[-1] += f" (and {rest:,} more like this)"
    return written


def name_jobs(job_ids: Sequence[int], name: Callable[[int], str] = str) -> str:
    """Write "job 7", or "jobs 1, 2, 3, 4, 5 and 20 more"."""
    more = f" and {len(job_ids) - NAMED_JOBS:,} more" if job_ids[NAMED_JOBS:] else ""
    return f"job{'s' if job_ids[1:] else ''} {', '.join(map(name, job_ids[:NAMED_JOBS]))}{more}"
