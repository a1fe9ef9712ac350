"""Prepares the tree of a workflow for a job's page."""

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any, Final

from jobrunner.admin.queries import dashboard, operator
from jobrunner.web.logins import Login

URGENCY: Final = frozendict(dlq=0, failed=1, deleted=2, done=4)  # of a wait's items; unfinished ones have 3


def troubled_first(rows: Sequence[Any]) -> list[Any]:
    """Sort the items of each wait so that dead and cancelled ones come first, each with the rows below it."""
    if not rows:
        return []
    starts = [place for place, row in enumerate(rows) if row.depth == rows[0].depth + 1]
    branches = [troubled_first(rows[start:end]) for start, end in pairwise([*starts, len(rows)])]
    if rows[0].type != "job":
        branches.sort(key=lambda branch: URGENCY.get(branch[0].status, 3))
    return [rows[0], *(row for branch in branches for row in branch)]


def summaries(login: Login, rows: Sequence[Any], entries: Sequence[Any]) -> dict[int, Any]:
    """Return the arguments and errors of the jobs in a tree, and of the reactions in a timeline, by ID."""
    job_ids = [row.job_id for row in rows if row.job_id is not None]
    job_ids += [int(each.detail) for each in entries if each.event == "reaction" and str(each.detail).isdecimal()]
    if not job_ids:
        return {}
    found = login.ask(dashboard.search_jobs({"job_ids": job_ids}, limit=len(job_ids), budget_seconds=0))
    return {job.job_id: job for job in found}


def correctable(login: Login, rows: Sequence[Any], jobs: Mapping[int, Any]) -> set[tuple[int, str]]:
    """Return the job and key of each signal that a dead or retrying job has received, and has not got past."""
    failing = {
        job_id
        for job_id, job in jobs.items()
        if job.status == "dlq" or (job.status == "pending" and job.last_error and not job.is_waiting)
    }
    received = {(row.parent_id, row.name) for row in rows if row.type == "signal" and row.status == "done"}
    return {
        (job_id, key)
        for job_id, key in received
        if job_id in failing and "explain_correction" in login.who.may
        if any(each.is_reached for each in login.ask(operator.explain_correction(job_id=job_id, key=key, limit=1)))
    }


def untils(login: Login, rows: Sequence[Any]) -> dict[tuple[int, str], str]:
    """Return the `until` of the waits in a tree that can end early, by job and name."""
    job_ids = sorted({row.parent_id for row in rows if row.type == "wait"})
    waits = login.ask(dashboard.early_waits(job_ids)) if job_ids else []
    return {(wait.job_id, wait.name): wait.until for wait in waits}


def child_statuses(rows: Sequence[Any]) -> set[tuple[int, str, str]]:
    """Return the job, wait and status of each count that has jobs behind it, and not only signals or a time."""
    found = set()
    names: dict[int, str] = {}  # of the latest row at each depth
    for row in rows:
        names[row.depth] = row.name
        if row.type == "job" and row.depth > 0:
            found.add((row.parent_id, names[row.depth - 1], "pending" if row.status == "waiting" else row.status))
    return found
