"""The one way in which the runner commits a handler's writes: together with the completion or wait of their jobs.

Workers, bulk calls, the committer and lone commits all call `commit`. They decide only what follows a failure: to send
the statements again, to split the jobs, or to end them.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

import psycopg
from psycopg.pq import TransactionStatus

from jobrunner.client.dropped_role import suggests_dropped_role
from jobrunner.client.queries import ROLLBACK_TO_SAVEPOINT, SAVEPOINT
from jobrunner.client.server_error import server_error
from jobrunner.db.call import Call
from jobrunner.db.connect_failures import RoleDropped
from jobrunner.db.libpq import Statement
from jobrunner.db.queries.worker import finish_before_result, finish_job, finish_jobs_atomically, finish_or_wait
from jobrunner.db.reconnect import is_transient
from jobrunner.db.session import IS_READ_ONLY, CommitLost, Session
from jobrunner.db.session_state import RUN_DEFERRED, completion_limits
from jobrunner.errors import LEASE_LOST, PURGED_ITSELF
from jobrunner.execution.completion_retry import CompletionRetry
from jobrunner.worker.finish.final_steps import Batch, steps_of
from jobrunner.worker.leases import Finish, keys

LOCK_SECONDS: Final = 30.0  # how long a completion waits for its job's row, unless the caller sets a shorter timeout
CONFLICTS: Final = ("55P03", "40P01")  # a lock timeout or a deadlock
UNCERTAIN: Final = ("08", "57", "58")  # a COMMIT with such an error may have gone through


class Cause(Enum):
    """Why a transaction has failed. Only after UNKNOWN can anything have been committed."""

    STATEMENT = auto()  # a statement or deferred check of a job has failed
    CONFLICT = auto()  # with the locks of another transaction
    INTERRUPTED = auto()  # by a cancellation, a timeout, a lost connection or another transient error
    BAD_SESSION = auto()  # it led to a read-only server, or its role has been dropped; a new connection may work
    LEASE_LOST = auto()
    REJECTED = auto()  # the completion, for example by a trigger on the audit log
    UNKNOWN = auto()  # the answer to the commit is lost


@dataclass(frozen=True, slots=True)
class Committed:
    """The jobs are done or waiting."""

    write_seconds: float  # how long their recorded statements took on the server


@dataclass(frozen=True, slots=True)
class CommitFailure:
    """The transaction is over, and the session is clean."""

    cause: Cause
    error: psycopg.Error
    in_write: bool = False  # among the recorded statements and their deferred checks
    culprit: int | None = None  # the index of the job whose statement was running

    @property
    def has_purged_job(self) -> bool:
        """Whether the writes have erased a job that was to commit with them. The rollback has brought it back."""
        return self.error.sqlstate == LEASE_LOST and self.error.diag.message_detail == PURGED_ITSELF


def commit(
    session: Session,
    outcomes: Batch,
    writes: Sequence[Sequence[Statement]],
    *,
    idle_seconds: float,
    lock_seconds: float = LOCK_SECONDS,
    must_cancel: Callable[[], bool] = lambda: False,
    may_finish: Callable[[], bool] = lambda: True,
    retry: CompletionRetry | None = None,
) -> Committed | CommitFailure:
    """Run recorded statements in the session's open transaction, finish the jobs and commit; or else roll back.

    The completion comes last, so that a slow statement locks no job's row. Repeating a transaction is always safe,
    because the completion fails for a job that is done.

    Args:
        session: It has begun the transaction.
        outcomes: The jobs to finish, with their results.
        writes: The recorded statements of each handler's run. One run sees nothing of another's session.
        idle_seconds: How long the transaction may wait for the runner.
        lock_seconds: How long the completion may wait for a lock.
        must_cancel: Cancels the recorded statements. Nothing later is cancelled: a commit may wait for a standby.
        may_finish: Asked between the recorded statements and the completion.
        retry: Repeats a rejected completion within the transaction, for writes that cannot be sent again.
    """
    result = _write(session, writes, must_cancel) if writes else Committed(0.0)
    if isinstance(result, Committed):
        # Without recorded statements, the deferred checks save a round trip by going with the completion.
        checks = () if writes else RUN_DEFERRED
        limits = completion_limits(idle_seconds=idle_seconds, lock_seconds=lock_seconds)
        if may_finish():
            result = _finish(session, outcomes, checks, limits, retry) or result
        else:
            result = CommitFailure(Cause.LEASE_LOST, CommitLost("the job was revoked before its commit"))
    if isinstance(result, CommitFailure):
        session.rollback()
        if server_error(result.error).is_read_only and _is_read_only(session):
            session.close()  # a new connection finds the primary
            return replace(result, cause=Cause.BAD_SESSION)
        if suggests_dropped_role(result.error):
            session.close_if_role_dropped()
            if session.has_lost_role:
                return replace(result, cause=Cause.BAD_SESSION, error=RoleDropped())
    return result


def _write(
    session: Session, writes: Sequence[Sequence[Statement]], must_cancel: Callable[[], bool]
) -> Committed | CommitFailure:
    try:
        failure, seconds = session.write(writes, must_cancel)
    except psycopg.Error as error:
        return CommitFailure(Cause.INTERRUPTED, error, in_write=True)
    if failure is None:
        return Committed(seconds)
    return CommitFailure(_cause(failure.error, Cause.STATEMENT), failure.error, in_write=True, culprit=failure.job)


def _finish(
    session: Session, outcomes: Batch, checks: Sequence[str], limits: Sequence[str], retry: CompletionRetry | None
) -> CommitFailure | None:
    """Clean the session first: after a handler's SET ROLE, the completion might lack its privileges."""
    opening = [*checks, *session.cleaning, *limits, *([SAVEPOINT] if retry else [])]
    completion = _completion(outcomes)
    unsent = [lease for lease in outcomes if lease.finish is Finish.NONE]
    for lease in unsent:
        lease.finish = Finish.SENT
    failure = _send(session, opening, completion)
    while (
        failure is not None
        and failure.cause is Cause.REJECTED
        and session.status is not TransactionStatus.IDLE
        and retry is not None
        and retry.pause_after(failure.error)
    ):
        failure = _send(session, [ROLLBACK_TO_SAVEPOINT], completion)
    if failure is None:
        for lease in outcomes:
            lease.finish = Finish.COMMITTED
    elif failure.cause is not Cause.UNKNOWN:
        for lease in unsent:
            lease.finish = Finish.NONE
    return failure


