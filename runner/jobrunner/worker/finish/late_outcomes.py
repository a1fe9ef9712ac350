"""What a handler returns or raises after it has finished its own job, as with `ctx.finish`."""

from dataclasses import dataclass, replace

import psycopg

from jobrunner.db.queries.worker import save_late_outcomes
from jobrunner.db.reconnect import is_transient
from jobrunner.db.session import Session
from jobrunner.execution.outcome import DroppedResult, Outcome, Verdict
from jobrunner.execution.workflows.steps import final_steps
from jobrunner.worker.finish.final_steps import Batch, members, refused_result
from jobrunner.worker.leases import Finish, Lease, keys


def save_late(session: Session, done: Batch) -> None:
    """Store what is left to store of these done jobs."""
    late = {lease: _late_outcome(lease, outcome) for lease, outcome in done.items()}
    if unsaved := {lease: outcome for lease, outcome in late.items() if outcome is not None}:
        _save(session, unsaved)


@dataclass(frozen=True, slots=True)
class LateOutcome:
    """How a handler ended after its job was done."""

    has_returned: bool
    result: str | None  # as JSON
    error: str | None

    @property
    def steps(self) -> str | None:
        """The JSON object for mdm.save_late_outcomes."""
        return f"{{{members(final_steps(None, self.result))}}}" if self.has_returned else None


def late_error(lease: Lease, state: str, outcome: Outcome) -> Outcome | None:
    """Return what went wrong after a job was done. The failure that only stands in for an unseen commit is no error."""
    if state == "gone":  # a handler may purge its own job
        return lease.late_error if lease.finish is Finish.COMMITTED else None
    if state != "done":
        return None
    is_real = outcome.where or lease.finish is Finish.NONE or lease.cancelled_at
    return lease.late_error or (outcome if outcome.verdict is Verdict.FAILED and is_real else None)


def _late_outcome(lease: Lease, outcome: Outcome) -> LateOutcome | None:
    """Return what is left to store of a done job. The result is in `outcome` if the handler called mdm.finish_job."""
    error = late_error(lease, "done", outcome)
    returned = lease.late_return or outcome
    if error is None and returned.result is None and not lease.expects_result:
        return None
    return LateOutcome(returned.verdict is Verdict.DONE, returned.result, None if error is None else error.stored_text)


def _save(session: Session, batch: dict[Lease, LateOutcome]) -> None:
    """Store what came after the completions. A refusal must not make a done job look unreported."""
    steps = [each.steps for each in batch.values()]
    try:
        session.run(save_late_outcomes(*keys(batch), steps=steps, errors=[each.error for each in batch.values()]))
    except psycopg.Error as error:
        if is_transient(error):
            raise
        for lease, late in batch.items():
            if len(batch) > 1:
                _save(session, {lease: late})
            elif late.result is not None and not isinstance(late.result, DroppedResult):
                _save(session, {lease: replace(late, result=refused_result(lease, error))})
