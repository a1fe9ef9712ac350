"""Changes only the jobs that a confirmation has shown, for the dashboard and the prompts of the command line."""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from jobrunner.admin.queries.operator import count_affected_children
from jobrunner.db.call import Call, value

Run = Callable[[Call[Any]], Any]
Outcomes = list[tuple[int, str]]
Ends = Mapping[int, str | None]  # job ID -> its completed_at, as text

FATES: Final = {None: "deleted", "done": "finished", "dlq": "dead", "failed": "cancelled", "running": "started"}
ON_DEAD_JOBS: Final = ("replay", "discard")  # in bulk


def job_states(job_ids: Sequence[int]) -> Call[list[Any]]:
    """Return a row for each of these IDs, about the latest job of its workflow. `status` is None if that is gone."""
    return Call(
        """with given as materialized (
             select g.id, coalesce(mdm.get_successor(g.id), g.id) as latest_id
             from unnest(%(job_ids)s::bigint[]) g (id))
           select g.id as job_id, g.latest_id, j.status, to_jsonb(j.completed_at) #>> '{}' as completed_at,
             j.claimed_at is not null as has_started
           from given g
           left join mdm.v_job j on j.job_id = g.latest_id and j.job_id = any (array(select latest_id from given))""",
        list,
        {"job_ids": list(job_ids)},
        named=True,
    )


def ends_of(run: Run, job_ids: Sequence[int]) -> dict[int, str | None]:
    """Return what `each_if_unchanged` needs to know about some jobs. Read it before you show them."""
    found = {job.job_id: job.completed_at for job in run(job_states(job_ids))}
    return {job_id: found[job_id] for job_id in job_ids}


def each_if_unchanged(
    run: Run, verb: str, ends: Ends, act: Callable[[int], Call[str]]
) -> Iterator[tuple[int, Call[str]]]:
    """Yield a call for each job, to be run at once. It raises MJ004 if the job has ended or been replayed meanwhile."""
    expected = dict(ends)
    for job_id in ends:
        # Discarding a workflow cancels its children. That must not save those that were selected with it.
        cancels = verb == "discard" and len(ends) > 1 and run(count_affected_children(verb, [job_id]))
        unfinished = [job.job_id for job in run(job_states(list(ends))) if not job.completed_at] if cancels else []
        yield job_id, _after_lock(act(job_id), job_id, expected[job_id])
        if unfinished:
            expected |= {job.job_id: job.completed_at for job in run(job_states(unfinished)) if job.status == "failed"}


def _after_lock(call: Call[str], job_id: int, completed_at: str | None) -> Call[str]:
    return replace(
        call,
        sql=f"select ({call.sql}) from mdm.lock_unchanged_job(%(shown_id)s, %(shown_end)s)",
        params={**call.params, "shown_id": job_id, "shown_end": completed_at},
    )


def deaths_before(run: Run, verb: str, job_ids: Sequence[int], status: str | None = None) -> str | None:
    """Return a time just after the last of these jobs has died, or None if the bulk action is not for dead jobs."""
    if verb not in ON_DEAD_JOBS and status != "dlq":
        return None
    sql = """select to_jsonb(max(completed_at) + interval '1 microsecond') #>> '{}'
             from mdm.v_job
             where job_id = any (%(job_ids)s::bigint[])"""
    before: str | None = run(Call(sql, value, {"job_ids": list(job_ids)}))
    return before


def change_in_bulk(
    run: Run, verb: str, act: Callable[..., Call[Outcomes]], job_ids: Sequence[int], before: str | None
) -> tuple[Outcomes, str | None]:
    """Apply a bulk function to the jobs of its dry run. Returns their outcomes, and a sentence on those it skipped.

    `before` comes from `deaths_before`, and leaves out a job that was replayed and has died again.
    """

    def change(ids: Sequence[int]) -> Outcomes:
        filter = {"job_ids": list(ids)} | ({"completed_before": before} if before else {})
        filter |= {"status": "dlq"} if before and verb == "stop" else {}
        found: Outcomes = run(act(filter, limit=len(ids), dry_run=False)) if ids else []
        return found

    outcomes = change(job_ids)
    missing = set(job_ids).difference(job_id for job_id, _ in outcomes)
    left = run(job_states(sorted(missing))) if missing else []
    if verb == "stop" and not before:  # a runner has locked the job to start it, or its workflow has continued
        stopped = dict(change([job.latest_id for job in left if job.status in ("pending", "running")]))
        outcomes += stopped.items()
        left = [job for job in left if job.latest_id not in stopped]
    fates = Counter(_fate(verb, job.status, was_dead=bool(before)) for job in left)
    counted = ", ".join(f"{count:,} {fate}" for fate, count in fates.most_common())
    return outcomes, f"Skipped, because they have changed meanwhile: {counted}." if left else None


def _fate(verb: str, status: str | None, *, was_dead: bool) -> str:
    """Say what has become of a job that a bulk function has left out. It also leaves out locked ones."""
    if (was_dead or verb in ON_DEAD_JOBS) and status not in (None, "failed"):
        return "dead again, or locked by another action" if status == "dlq" else "replayed"
    if verb == "stop" and status in ("pending", "running"):
        return "locked by another transaction"
    return FATES.get(status, "already due")


def running_note(run: Run, job_ids: Sequence[int], *, is_over: bool) -> list[str]:
    """Warn that some of these jobs are running or, with `is_over`, were running when they were cancelled."""
    status = "failed" if is_over else "running"
    count = sum(job.status == status and job.has_started for job in run(job_states(job_ids)))
    if count == 1:
        return [f"1 job {'was' if is_over else 'is'} running, and its handler may still finish."]
    return (
        [f"{count:,} jobs {'were' if is_over else 'are'} running, and their handlers may still finish."]
        if count
        else []
    )


def server_time() -> Call[str]:
    """Return the database's time, to tell later what has happened since a confirmation."""
    return Call("select to_jsonb(clock_timestamp()) #>> '{}'", value)