def _completion(outcomes: Batch) -> Call[None]:
    steps = steps_of(outcomes)
    waits = [outcome.waits for outcome in outcomes.values()]
    if any(waits):
        return finish_or_wait(*keys(outcomes), steps=steps, waits=waits)
    if len(outcomes) == 1:
        [lease] = outcomes
        if lease.expects_result:
            return finish_before_result(*lease.key, steps=steps)
        if steps is None:  # which is cheaper for the server
            return finish_job(*lease.key)
    return finish_jobs_atomically(*keys(outcomes), steps=steps)


def _send(session: Session, opening: Sequence[str], completion: Call[None]) -> CommitFailure | None:
    """Send the end of a transaction. An error in `opening` is due to something that the handler has left behind."""
    try:
        failure = session.finish(opening, completion)
    except psycopg.Error as lost:
        return CommitFailure(Cause.UNKNOWN, lost)
    if failure is None:
        return None
    position, error = failure
    if position < len(opening):
        return CommitFailure(_cause(error, Cause.STATEMENT), error)
    if position > len(opening) and (error.sqlstate or "").startswith(UNCERTAIN):
        return CommitFailure(Cause.UNKNOWN, error)
    return CommitFailure(Cause.LEASE_LOST if error.sqlstate == LEASE_LOST else _cause(error, Cause.REJECTED), error)


def _cause(error: psycopg.Error, otherwise: Cause) -> Cause:
    if error.sqlstate in CONFLICTS:
        return Cause.CONFLICT
    return Cause.INTERRUPTED if is_transient(error) else otherwise


def _is_read_only(session: Session) -> bool:
    """Tell a standby from a job that has made its own transaction read-only."""
    try:
        return bool(session.run(IS_READ_ONLY))
    except psycopg.Error:
        return True
