"""The completer: one thread that reports outcomes to the database in batches, and retries until they are stored.

A job that has writes is completed with them, by its worker or by the committer. Every other outcome comes here.
"""

import logging
import re
import threading
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from queue import Empty, SimpleQueue
from time import monotonic, sleep
from typing import Final

import psycopg

from jobrunner.db.call import first_line
from jobrunner.db.queries.process import is_any_table_locked
from jobrunner.db.queries.worker import (
    fail_jobs,
    finish_jobs,
    flush_claim,
    lease_states,
    release_job,
    release_jobs,
    release_with_steps,
    start_cool_down,
    yield_job,
)
from jobrunner.db.reconnect import OutageTracker, is_transient
from jobrunner.db.session import Session
from jobrunner.errors import LeaseLost, NoToken
from jobrunner.execution.completion_retry import CompletionRetry
from jobrunner.execution.free_retries.rules import release_after_hook
from jobrunner.execution.outcome import DONE, CoolDown, Outcome, Verdict, failed, released
from jobrunner.worker.config import RunnerConfig
from jobrunner.worker.faults.stalls import STALL_SECONDS
from jobrunner.worker.finish.final_steps import Batch, steps_of, without_unreadable_steps
from jobrunner.worker.finish.late_outcomes import late_error, save_late
from jobrunner.worker.leases import Finish, Lease, Leases, keys
from jobrunner.worker.reporter import Reporter, note_late_error, note_left
from jobrunner.worker.service import Service

GATHER_SECONDS: Final = 0.005  # outcomes that arrive within this time share a commit
LIMITED_GATHER_SECONDS: Final = 0.001  # shorter, because another job may be waiting for the slot or lock key
GATHERED_ENOUGH: Final = 100  # waiting for more outcomes than this saves little
MAX_BATCH: Final = 1000
INTERRUPTED: Final = released("the runner ends")
FEW_INTERRUPTED: Final = 10  # a shutdown has no time to release many more one by one, so those get no stored reason
BATCH_RESULT_CHARACTERS: Final = 4 * 2**20  # the server needs many times as much memory to parse them
# To redact a failure, the database searches its error and traceback for the values in its payload. Without a limit on
# their size, a batch could time out on every try.
BATCH_FAILURE_CHARACTERS: Final = 5_000_000
ERROR_WEIGHT: Final = 30  # a character of an error or traceback counts as this many, because it is also decoded
LOCK_SECONDS: Final = 0.2  # how long a report waits for a locked row, and so holds up the others
COOL_DOWN_REPORT_SECONDS: Final = 0.2  # the longest that claims wait for a cool-down or yield to be stored
RESUME_SECONDS: Final = 120.0  # --drain waits for a half-done job whose next token is at most this far away
RETRY_SECONDS: Final = 1.0
CHECK_SECONDS: Final = 10.0  # between checks that commits work, while a job has been running for this long
SLOW: Final = ("55P03", "57014")  # a lock, or a statement_timeout that is too short for the batch
# These transient errors may concern one job, which must not hold up the others: SLOW, a conflict and a deadlock.
OF_ONE_JOB: Final = (*SLOW, "40001", "40P01")
ROW_ADDRESS: Final = re.compile(r"\(\d+,\d+\)")  # in any language, the context of a wait for a row has its ctid

Send = Callable[[Batch], None]


@dataclass(slots=True)
class SingleReport:
    """An outcome that is reported alone, usually because its batch was rejected."""

    outcome: Outcome
    retry: CompletionRetry
    due_at: float = 0.0
    is_last: bool = False
    began_at: float = field(default_factory=monotonic)
    is_overdue: bool = False  # it keeps timing out, and no row lock is the cause


