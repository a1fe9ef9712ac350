"""What is stored with an outcome: the result, progress and traceback."""

import logging
from dataclasses import replace
from typing import Final

import psycopg

from jobrunner.db.call import first_line
from jobrunner.db.queries.worker import read_json
from jobrunner.db.session import Session
from jobrunner.execution.outcome import DroppedResult, Outcome
from jobrunner.execution.workflows.steps import outcome_steps
from jobrunner.process.logs import job_event
from jobrunner.worker.leases import Lease

BAD_VALUE: Final = ("22", "54")  # such as text outside the database's encoding, or JSON that is nested too deeply

Batch = dict[Lease, Outcome]


def _steps(lease: Lease, outcome: Outcome) -> str:
    """Return what is stored with an outcome, as the members of a JSON object."""
    restarts_throttling = lease.has_committed_chunk and outcome.cool_down is not None
    has_marker = restarts_throttling or outcome.needs_repair
    if lease.progress is None and outcome.traceback is None and outcome.waits is None and not has_marker:
        if outcome.result is None:
            return ""
        if type(outcome.result) is str:  # a subclass has more to store
            return f'"result":{outcome.result}'
    steps = outcome_steps(lease.progress, outcome)
    if restarts_throttling:
        steps["jobrunner.chunk"] = "true"
    return members(steps)


def members(steps: dict[str, str]) -> str:
    return ",".join(f'"{name}":{text}' for name, text in steps.items())


def steps_of(batch: Batch) -> str | None:
    """Return a JSON array with the steps of each job, or None if no job has any."""
    steps = [_steps(lease, outcome) for lease, outcome in batch.items()]
    return "[{" + "},{".join(steps) + "}]" if any(steps) else None


def without_unreadable_steps(session: Session, lease: Lease, outcome: Outcome, error: psycopg.Error) -> Outcome | None:
    """If the error is due to the job's progress, result or traceback, drop them and return the bare outcome."""
    steps = steps_of({lease: outcome})
    if not (steps and (error.sqlstate or "").startswith(BAD_VALUE) and _is_unreadable(session, steps)):
        return None
    lease.progress = None
    return replace(outcome, result=None if outcome.result is None else refused_result(lease, error), traceback=None)


def refused_result(lease: Lease, error: psycopg.Error) -> DroppedResult:
    job_event(logging.WARNING, "result_dropped", lease.row, reason=first_line(error))
    return DroppedResult.because(f"the database cannot store the result: {first_line(error)}")


def _is_unreadable(session: Session, steps: str) -> bool:
    """Ask the server to read the steps and nothing else, because a trigger can raise the same errors as they do."""
    try:
        session.run(read_json(steps))
    except psycopg.Error as error:
        return (error.sqlstate or "").startswith(BAD_VALUE)
    return False
