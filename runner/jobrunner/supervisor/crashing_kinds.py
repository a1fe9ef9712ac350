"""Remembers the kinds whose jobs crash their process, so that a new child serves the other kinds first."""

import threading
from collections import Counter
from collections.abc import Mapping, Set
from dataclasses import dataclass
from time import monotonic
from typing import Final

REMEMBERED_SECONDS: Final = 600.0
DEFERRED_SECONDS: Final = 2.0
# A kind with this many poison jobs would keep every process crashing or isolating, so it is deferred for longer.
MANY_JOBS: Final = 3
LONGEST_DEFERRED_SECONDS: Final = 90.0


@dataclass(frozen=True, slots=True)
class Deferral:
    """The kinds that a new child leaves out of its first claims."""

    kinds: frozenset[str] = frozenset()
    kinds_with_many: frozenset[str] = frozenset()  # those of them that have many poison jobs

    def kinds_after(self, seconds: float, *, others_have_jobs: bool) -> frozenset[str]:
        """Return those that are still left out, this long after the child's first claim."""
        if seconds < DEFERRED_SECONDS:
            return self.kinds
        return self.kinds_with_many if others_have_jobs and seconds < LONGEST_DEFERRED_SECONDS else frozenset()


@dataclass(frozen=True, slots=True)
class _Crash:
    """A crash that only one kind can have caused."""

    kind: str
    job_ids: frozenset[int]
    at: float
    has_culprit: bool  # it hit a lone job, or the same jobs again; any other crash may be no job's fault


class CrashingKinds:
    """Shared by the slots of one database."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._crashes: list[_Crash] = []  # no two share a job, so none share a culprit

    def after_crash(self, interrupted: Set[str], candidates: Mapping[int, str]) -> Deferral:
        """Note a crash, and defer those of the interrupted kinds that have recently caused one.

        `candidates` has the kinds of the jobs that may have caused this crash, by ID.
        """
        now = monotonic()
        kinds = set(candidates.values())
        with self._lock:
            crashes = [crash for crash in self._crashes if now - crash.at < REMEMBERED_SECONDS]
            if len(kinds) == 1:
                others = [crash for crash in crashes if crash.job_ids.isdisjoint(candidates)]
                has_culprit = len(candidates) == 1 or len(others) < len(crashes)
                crashes = [*others, _Crash(kinds.pop(), frozenset(candidates), now, has_culprit)]
            self._crashes = crashes
        deferred = frozenset(crash.kind for crash in crashes if crash.kind in interrupted)
        culprits = Counter(crash.kind for crash in crashes if crash.has_culprit)
        return Deferral(deferred, frozenset(kind for kind in deferred if culprits[kind] >= MANY_JOBS))