class Completer(Service):
    """Reports outcomes for all threads. The caller must hold the right to end the job (`Leases.end`)."""

    def __init__(self, config: RunnerConfig, leases: Leases, reporter: Reporter, outages: OutageTracker) -> None:
        super().__init__("completer", config, outages, lock_seconds=LOCK_SECONDS)
        self.no_claim_before = 0.0  # until a cool-down is stored, a claim would get the jobs that it is to hold back
        self.resumes_at = 0.0  # by then, the half-done jobs that --drain waits for are due again
        self.step: object = None  # a new object for each report, while it is under way; see StallWatch
        self._handlers = config.handlers
        self._leases = leases
        self._reporter = reporter
        self._inbox: SimpleQueue[tuple[Lease, Outcome] | None] = SimpleQueue()
        self._fresh: Batch = {}
        self._retries: dict[Lease, SingleReport] = {}
        self._hurried = threading.Event()
        self._check_at = monotonic() + CHECK_SECONDS
        self._last_cool_down: tuple[CoolDown, str | None] | None = None  # with the lock key that it covers

    def end(self, lease: Lease, outcome: Outcome) -> None:
        """Take over the outcome of a job."""
        if outcome is not DONE and outcome.verdict is Verdict.FAILED:  # in whatever way, including a timeout
            outcome = release_after_hook(outcome, self._handlers.get(lease.row.job_kind), lease.row.last_error)
        if outcome is not DONE and outcome.gave_way:
            # Until the job is back in the queue, a claim could give its worker to a job of a lower priority.
            self.no_claim_before = monotonic() + COOL_DOWN_REPORT_SECONDS
        if (result := (lease.late_return or outcome).result) is not None:
            self._leases.hold_result(lease, result)
        if outcome.cool_down is None:
            self._inbox.put((lease, outcome))
            return
        self.no_claim_before = monotonic() + COOL_DOWN_REPORT_SECONDS
        self._inbox.put((lease, outcome))
        self._hold_back_like(lease, outcome.cool_down)

    def hold_back(self, leases: Sequence[Lease]) -> None:
        """Keep jobs that a cool-down covers from starting. Those that are running go on."""
        for lease in leases:
            lease.is_cooling = True
        self.release_unstarted(leases, "cool-down")

    def _hold_back_like(self, throttled: Lease, cool_down: CoolDown) -> None:
        """Stop the prefetched jobs of the same kind at once, or each would call the provider within milliseconds."""
        row = throttled.row
        lock_key = row.lock_key if cool_down.per_lock_key else None
        last = self._last_cool_down
        if last is not None and last[0] is cool_down and last[1] == lock_key:  # all jobs of a bulk call share one
            return
        self._last_cool_down = (cool_down, lock_key)
        same_kind = [lease for lease in self._leases.held if lease.row.job_kind == row.job_kind and not lease.ending]
        if lock_key is not None:
            same_kind = [lease for lease in same_kind if lease.row.lock_key == lock_key]
        self.hold_back([each for each in same_kind if not cool_down.per_tenant or each.row.tenant_id == row.tenant_id])

    def release_unstarted(self, leases: Iterable[Lease], reason: str, after_seconds: float | None = None) -> None:
        """Release those of the jobs that no worker has started."""
        for lease in leases:
            if self._leases.end(lease, unless_started=True):
                if lease.refund is not None and not lease.was_called:
                    lease.refund()
                self.end(lease, released(reason, after_seconds))

    def hurry(self) -> None:
        """Give rejected outcomes only one more try, because the runner is shutting down."""
        self._hurried.set()
        self.wake()

    def wake(self) -> None:
        self._inbox.put(None)

    def turn(self) -> None:
        """Report what has arrived. A transient error ends the turn, and what is unreported stays for the next."""
        self.step = None
        self._collect()
        self._report_fresh()
        self._report_retries()
        if monotonic() >= self._check_at:
            self._check_commits()

    def _check_commits(self) -> None:
        """Make a commit that waits for the standby, which heartbeats do not.

        On a former primary it hangs, so the runner reconnects. Otherwise the heartbeats of long jobs would stay with
        that server, and the new primary would run the jobs again.
        """
        now = monotonic()
        self._check_at = now + CHECK_SECONDS
        for lease in self._leases.held:
            if 0 < lease.started_at < now - CHECK_SECONDS and not lease.ending and lease.finish is Finish.NONE:
                self.step = object()
                with suppress(LeaseLost, psycopg.Error):  # the heartbeat reports lost leases and outages
                    self.session.run(flush_claim(*lease.key))
                return

    def _collect(self) -> None:
        due_at = 0.0 if self._fresh else min([self._check_at, *map(self._due_at, self._retries.values())])
        with suppress(Empty):
            arrived = self._inbox.get(timeout=max(0.0, due_at - monotonic()))
            if arrived is not None and not self._fresh and self._inbox.qsize() < GATHERED_ENOUGH:
                sleep(LIMITED_GATHER_SECONDS if arrived[0].row.limited else GATHER_SECONDS)
            while arrived is not None:
                self._fresh[arrived[0]] = arrived[1]
                arrived = self._inbox.get_nowait()

    def _report_fresh(self) -> None:
        # Answers name job IDs, so if a job was lost and claimed again, one of its two leases waits for the next turn.
        leases = {lease.row.id: lease for lease in islice(self._fresh, MAX_BATCH)}
        done: Batch = {}
        batches: dict[Send, Batch] = {self._finish: done}
        is_crowded = len(leases) + len(self._retries) > FEW_INTERRUPTED
        has_cool_down = False
        failure_characters = 0
        result_characters = 0
        for lease in leases.values():
            outcome = self._fresh[lease]
            if outcome is DONE:
                done[lease] = outcome
            elif outcome is INTERRUPTED and lease.started_at and is_crowded:
                batches.setdefault(self._release_interrupted, {})[lease] = outcome
            elif outcome.verdict is Verdict.RELEASED and lease.started_at:  # only release_job stores a reason
                self._report_alone(lease, self._fresh.pop(lease))
                has_cool_down = has_cool_down or outcome.cool_down is not None
            else:
                if (result := (lease.late_return or outcome).result) is not None:
                    if result_characters >= BATCH_RESULT_CHARACTERS:
                        continue  # it stays for the next turn
                    result_characters += len(result)
                elif outcome.verdict is Verdict.FAILED:
                    if failure_characters >= BATCH_FAILURE_CHARACTERS:
                        continue
                    error_characters = len(outcome.text) + len(outcome.traceback or "")
                    failure_characters += lease.large_payload_characters + ERROR_WEIGHT * error_characters
                batches.setdefault(self._sender(lease, outcome), {})[lease] = outcome
        if has_cool_down:  # it goes first, or the jobs that it has held back could be claimed again
            self._report_retries()
        for send, batch in batches.items():
            error = self._attempt(send, batch) if batch else None
            if error is not None:  # one bad row must not hold up the others
                for lease, outcome in batch.items():
                    self._report_alone(lease, outcome)
            for lease in batch:
                del self._fresh[lease]

    def _report_alone(self, lease: Lease, outcome: Outcome) -> None:
        retry = CompletionRetry(partial(self._reporter.refusals.add, lease), self._hurried, holds_transaction=False)
        self._retries[lease] = SingleReport(outcome, retry)

    def _report_retries(self) -> None:
        """Report due retries one by one, but only briefly, because fresh outcomes are waiting."""
        began = monotonic()
        for lease, report in sorted(self._retries.items(), key=lambda item: self._due_at(item[1])):
            if self._due_at(report) > began or monotonic() - began > LOCK_SECONDS:
                return
            error = self._attempt(self._sender(lease, report.outcome), {lease: report.outcome})
            if error is None:
                del self._retries[lease]
                if report.is_overdue:
                    self._reporter.refusals.clear()
            elif error.sqlstate in OF_ONE_JOB:
                report.due_at = monotonic() + RETRY_SECONDS
                is_late = monotonic() - report.began_at > STALL_SECONDS
                if is_late and not report.is_overdue and _holds_up_all_outcomes(self.session, error):
                    report.is_overdue = True
                    self._reporter.refusals.add(lease, error)
            else:
                self._rejected(lease, report, error)

    def _due_at(self, report: SingleReport) -> float:
        hurried = report.retry.first_at is not None and self._hurried.is_set()
        return report.due_at - RETRY_SECONDS if hurried else report.due_at

    def _attempt(self, send: Send, batch: Batch) -> psycopg.Error | None:
        """Send a batch. Returns an error that concerns these jobs, and raises one that concerns the database."""
        self.step = object()
        try:
            send(batch)
        except psycopg.Error as error:
            if is_transient(error) and error.sqlstate not in OF_ONE_JOB:
                raise
            return error
        self._leases.forget(batch)
        return None

    def _rejected(self, lease: Lease, report: SingleReport, error: psycopg.Error) -> None:
        """Retry for a while rather than repeat finished work. Then fail the job, or else leave it to recovery."""
        outcome = report.outcome
        storable = without_unreadable_steps(self.session, lease, outcome, error)
        if storable is not None:
            report.outcome = storable
            return
        report.retry.record(error)
        if report.is_last:
            del self._retries[lease]
            note_left([lease.row])
            self._leases.forget([lease])  # its heartbeat stops
        elif not report.retry.is_exhausted:
            report.due_at = monotonic() + RETRY_SECONDS
        else:
            if outcome.verdict is Verdict.DONE:
                outcome = completion_rejected(error)
            lease.progress = None  # the steps may be what is rejected
            report.outcome = replace(outcome, traceback=None)
            report.is_last = True

    def _sender(self, lease: Lease, outcome: Outcome) -> Send:
        if outcome.verdict is Verdict.DONE:
            return self._finish
        if outcome.verdict is Verdict.FAILED:
            return self._fail if lease.finish is Finish.NONE else self._fail_unless_committed
        return self._release_started if lease.started_at else self._release_batch

    def _finish(self, batch: Batch) -> None:
        accepted = self.session.run(finish_jobs(*keys(batch), steps=steps_of(batch)))
        if len(accepted) < len(batch):
            self._note_skipped(batch, [lease for lease in batch if lease.row.id not in accepted])
        self._reporter.note_done([lease.row for lease in batch if lease.row.id in accepted])

    def _fail(self, batch: Batch) -> None:
        call = fail_jobs(
            *keys(batch),
            steps=steps_of(batch),
            errors=[outcome.stored_text for outcome in batch.values()],
            retryables=[outcome.retryable for outcome in batch.values()],
            retry_after_seconds=[outcome.after_seconds for outcome in batch.values()],
        )
        accepted = self.session.run(call)
        self._note_skipped(batch, [lease for lease in batch if lease.row.id not in accepted])
        for lease, outcome in batch.items():
            if lease.row.id in accepted:
                self._reporter.note_failed(lease.row, *accepted[lease.row.id], outcome)

    def _fail_unless_committed(self, batch: Batch) -> None:
        """Check the jobs whose completion was sent, as by `ctx.finish`. Nearly all are done, and need no report."""
        done = {lease: state for lease, state in self._look_up(batch, batch).items() if state == "done"}
        if len(done) < len(batch):
            self._fail({lease: outcome for lease, outcome in batch.items() if lease not in done})
        self._note_ended(batch, done)

    def _release_batch(self, batch: Batch) -> None:
        for was_called in {lease.was_called for lease in batch}:
            leases = [lease for lease in batch if lease.was_called == was_called]
            delays = [batch[lease].after_seconds for lease in leases]
            self.session.run(release_jobs(*keys(leases), retry_after_seconds=delays, unstarted=not was_called))
        for reason in {outcome.text for outcome in batch.values()}:
            leases = [lease for lease, outcome in batch.items() if outcome.text == reason]
            delays = [batch[lease].after_seconds for lease in leases]
            self._reporter.note_unstarted([lease.row for lease in leases], reason, delays)

    def _release_interrupted(self, batch: Batch) -> None:
        accepted = self.session.run(release_with_steps(*keys(batch), steps=steps_of(batch)))
        self._note_skipped(batch, [lease for lease in batch if lease.row.id not in accepted])
        for lease in batch:
            if lease.row.id in accepted:
                self._reporter.note_released(lease.row, INTERRUPTED.text, None)

    def _release_started(self, batch: Batch) -> None:
        [(lease, outcome)] = batch.items()
        if outcome.cool_down is not None:
            self._start_cool_down(lease, outcome, outcome.cool_down)
            return
        if outcome.gave_way:
            self._yield(lease, outcome)
            return
        call = release_job(
            *lease.key, retry_after_seconds=outcome.after_seconds, reason=outcome.stored_text, steps=steps_of(batch)
        )
        if self.session.run(call):
            self._reporter.note_released(lease.row, outcome.text, outcome.after_seconds)
        else:
            self._note_skipped(batch, [lease])

    def _yield(self, lease: Lease, outcome: Outcome) -> None:
        batch = {lease: outcome}
        for_token = isinstance(outcome.error, NoToken)
        call = yield_job(*lease.key, seconds=outcome.after_seconds, for_token=for_token, steps=steps_of(batch))
        if self.session.run(call):
            self._reporter.note_released(lease.row, outcome.text, outcome.after_seconds or None, level=logging.DEBUG)
            if outcome.after_seconds and outcome.after_seconds <= RESUME_SECONDS:
                self.resumes_at = max(self.resumes_at, monotonic() + outcome.after_seconds)
        else:
            self._note_skipped(batch, [lease])
        if len(self._retries) == 1 and self._inbox.empty():  # no other outcome can be holding up the claims
            self.no_claim_before = 0.0

    def _start_cool_down(self, lease: Lease, outcome: Outcome, cool_down: CoolDown) -> None:
        batch = {lease: outcome}
        call = start_cool_down(
            *lease.key,
            seconds=cool_down.seconds_left,
            reason=outcome.stored_text,
            per_tenant=cool_down.per_tenant,
            per_lock_key=cool_down.per_lock_key,
            steps=steps_of(batch),
        )
        in_force = self.session.run(call)
        self.no_claim_before = 0.0
        if in_force is None:
            self._note_skipped(batch, [lease])
        else:
            self._reporter.note_rate_limited(lease.row, outcome.text, in_force)

    def _note_skipped(self, batch: Batch, leases: Sequence[Lease]) -> None:
        """Account for jobs that had already ended. All are looked up first, so that a repeat counts none twice."""
        if leases:
            self._note_ended(batch, self._look_up(batch, leases))

    def _look_up(self, batch: Batch, leases: Collection[Lease]) -> dict[Lease, str]:
        """Return the state of each job, and store the late outcomes of those that are done.

        Each takes one statement: with a round trip for each job, this thread would fall behind the workers.
        """
        states = dict(zip(leases, self.session.run(lease_states(*keys(leases))), strict=True))
        save_late(self.session, {each: batch[each] for each in leases if states[each] == "done"})
        return states

    def _note_ended(self, batch: Batch, states: dict[Lease, str]) -> None:
        for lease, state in states.items():
            if late := late_error(lease, state, batch[lease]):
                note_late_error(lease.row, late)
            is_purged = state == "gone" and lease.finish is Finish.COMMITTED and lease.late_return is not None
            self._reporter.note_ended(lease.row, "done" if is_purged else state, batch[lease])


def _holds_up_all_outcomes(session: Session, error: psycopg.Error) -> bool:
    """Whether a locked table or a slow trigger is the cause, which further jobs would meet too, and no row lock.

    Only the first in line for a row is told which row it is. The others get the same error as for a table.
    """
    innermost = (error.diag.context or "").partition("\n")[0]
    if error.sqlstate not in SLOW or ROW_ADDRESS.search(innermost):
        return False
    return isinstance(error, psycopg.errors.QueryCanceled) or session.run(is_any_table_locked())


def completion_rejected(error: psycopg.Error) -> Outcome:
    """Return the outcome of a job whose completion the database has kept rejecting."""
    return failed(f"{type(error).__name__} while completing the job: {first_line(error)}")
