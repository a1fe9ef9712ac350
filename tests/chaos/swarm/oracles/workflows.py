"""Steps and waits give the right answers, and callbacks and schedules wait for whole workflows."""

from collections.abc import Iterator
from typing import Any

from chaos.swarm.actions import EXCLUSIVE
from chaos.swarm.event import Event
from chaos.swarm.history import LAG_SECONDS, History, LogLine, Version, grouped
from chaos.swarm.plan import Json
from chaos.swarm.program import SIGNAL_VALUE


def restarts(history: History) -> Iterator[str]:
    """Each run of a job sees the steps and outcomes that earlier runs saw, and no step of a replaced payload."""
    first_seen: dict[tuple[int, int], Any] = {}
    for line in history.lines("stepped", "waited"):
        first = first_seen.setdefault((line.job_id, line.place), line.seen)
        was_replaced = len({version.uid for version in history.jobs[line.job_id]}) > 1
        waits_again = line.what == "waited" and history.replays[line.job_id]
        if line.seen != first and not (was_replaced or waits_again or history.had("crash")):
            yield f"job {line.job_id} saw {first} and then {line.seen} at place {line.place}"
        if line.what == "stepped" and line.seen["uid"] != line.uid:
            yield f"job {line.job_id} got a step of its former payload"


def outcomes(history: History) -> Iterator[str]:
    """A parent gets the final results of its own children, and is told the truth about those that failed."""
    for line in history.lines("waited"):
        if isinstance(line.seen, dict):
            yield from _false_failures(history, line)
        elif line.seen:
            wait = history.last_version(line.job_id).program[line.place]
            for number, result in [line.seen] if wait["until"] == "first" else enumerate(line.seen):
                if not _is_result_of(history, wait["items"][number], result, line.at):
                    yield f"job {line.job_id} got {result} for item {number} of its wait at place {line.place}"


def _false_failures(history: History, line: LogLine) -> Iterator[str]:
    for status, child_id in line.seen["failed"]:
        if child_id is None or status in ("timeout", "pending"):
            continue
        statuses = {version.status for version in history.jobs[child_id] if version.at < line.at}
        if "done" in statuses:
            statuses.discard("deleted")  # retention must not turn a success into a failure
        if status not in statuses:
            yield f"job {line.job_id} was told that job {child_id} is {status}, but it had only been {statuses}"


def _is_result_of(history: History, item: Json, result: Any, at: float) -> bool:
    if "signal" in item:
        return bool(result == SIGNAL_VALUE)
    versions = history.jobs[result["job"]] if result else []
    done = next((version for version in versions if version.status == "done" and version.at < at), None)
    if done is None or done.successor:  # only the last job of a workflow has its result
        return False
    may_be_another_job = "key" in item["options"] or any(each["do"] == "continue_with" for each in item["program"])
    return may_be_another_job or bool(result["uid"] == item["uid"])


def families(history: History) -> Iterator[str]:
    """A callback waits for its members' workflows, and cancelling a parent cancels its children without a key."""
    yield from _early_callbacks(history)
    children = grouped(history.versions, lambda version: version.payload.get("parent"))
    for end in history.transitions:
        if not end.is_failure or end.status == "dlq":
            continue
        for child in children[end.id]:
            has_stayed = history.jobs[child.id][0].at < end.at and child.at < end.committed < child.until
            if has_stayed and child.is_unfinished and not child.key and not history.replays[child.id]:
                yield f"job {child.id} stayed {child.status} when its parent {end.id} became {end.status}"


def _early_callbacks(history: History) -> Iterator[str]:
    claims = grouped(history.claims.values(), lambda claim: claim.id)
    for batch in history.events:
        if batch.do != "batch" or not batch.has_committed:
            continue
        members = [job_id for spec in batch.jobs if (job_id := _member(history, batch, spec))]
        for claim in claims[batch.result]:
            if unfinished := [job_id for job_id in members if not _has_workflow_ended(history, job_id, claim.at)]:
                yield f"callback {claim.id} ran before the workflows of its members {unfinished} had ended"
            if not 0 < sum(claim.payload["batch"].values()) <= len(batch.jobs):
                yield f"callback {claim.id} got the counts {claim.payload['batch']} for {len(batch.jobs)} members"


def _member(history: History, batch: Event, spec: Json) -> int | None:
    """The job that a batch inserted, or else found under the key. None if a race leaves open which one it found."""
    if inserted := [job.id for job in history.inserts if job.uid == spec["uid"]]:
        return inserted[0]
    full_key = (batch.tenant, spec["kind"], spec["options"]["key"])
    newest = [job for job in history.inserts if job.full_key == full_key and job.at < batch.ended][-1]
    return newest.id if newest.committed + LAG_SECONDS < batch.began else None


def _has_workflow_ended(history: History, job_id: int, at: float) -> bool:
    """Whether a job and its successors had ended by this time, even if one was then replayed."""
    end = next((each for each in history.jobs[job_id] if not each.is_unfinished and each.at < at), None)
    if end is None:
        return False
    successors = history.inserted_successors(end)
    return not successors or any(_has_workflow_ended(history, each.id, at) for each in successors)


def no_overlap(history: History) -> Iterator[str]:
    """A schedule with overlap=False starts no run while a job of another run is unfinished."""
    declared = [event for event in history.events if event.do == "schedule" and event.result == EXCLUSIVE]
    uids = {event.jobs[0]["uid"] for event in declared}
    for runs in grouped((job for job in history.inserts if job.uid in uids), lambda job: job.tenant).values():
        versions = [version for run in runs for version in _workflow_versions(history, run.id)]
        for run in runs:
            for other in versions:
                if other.is_unfinished and other.committed + LAG_SECONDS < run.began and run.committed < other.until:
                    yield f"a schedule started job {run.id} while job {other.id} was {other.status}"


def _workflow_versions(history: History, job_id: int) -> Iterator[Version]:
    for version in history.jobs[job_id]:
        yield version
        for successor in history.inserted_successors(version):
            yield from _workflow_versions(history, successor.id)
