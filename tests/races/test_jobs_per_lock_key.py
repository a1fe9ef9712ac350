"""Sessions that share the slots of a lock key never exceed them, and leave none unused."""

from random import Random
from threading import Event

import pytest

from factories.jobs import claim, claim_one, enqueue, fail, finish, ids, make_kind, statuses, value, violations
from factories.limits import parked, poll_without_sweep
from runnerkit import eventually
from sessions import assert_running, background, result

LIMITS = {"three": 3, "two": 2, "alone": 1}
# The most by which the running jobs of any key exceed the lowest limit among them.
EXCESS = """
    select coalesce(max(r.excess), 0)
    from (
      select count(*) - min(k.max_running_per_lock_key) as excess
      from mdm.aa_job j
      join mdm.aa_job_kind k using (job_kind)
      where j.status = 'running'
      group by j.lock_key) r
"""


@pytest.fixture(autouse=True)
def kinds(conn):
    for kind, most in LIMITS.items():
        make_kind(conn, kind, max_running_per_lock_key=most, max_attempts=1000)


def test_open_claim_keeps_the_last_slot_from_a_more_urgent_job(conn, other, no_wait):
    for _ in range(2):
        enqueue(conn, "two", lock_key="k")
    claim_one(conn, "two")
    claim_one(other, "two")
    urgent = enqueue(conn, "two", lock_key="k", priority=1)
    assert claim(no_wait, "two") == []
    other.commit()
    assert (claim(no_wait, "two"), parked(conn)) == ([], [urgent])


@pytest.mark.parametrize("limit", [1, 10])
def test_two_open_completions_free_two_slots(conn, other, no_wait, limit):
    """Each sees only its own slot, so both name the same job to wake."""
    jobs = [enqueue(conn, "three", lock_key="k") for _ in range(6)]
    running = claim(conn, "three", limit=10)
    finish(other, running[0])
    finish(no_wait, running[1])
    other.commit()
    assert parked(conn) == jobs[4:]
    conn.execute("delete from mdm.aa_job_wake_up")
    started = poll_without_sweep(conn, "three", limit=limit) + poll_without_sweep(conn, "three", limit=limit)
    assert ids(started) == jobs[3:5]


def test_job_that_is_parked_while_a_slot_is_freed_gets_it(conn, other, no_wait):
    jobs = [enqueue(conn, "two", lock_key="k") for _ in range(3)]
    running = claim(conn, "two", limit=2)
    assert claim(other, "two") == []
    finish(no_wait, running[0])
    other.commit()
    assert parked(conn) == jobs[2:]
    assert ids(poll_without_sweep(conn, "two")) == jobs[2:]


def work(conn, over, seed):
    random = Random(seed)
    while not over.is_set():
        for claimed in claim(conn, *LIMITS, limit=random.choice((1, 1, 2, 20))):
            assert value(conn, EXCESS) <= 0
            if random.random() < 0.8:
                finish(conn, claimed)
            else:
                fail(conn, claimed, retry_after="0 s")


@pytest.mark.slow
def test_mixed_limits_always_hold_and_every_job_runs(conn, session):
    random = Random(0)
    for n in range(200):
        enqueue(conn, random.choices(list(LIMITS), (8, 2, 1))[0], lock_key=f"k{n % 2}", priority=random.randrange(2))
    over = Event()
    workers = [background(work, session(), over, seed) for seed in range(5)]

    def all_done():
        assert_running(workers)
        return set(statuses(conn)) == {"done"}

    try:
        eventually(all_done, seconds=120)
    finally:
        over.set()
    for worker in workers:
        result(worker)
    assert violations(conn) == {}
