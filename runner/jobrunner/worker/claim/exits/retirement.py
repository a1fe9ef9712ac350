"""Decides when a process stops claiming for good, so that its supervisor replaces it."""

import logging
from math import inf

from jobrunner.process.logs import event
from jobrunner.process.platforms import resident_bytes
from jobrunner.worker.config import Mode, RunnerConfig
from jobrunner.worker.lifetime.memory import MIB


class Retirement:
    """Only the fetcher's thread calls its methods, except `note_damage`."""

    def __init__(self, config: RunnerConfig) -> None:
        self.has_begun = False
        self.is_damaged = False  # a handler was interrupted at an arbitrary point, so no other may start here
        self.may_exceed_max_jobs = False  # the supervisor cannot start a replacement yet
        self._max_jobs = 1 if config.mode is Mode.ONCE else config.max_jobs or inf
        self._max_memory_bytes = config.max_memory_bytes
        self._claimed_jobs = 0

    @property
    def jobs_left(self) -> float:
        """How many more jobs the process may claim. A limit of one isolates jobs, so it always holds."""
        if self.may_exceed_max_jobs and self._max_jobs > 1:
            return inf
        return self._max_jobs - self._claimed_jobs

    def note_damage(self) -> None:
        self.is_damaged = True
        self.has_begun = True

    def count_claimed(self, jobs: int) -> None:
        self._claimed_jobs += jobs
        if self._max_jobs < inf and self.jobs_left <= 0:
            self.has_begun = True

    def check(self, *, has_run_a_job: bool) -> None:
        """Begin if the process has reached --max-jobs, or has outgrown --max-memory.

        Memory counts only after the first job. Otherwise a process that is too large from the start would be replaced
        again and again without doing any work.
        """
        limit = self._max_memory_bytes
        if self.jobs_left <= 0:
            self.has_begun = True
        elif limit is not None and has_run_a_job and (used := resident_bytes()) > limit:
            event(logging.WARNING, "process_too_large", memory_mib=used // MIB, max_memory_mib=limit // MIB)
            self.has_begun = True
