"""The rule for who runs next, as a queue in memory that needs no lanes, parking, sweeps or floors.

Of the jobs that may run, the one with the lowest priority number and then the earliest due time runs next. The tenants
of a fair kind take turns, and a strict lock key goes by ID.
"""

from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime
from itertools import groupby
from math import inf
from uuid import UUID

LAST_TURN = UUID(int=2**128 - 1)  # of the jobs without a tenant


@dataclass
class Kind:
    fair: bool = False
    strict_order: bool = False
    max_running_per_lock_key: int = 1
    paused: bool = False
    max_running: float = inf
    max_running_of: dict = field(default_factory=dict)  # by tenant
    tokens: float = inf
    tokens_of: dict = field(default_factory=dict)  # by tenant


@dataclass
class Job:
    id: int
    kind: str
    tenant: UUID | None
    key: str | None
    priority: int
    due_at: datetime
    status: str = "pending"
    has_started: bool = False  # since its enqueue or replay

    @property
    def place(self):
        return self.priority, self.due_at, self.id

    @property
    def turn(self):
        return self.tenant or LAST_TURN


class IdealQueue:
    def __init__(self, kinds):
        self.kinds = kinds
        self.jobs = {}  # those that are pending, running or dead

    def having(self, status):
        return [job for job in self.jobs.values() if job.status == status]

    def is_next_for_its_key(self, job, now):
        """A key's jobs start in order, for as long as none of those that would then run allows fewer."""
        line = [other for other in self.jobs.values() if (other.tenant, other.key) == (job.tenant, job.key)]
        ready = [o for o in line if o.status == "pending" and o.due_at <= now and not self.kinds[o.kind].paused]
        blocker = min((other.id for other in line if self.kinds[other.kind].strict_order), default=None)
        if blocker is None:
            ahead = [other for other in ready if other.place < job.place]
        elif job.id <= blocker:
            ahead = [other for other in ready if other.id < job.id]
        else:
            return False
        together = [job, *ahead, *(other for other in line if other.status == "running")]
        return all(len(together) <= self.kinds[other.kind].max_running_per_lock_key for other in together)

    def runnable(self, name, tenants, now):
        """Return the jobs of a kind that their lock keys and their tenants' limits let run now, in order."""
        kind = self.kinds[name]
        running = Counter(job.tenant for job in self.having("running") if job.kind == name)
        found, taken = [], Counter()
        for job in sorted(self.having("pending"), key=lambda job: job.place):
            if job.kind != name or kind.paused or job.due_at > now or job.tenant not in tenants:
                continue
            slots = kind.max_running_of.get(job.tenant, inf) - running[job.tenant]
            has_room = taken[job.tenant] < min(slots, kind.tokens_of.get(job.tenant, inf))
            if has_room and (job.key is None or self.is_next_for_its_key(job, now)):
                found.append(job)
                taken[job.tenant] += 1
        return found

    def room(self, name):
        kind = self.kinds[name]
        return max(min(kind.max_running - sum(job.kind == name for job in self.having("running")), kind.tokens), 0)

    def next_jobs(self, names, tenants, limit, now):
        """Return the next jobs as if no kind were fair. That also gives the places which a fair kind wins."""
        jobs = [job for name in names for job in first(self.runnable(name, tenants, now), self.room(name))]
        return sorted(jobs, key=lambda job: job.place)[:limit]

    def start(self, job):
        kind = self.kinds[job.kind]
        job.status = "running"
        job.has_started = True
        kind.tokens -= 1
        if job.tenant in kind.tokens_of:
            kind.tokens_of[job.tenant] -= 1


def first(jobs, count):
    return jobs if count == inf else jobs[:count]


def in_turns(jobs, last_turn):
    """Order the jobs of one fair kind and priority: each tenant's oldest, from the one after `last_turn` on."""
    by_tenant = groupby(sorted(jobs, key=lambda job: (job.turn, job.place)), key=lambda job: job.turn)
    ranked = [(rank, turn <= last_turn, turn, job) for turn, own in by_tenant for rank, job in enumerate(own)]
    return [job for *_, job in sorted(ranked, key=lambda item: item[:3])]
