"""The rule for who runs next, as a queue in memory that needs no lanes, parking, sweeps or floors.

Of the jobs that may run, the one with the lowest priority number and then the earliest due time runs next. Fair kinds
of one priority share their places evenly, the tenants of each take turns, and a strict lock key goes by ID. One worker
serves all kinds, so the members of a shared limit need no turns of their own.
"""

from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime
from itertools import groupby, permutations
from math import inf
from uuid import UUID

LAST_TURN = UUID(int=2**128 - 1)  # of the jobs without a tenant


@dataclass(eq=False)
class Limit:
    max_running: float = inf
    max_running_of: dict = field(default_factory=dict)  # by tenant
    tokens: float = inf
    tokens_of: dict = field(default_factory=dict)  # by tenant
    cools_down: bool = False
    cooling_tenants: set = field(default_factory=set)
    burst_per_key: float = inf
    used_by_key: Counter = field(default_factory=Counter)  # tokens, by tenant and lock key
    cooling_keys: set = field(default_factory=set)  # of tenant and lock key

    def tokens_of_key(self, job):
        key = job.tenant, job.key
        return 0 if key in self.cooling_keys else self.burst_per_key - self.used_by_key[key]


@dataclass(eq=False)
class Kind(Limit):
    fair: bool = False
    strict_order: bool = False
    max_running_per_lock_key: int = 1
    paused: bool = False
    shared_limit: Limit | None = None

    @property
    def limits(self):
        return [self, self.shared_limit] if self.shared_limit else [self]


@dataclass(eq=False)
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
        self.passed_over = set()  # IDs of the jobs that the current claim may leave out

    def having(self, status):
        return [job for job in self.jobs.values() if job.status == status]

    def is_next_for_its_key(self, job, now):
        """A key's jobs start in order, while each has its tokens, and none of those that would run allows fewer."""
        line = [other for other in self.jobs.values() if (other.tenant, other.key) == (job.tenant, job.key)]
        ready = [o for o in line if o.status == "pending" and o.due_at <= now and not self.kinds[o.kind].paused]
        blocker = min((other.id for other in line if self.kinds[other.kind].strict_order), default=None)
        if blocker is None:
            ahead = [other for other in ready if other.place < job.place]
        elif job.id <= blocker:
            ahead = [other for other in ready if other.id < job.id]
        else:
            return False
        needs = Counter(limit for other in [job, *ahead] for limit in self.kinds[other.kind].limits)
        if any(tokens > limit.tokens_of_key(job) for limit, tokens in needs.items()):
            return False
        together = [job, *ahead, *(other for other in line if other.status == "running")]
        return all(len(together) <= self.kinds[other.kind].max_running_per_lock_key for other in together)

    def has_room(self, limit, job, taken, *, per_tenant):
        """Whether a limit, or the job's tenant in it, lets the job start besides those that are taken."""

        def count(jobs):
            return sum(limit in self.kinds[o.kind].limits and (not per_tenant or o.tenant == job.tenant) for o in jobs)

        if per_tenant:
            size, tokens = limit.max_running_of.get(job.tenant, inf), limit.tokens_of.get(job.tenant, inf)
            cools_down = job.tenant in limit.cooling_tenants
        else:
            size, tokens, cools_down = limit.max_running, limit.tokens, limit.cools_down
        return not cools_down and count(taken) < min(size - count(self.having("running")), tokens)

    def runnable(self, names, tenants, now, *, besides=(), only_per_tenant=False):
        """Return the jobs of these kinds that can start together, in order, as if no kind were fair.

        That also gives the places which fair kinds win. `only_per_tenant` gives the jobs that can fill them.
        The jobs in `besides` start in any case, and are not returned.
        """
        taken = list(besides)
        for job in sorted(self.having("pending"), key=lambda job: job.place):
            kind = self.kinds[job.kind]
            if job.kind not in names or kind.paused or job.due_at > now or job.tenant not in tenants or job in besides:
                continue
            scopes = [True] if only_per_tenant else [True, False]
            fits = all(self.has_room(limit, job, taken, per_tenant=scope) for limit in kind.limits for scope in scopes)
            if fits and job.id not in self.passed_over and (job.key is None or self.is_next_for_its_key(job, now)):
                taken.append(job)
        return taken[len(besides) :]

    def unfair_shares(self, batch, priority, tenants, now):
        """Return the pairs of fair kinds in which the first has a place of this batch that is due to the second."""
        shares = {
            name: [job for job in batch if (job.kind, job.priority) == (name, priority)]
            for name, kind in self.kinds.items()
            if kind.fair
        }

        def can_replace(name, job):
            rest = [other for other in batch if other is not job]
            waiting = self.runnable([name], tenants, now, besides=batch, only_per_tenant=True)
            has_room = all(self.has_room(limit, job, rest, per_tenant=False) for limit in self.kinds[name].limits)
            return has_room and any(other.priority == priority for other in waiting)

        return [
            (rich, poor)
            for rich, poor in permutations(shares, 2)
            if len(shares[rich]) > len(shares[poor]) + 1 and can_replace(poor, shares[rich][-1])
        ]

    def start(self, job):
        job.status = "running"
        job.has_started = True
        for limit in self.kinds[job.kind].limits:
            limit.tokens -= 1
            limit.used_by_key[job.tenant, job.key] += 1
            if job.tenant in limit.tokens_of:
                limit.tokens_of[job.tenant] -= 1

    def cool_down(self, job, *, per_tenant, per_lock_key=False):
        limit = self.kinds[job.kind].limits[-1]
        if per_lock_key and job.key is not None:
            limit.cooling_keys.add((job.tenant, job.key))
        elif per_tenant or per_lock_key:
            limit.cooling_tenants.add(job.tenant)
        else:
            limit.cools_down = True


def in_turns(jobs, last_turn):
    """Order the jobs of one fair kind and priority: each tenant's oldest, from the one after `last_turn` on."""
    by_tenant = groupby(sorted(jobs, key=lambda job: (job.turn, job.place)), key=lambda job: job.turn)
    ranked = [(rank, turn <= last_turn, turn, job) for turn, own in by_tenant for rank, job in enumerate(own)]
    return [job for *_, job in sorted(ranked, key=lambda item: item[:3])]
