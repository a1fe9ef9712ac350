"""Steps, waits and batches give the right answers, at the right time."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from chaos.swarm.history import History, LogLine, grouped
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
    """A callback waits for the members of its batch, and the end of a parent cancels its children without a key."""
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
        uids = {spec["uid"] for spec in batch.jobs}
        members = [versions for versions in history.jobs.values() if versions and versions[0].uid in uids]
        for claim in claims[batch.result]:
            unfinished = [
                versions[0].id
                for versions in members
                if all(each.is_unfinished for each in versions if each.at < claim.at)
            ]
            if unfinished:
                yield f"callback {claim.id} ran before its members {unfinished} had ended"
            if not 0 < sum(claim.payload["batch"].values()) <= len(uids):
                yield f"callback {claim.id} got the counts {claim.payload['batch']} for {len(uids)} members"
