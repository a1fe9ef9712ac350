"""Decides when --drain and --drain-all have run out of jobs, and names those that they leave behind.

One empty claim does not prove that. It may have run out of time while it parked jobs or swept the parked ones, and the
job that ended last may have ended a batch or a wait.
"""

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

import psycopg

from jobrunner.db.call import first_line
from jobrunner.db.queries.producer import count_open, count_waiting, unserved_kinds
from jobrunner.db.queries.worker import Claimed, find_jobs_left
from jobrunner.db.session import Session
from jobrunner.process.logs import event
from jobrunner.worker.claim.wakeups.schedule_timer import ScheduleTimer
from jobrunner.worker.config import Mode, RunnerConfig

# The most extra claims that --drain makes while another session has locked a wait that may be over. Together they take
# about a second.
MAX_RECHECKS: Final = 100
MAX_SWEEP_STARTS: Final = 2  # once a sweep has started over twice, every parked job has been checked
HELD_REMEDY: Final = (
    "wait for their recovery with --drain-all, or if that runner is dead, "
    "run `jobrunner recover --all` once it has been silent for 90 seconds"
)


class DrainEnd:
    """Used only by the fetcher's thread. `run_schedules` returns how many jobs it has made due."""

    def __init__(
        self, config: RunnerConfig, session: Session, schedules: ScheduleTimer, run_schedules: Callable[[], int]
    ) -> None:
        # The last claim has lost jobs, or left some parking or sweeping to the next one, so more jobs may turn up.
        self.is_claim_unfinished = False
        self._config = config
        self._session = session
        self._schedules = schedules
        self._run_schedules = run_schedules
        self._rechecks = 0  # how many more times --drain may claim again before it exits
        # Counts the empty claims since the last job that began a new sweep, but ran out of time to finish it.
        self._sweep_starts = 0
        self._blocked_jobs = 0  # how many were waiting for a lock key or limit at the last count

    def claimed(self, rows: Claimed) -> None:
        """Take note of a claim, in any mode."""
        if not rows.is_empty:
            self._rechecks = MAX_RECHECKS
            self._sweep_starts = 0
        elif rows.again == "new sweep":
            self._sweep_starts += 1
        is_sweeping = rows.again != "" and self._sweep_starts < MAX_SWEEP_STARTS
        self.is_claim_unfinished = rows.has_lost_jobs or rows.again == "park" or is_sweeping

    def check(self) -> bool:
        """Look for more work after an idle runner's empty claim. Returns whether the runner may exit."""
        config = self._config
        if config.mode is Mode.SERVE or self.is_claim_unfinished:
            return False
        became_due = self._run_schedules()
        if became_due:
            return False
        if config.mode is Mode.DRAIN_ALL:
            return not self._session.run(count_open(kinds=config.kinds, tenant_ids=config.tenant_ids))
        # Claim at least once more, because another runner may have resolved a wait since the empty claim.
        if self._rechecks:
            self._rechecks = self._rechecks - 1 if self._schedules.is_behind else 0
            return False
        # A claim gives up after parking a few thousand jobs. While the number of parked jobs grows, claims are still
        # working through a backlog that may hide due jobs.
        before = self._blocked_jobs
        self._blocked_jobs = self._session.run(count_waiting(kinds=config.kinds))
        return self._blocked_jobs <= before

    def log_jobs_left(self) -> None:
        """Warn of the jobs that are paused, that a silent runner holds, or that no runner can run."""
        config = self._config
        if not config.logs_jobs_left:
            return
        try:
            left = self._session.run(find_jobs_left(kinds=config.kinds, tenant_ids=config.tenant_ids))
        except psycopg.Error as error:  # the work is done, so this must not keep the runner from exiting
            event(logging.WARNING, "jobs_left_unknown", error=first_line(error))
            return
        for jobs in left["paused"]:
            remedy = f"run them after the pause, which `jobrunner resume {jobs['job_kind']}` ends"
            event(logging.WARNING, "paused_jobs_left", job_kind=jobs["job_kind"], job_ids=_ids(jobs), remedy=remedy)
        for jobs in left["held"]:
            event(logging.WARNING, "held_jobs_left", held_by=jobs["runner_id"], job_ids=_ids(jobs), remedy=HELD_REMEDY)
        for kind in self._unserved_kinds():
            event(logging.WARNING, "kind_left_out", job_kind=kind, reason=config.left_out[kind])

    def _unserved_kinds(self) -> list[str]:
        """Return the kinds that this runner has left out, and that have due jobs but no live runner."""
        if self._config.left_out:
            with suppress(psycopg.Error):  # a login with direct grants may lack these functions
                return self._session.run(unserved_kinds(kinds=list(self._config.left_out)))
        return []


def _ids(jobs: Mapping[str, Any]) -> str:
    return ",".join(map(str, jobs["job_ids"])) + (" and more" if jobs["has_more"] else "")
