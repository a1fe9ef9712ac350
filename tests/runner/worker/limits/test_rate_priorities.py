"""Priorities under a token bucket in the process, with a simulated queue and clock."""

import heapq
from collections import Counter, defaultdict
from random import Random

import pytest

from jobrunner.db.queries.process import RateLimit
from jobrunner.worker.limits.local_rates import LATE_SECONDS, MAX_BACKLOGS, Cap, LocalRates

TENANT, KIND = "00000000-0000-0000-0000-000000000001", "email_send"
URGENT, ORDINARY, NEWSLETTER = 10, 50, 200


class Queue:
    """Claims all due jobs every 30 to 100 ms, the most urgent first, and postpones those that get no token."""

    def __init__(self, rps, burst, limit="tenant"):
        self.now, self.random = 0.0, Random(1)
        caps = {KIND: Cap(rps, burst)} if limit == "cap" else None
        self.rates = LocalRates(caps, lambda: self.now, self.random.random)
        self.rates.configure([RateLimit(TENANT, KIND, rps, burst, None)] if limit == "tenant" else [])
        self.rps, self.burst = rps, burst
        self.pending = []
        self.waits = defaultdict(list)
        self.postponements = Counter()

    @property
    def started(self):
        return sum(map(len, self.waits.values()))

    def enqueue(self, priority, count=1):
        for _ in range(count):
            heapq.heappush(self.pending, (self.now, priority, self.now))

    def cancel(self, priority):
        self.pending = sorted(each for each in self.pending if each[1] != priority)

    def run(self, seconds):
        end = self.now + seconds
        while self.now < end:
            self.now += self.random.uniform(0.03, 0.1)
            due = []
            while self.pending and self.pending[0][0] <= self.now:
                due.append(heapq.heappop(self.pending)[1:])
            for priority, enqueued_at in sorted(due):
                delay = self.rates.take(TENANT, KIND, priority)
                if delay is None:
                    self.waits[priority].append(self.now - enqueued_at)
                else:
                    self.postponements[priority] += 1
                    heapq.heappush(self.pending, (self.now + 0.005 + delay, priority, enqueued_at))
            assert self.started <= self.burst + self.rps * (self.now + LATE_SECONDS)


@pytest.mark.parametrize("limit", ["tenant", "cap"])
@pytest.mark.parametrize(("rps", "burst"), [(10, 20), (10, 1), (1, 1), (0.1, 1)])
@pytest.mark.parametrize("backlogs", [(ORDINARY, NEWSLETTER), (NEWSLETTER, ORDINARY)], ids=["in order", "reversed"])
def test_urgent_jobs_pass_two_backlogs_which_keep_their_pace(limit, rps, burst, backlogs):
    queue = Queue(rps, burst, limit)
    for priority in backlogs:
        queue.enqueue(priority, 400)
        queue.run(1)
    for _ in range(30):
        queue.enqueue(URGENT)
        queue.run(queue.random.uniform(5, 9) / rps)

    assert len(queue.waits[URGENT]) == 30
    assert max(queue.waits[URGENT]) < 4 / rps + LATE_SECONDS
    assert len(queue.waits[ORDINARY]) > 4 * len(queue.waits[NEWSLETTER])
    assert queue.started >= 0.95 * rps * queue.now


def test_less_urgent_backlog_follows_at_the_full_rate():
    queue = Queue(10, 20)
    queue.enqueue(NEWSLETTER, 1500)
    queue.run(1)
    queue.enqueue(ORDINARY, 1500)
    queue.run(300)
    assert queue.started == 3000
    assert queue.postponements.total() < 3 * 3000


def test_less_urgent_job_is_not_claimed_again_and_again_beside_a_backlog():
    queue = Queue(10, 20)
    queue.enqueue(ORDINARY, 1500)
    queue.enqueue(NEWSLETTER)
    queue.run(150)
    assert queue.waits[NEWSLETTER]
    assert queue.postponements[NEWSLETTER] <= 2


@pytest.mark.parametrize("limit", ["tenant", "cap"])
@pytest.mark.parametrize(("rps", "burst"), [(2, 5), (10, 1), (1, 100), (1 / 60, 2)])
@pytest.mark.parametrize(("priority", "is_at_once"), [(ORDINARY, False), (NEWSLETTER, False), (NEWSLETTER, True)])
def test_cancelled_backlog_does_not_hold_up_later_jobs(limit, rps, burst, priority, is_at_once):
    queue = Queue(rps, burst, limit)
    queue.enqueue(ORDINARY, 1000)
    queue.run(5)
    queue.cancel(ORDINARY)
    queue.run(0 if is_at_once else 1 + 2.5 / rps)
    count = min(50, round(600 * rps))  # few enough for the horizon
    queue.enqueue(priority, count)
    queue.run(3 + 1.1 * count / rps)
    assert queue.pending == []


@pytest.mark.parametrize("order", [1, -1], ids=["ever less urgent", "ever more urgent"])
def test_many_priorities_cost_bounded_memory_and_few_claims(order):
    queue = Queue(10, 20, "cap")
    backlogs = []
    for hundred in range(10):
        for priority in range(100 * hundred, 100 * hundred + 100):
            queue.enqueue(order * priority)
        queue.run(1)
        backlogs.append(len(queue.rates._caps[KIND].backlogs))
    queue.enqueue(-5000)
    queue.run(95)
    assert max(backlogs) == MAX_BACKLOGS
    assert queue.waits[-5000][0] < 1
    assert queue.started == 1001
    assert queue.postponements.total() < 3 * 1000

    queue.enqueue(ORDINARY)
    queue.run(1)
    assert queue.rates._caps[KIND].backlogs == {}
