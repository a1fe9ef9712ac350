"""No job starts while a limit, a lock key, a pause or a cool-down should hold it back."""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator
from typing import Any, Final

from chaos.swarm.history import LAG_SECONDS, History, LogLine, Run, Version, grouped
from chaos.swarm.program import COOL_DOWN_SECONDS

# The suffix of a setting -> the group in which it counts a job. None means that it does not apply.
SCOPES: Final[dict[str, Callable[[Version], Hashable]]] = {
    "": lambda job: "all",
    "_per_tenant": lambda job: job.tenant or "no tenant",
    "_per_lock_key": lambda job: job.full_lock_key,
}
STOP_SECONDS: Final = 1.5  # from a cancellation until the runner knows of it, on a busy machine


def concurrency(history: History) -> Iterator[str]:
    """By the handlers' own log, no more jobs run at once than a limit or a lock key allows."""
    for run in history.runs:
        running = [other.claim for other in history.runs if other is run or other.start <= run.start < other.end]
        since = min(claim.began for claim in running) - LAG_SECONDS
        if history.had_between(since, run.start + 1, "crash", "freeze"):  # a handler can then outlive its lease
            continue
        for what, jobs, limits in _concurrency_limits(history, run.claim, running, (since, run.start)):
            if None not in limits and len(jobs) > max(limits):
                yield f"{what} allows {max(limits)}, but jobs {[job.id for job in jobs]} run at {run.start:.2f}"


def _concurrency_limits(
    history: History, job: Version, running: list[Version], period: tuple[float, float]
) -> Iterator[tuple[str, list[Version], set[Any]]]:
    """Each limit on a job: its name, the running jobs that it counts, and the values that it may have had."""
    if job.lock_key:
        holders = [other for other in running if other.full_lock_key == job.full_lock_key]
        slots = [history.values(other.kind, "max_running_per_lock_key", *period) for other in holders]
        yield f"lock key {job.lock_key}", holders, {min(max(value or 1 for value in values) for values in slots)}
    for name in history.limits_of(job.kind, *period):
        members = [other for other in running if name in history.limits_of(other.kind, *period)]
        yield f"max_running of {name}", members, history.values(name, "max_running", *period)
        limits = history.values(name, f"max_running of {job.tenant}", *period)
        if None in limits:  # the tenant has no limit of its own
            limits = (limits - {None}) | history.values(name, "max_running_per_tenant", *period)
        yield f"max_running_per_tenant of {name}", [other for other in members if other.tenant == job.tenant], limits


def rates(history: History) -> Iterator[str]:
    """In any period, at most burst + rate * period jobs start."""
    if history.had("crash"):  # it may leak a burst, which the chapter `rates` checks
        return
    starts = [runs[0] for runs in grouped(history.runs, lambda run: run.claim.lease_no).values()]
    buckets = defaultdict(list)
    for run in sorted(starts, key=lambda run: run.start):
        for name in history.limits_of(run.claim.kind):
            for suffix, scope in SCOPES.items():
                buckets[name, suffix, scope(run.claim)].append(run)
    for (name, suffix, group), runs in buckets.items():
        values = history.values(name, f"max_rate{suffix}")
        if group is not None and None not in values:
            per_second = max(float(value.removesuffix("/s")) for value in values)
            if excess := _first_excess(runs, per_second, history.declared(name, f"burst{suffix}")):
                yield f"max_rate{suffix} of {name} allows {per_second:g}/s for {group}, but {excess}"


def _first_excess(runs: list[Run], per_second: float, burst: int) -> str | None:
    for number, first in enumerate(runs):
        since = min(first.claim.at, first.start - 0.2)  # a busy machine delays starts, which bunches them up
        for count, last in enumerate(runs[number:], 1):
            if count > burst + per_second * (last.start - since) + 0.01:
                return f"{count} jobs started in {last.start - first.start:.2f} s, from job {first.claim.id} on"
    return None


def strict_order(history: History) -> Iterator[str]:
    """No job is claimed while an earlier strict job of its lock key is unfinished, or dead and replayable."""
    of_lock_key = grouped((each for each in history.versions if each.lock_key), lambda each: each.full_lock_key)
    for claim in history.claims.values():
        for earlier in of_lock_key[claim.full_lock_key]:
            was_visible = earlier.committed + LAG_SECONDS < claim.began and claim.at < earlier.until
            if earlier.id < claim.id and was_visible and _blocks(history, earlier, claim):
                yield f"job {claim.id} was claimed while job {earlier.id} was {earlier.status}"


def _blocks(history: History, job: Version, claim: Version) -> bool:
    if history.values(job.kind, "strict_order", claim.began - LAG_SECONDS, claim.at) != {True}:
        return False
    is_run = str(claim.lock_key).startswith("schedule:")
    if (
        is_run
        and history.has_waited_or_continued(claim)
        and not (job.is_unfinished and history.has_waited_or_continued(job))
    ):
        return False  # a run that keeps the key of its schedule goes first
    if job.status == "dlq":  # unless a newer job of its key has superseded it
        of_key = (other for other in history.versions if job.key and other.full_key == job.full_key)
        return not any(other.key_no > job.key_no and other.at < claim.at for other in of_key)
    is_callback = any(event.do == "batch" and event.result == job.id for event in history.events)
    return job.is_unfinished and not (is_callback and job.is_waiting)


def held_back(history: History) -> Iterator[str]:
    """No job is claimed during a pause or a cool-down, and none starts long after it was cancelled."""
    for claim in history.claims.values():
        ends = history.values(claim.kind, "paused_until", claim.began - LAG_SECONDS, claim.at)
        if None not in ends and min(ends) > claim.at:
            yield f"job {claim.id} was claimed during a pause"
    for line in history.lines("failing"):
        if line.error.startswith("rate_limited"):
            for claim in _claims_in_cool_down(history, line):
                yield f"job {claim.id} was claimed during the cool-down of job {line.job_id} ({line.error})"
    for run in history.runs:
        end = history.endings.get(run.claim.lease_no)
        if end is None or end.status != "failed" or run.start < end.committed + STOP_SECONDS:
            continue
        if not history.had_between(end.at - 5, run.start, "end_sessions", "restart", "crash", "freeze"):
            yield f"job {end.id} started {run.start - end.committed:.1f} s after it was cancelled"


def _claims_in_cool_down(history: History, raised: LogLine) -> list[Version]:
    end = history.endings.get(raised.lease_no)
    since, until = raised.at - LAG_SECONDS, raised.at + COOL_DOWN_SECONDS
    if end is None or end.status != "pending" or not end.last_error.startswith("released: planned"):
        return []  # the attempt ended otherwise, so no cool-down began
    if "[stale-claim recovered]" in end.last_error:
        return []  # its process died first, and the reason is that of an earlier release
    if history.had_between(since, until, "end_cool_down", "change_kind", "purge"):
        return []
    if raised.error == "rate_limited":
        scope = SCOPES[""]
    elif raised.error == "rate_limited_lock_key" and end.lock_key:
        scope = SCOPES["_per_lock_key"]
    else:
        scope = SCOPES["_per_tenant"]
    name = history.limits_of(end.kind, since, until)[-1]  # a shared limit cools down as a whole
    inside = [claim for claim in history.claims.values() if end.committed + 0.1 < claim.began and claim.at < until]
    return [each for each in inside if scope(each) == scope(end) and name in history.limits_of(each.kind, since, until)]
