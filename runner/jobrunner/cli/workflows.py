"""What commands add about workflows. A login that was granted single functions may be unable to ask for it."""

from collections.abc import Iterable
from typing import Any

from psycopg.errors import InsufficientPrivilege

from jobrunner.admin.queries import operator
from jobrunner.db.session import Session


def successors(session: Session, job_ids: Iterable[int]) -> dict[int, int]:
    """Return the latest job of the workflow for each of these jobs that has continued."""
    try:
        return session.run(operator.successors(list(job_ids)))
    except InsufficientPrivilege:
        return {}


def replay_notes(session: Session, job_ids: Iterable[int]) -> list[Any]:
    """Return the warnings about replaying these jobs."""
    try:
        return session.run(operator.explain_replay(list(job_ids)))
    except InsufficientPrivilege:
        return []


def successors_of_done(session: Session, jobs: Iterable[Any]) -> dict[int, int]:
    """Return `successors` for the rows of a list."""
    return successors(session, [job.job_id for job in jobs if job.status == "done"])
