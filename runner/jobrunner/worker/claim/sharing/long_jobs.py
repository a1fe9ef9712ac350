"""Asks long jobs to give way while other jobs wait for a worker. Only handlers that call `ctx.give_way` take part."""

from collections.abc import Collection, Sequence
from math import inf
from typing import Final, NamedTuple

from jobrunner.db.queries.worker import JobsToYield, find_jobs_to_yield
from jobrunner.db.session import Session
from jobrunner.worker.config import Mode, RunnerConfig
from jobrunner.worker.leases import Lease
from jobrunner.worker.run.workers import Workers

TURN_SECONDS: Final = 1.0  # a job keeps its worker for at least this long, so that resuming it costs little
PREPARATIONS_PER_TURN: Final = 5  # and this many times as long as it prepared, because every run repeats that
CHECK_SECONDS: Final = 0.25  # each check frees about one worker. Several runners may each free one for the same job
# The pause after a trial that has found no job. It starts short, because that trial may only have met a lock.
FIRST_TRIAL_PAUSE_SECONDS: Final = 0.5
LONGEST_TRIAL_PAUSE_SECONDS: Final = 4.5
# The pause after one that has found a job. If that answer gets outdated, a job only gives way needlessly, and resumes.
FOUND_TRIAL_PAUSE_SECONDS: Final = 60.0


def has_had_turn(lease: Lease, now: float) -> bool:
    """Return whether a job has run for long enough to give way."""
    return now - lease.started_at >= max(TURN_SECONDS, PREPARATIONS_PER_TURN * (lease.prepared_at - lease.started_at))


class _Trial(NamedTuple):
    found: bool
    made_at: float
    pause_seconds: float


class Trials:
    """Remembers which jobs should give way to one that waits for their lock key or slot.

    The database finds that out by a trial: it yields the job, and rolls that back. This writes, so it must be rare.
    """

    def __init__(self) -> None:
        self._latest: dict[int, _Trial] = {}  # by job ID

    @property
    def chosen_ids(self) -> list[int]:
        return [job_id for job_id, trial in self._latest.items() if trial.found]

    def ids_to_skip(self, now: float) -> list[int]:
        return [job_id for job_id, trial in self._latest.items() if now < trial.made_at + trial.pause_seconds]

    def record(self, answer: JobsToYield, now: float) -> None:
        """Note the new trials, and forget the jobs that no other is waiting for any more."""
        earlier = self._latest
        self._latest = {job_id: earlier[job_id] for job_id in answer.skipped_ids}
        for job_id in answer.tried_ids:
            found = job_id in answer.job_ids
            if found:
                pause_seconds = FOUND_TRIAL_PAUSE_SECONDS
            elif job_id in earlier:
                pause_seconds = min(2 * earlier[job_id].pause_seconds, LONGEST_TRIAL_PAUSE_SECONDS)
            else:
                pause_seconds = FIRST_TRIAL_PAUSE_SECONDS
            self._latest[job_id] = _Trial(found, now, pause_seconds)

    def forget_chosen(self) -> None:
        """Try the chosen jobs again, because a worker has become free, and may start the job that was waiting."""
        self._latest = {job_id: trial for job_id, trial in self._latest.items() if not trial.found}


class LongJobs:
    """Used only by the fetcher's thread, on the fetcher's connection."""

    def __init__(self, config: RunnerConfig, session: Session, workers: Workers) -> None:
        self._config = config
        self._session = session
        self._workers = workers
        self._check_at = inf if config.mode is Mode.ONCE else 0.0
        self._has_any = False
        self._trials = Trials()
        self._asked: list[Lease] = []

    @property
    def due_at(self) -> float:
        """When the fetcher has to wake up for the next check."""
        return self._check_at if self._has_any else inf

    def check(self, now: float, *, without: Collection[str], is_clearing: bool) -> None:
        """Decide which of the running jobs are to give way. The runner cannot start the kinds in `without` now.

        `is_clearing` says that a suspect waits to have the process to itself. Otherwise one worker is enough until the
        next check. Several jobs are asked, because nobody knows whose chunk ends first.
        """
        if not is_clearing and any(lease.ending for lease in self._asked):
            self._ask_none()
        if now < self._check_at:
            return
        self._check_at = now + CHECK_SECONDS
        willing = [lease for lease in self._workers.busy.values() if lease.can_give_way]
        self._has_any = bool(willing)
        overdue = [lease for lease in willing if has_had_turn(lease, now)]
        if not overdue or (self._workers.free > 0 and not is_clearing):
            self._ask_none()
            return
        kinds = None if is_clearing else [kind for kind in self._config.kinds if kind not in without]
        job_ids = [lease.row.id for lease in overdue]
        skipped = self._trials.ids_to_skip(now)
        call = find_jobs_to_yield(job_ids, kinds=kinds, tenant_ids=self._config.tenant_ids, skip_trials=skipped)
        answer = self._session.run(call)
        self._trials.record(answer, now)
        chosen = {*answer.job_ids, *self._trials.chosen_ids}
        self._ask([lease for lease in overdue if lease.row.id in chosen])

    def _ask_none(self) -> None:
        self._trials.forget_chosen()
        self._ask([])

    def _ask(self, leases: Sequence[Lease]) -> None:
        """Ask these jobs to give way, and no others."""
        for lease in {*self._asked, *leases}:
            lease.should_give_way = lease in leases
        self._asked = list(leases)
