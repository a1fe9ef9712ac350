"""Prepares the tree of a workflow for a job's page."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Any, Final

from jobrunner.db.queries import dashboard
from jobrunner.web.logins import Login

URGENCY: Final = {"dlq": 0, "failed": 1, "deleted": 2, "done": 4}  # of a wait's items; unfinished ones have 3


def troubled_first(rows: Sequence[Any]) -> list[Any]:
    """Sort the items of each wait so that dead and cancelled ones come first, each with the rows below it."""
    if not rows:
        return []
    starts = [place for place, row in enumerate(rows) if row.depth == rows[0].depth + 1]
    branches = [troubled_first(rows[start:end]) for start, end in pairwise([*starts, len(rows)])]
    if rows[0].type != "job":
        branches.sort(key=lambda branch: URGENCY.get(branch[0].status, 3))
    return [rows[0], *(row for branch in branches for row in branch)]


def summaries(login: Login, rows: Sequence[Any]) -> dict[int, Any]:
    """Return the arguments and errors of the jobs in a tree, by ID."""
    job_ids = [row.job_id for row in rows if row.job_id is not None]
    if not job_ids:
        return {}
    found = login.ask(dashboard.search_jobs({"job_ids": job_ids}, limit=len(job_ids), budget_seconds=0))
    return {job.job_id: job for job in found}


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
