"""In random states, find_jobs_to_yield agrees with what happens if the job really gives way and its worker claims."""

import random

import pytest

from factories.jobs import call, claim, claim_one, enqueue, finish, make_kind, make_tenant, rows, value
from factories.limits import share_limit

KINDS = ["long", "a", "b"]
PRIORITY = 100
# The rates are the slowest under which a job gives way. One of their tokens takes far longer than a test.
LIMITS = [
    *({name: most} for name in ("max_running", "max_running_per_tenant") for most in (1, 2)),
    *({name: "6/m"} for name in ("max_rate", "max_rate_per_tenant", "max_rate_per_lock_key")),
]
KEY_RULES = [{}, {}, {}, {"strict_order": True}, {"max_running_per_lock_key": 2}]
TURNS = 12  # fair kinds are dealt their places at random
# The quick seeds have the rare states: the other job is parked, or the one that goes first has no token.
QUICK_SEEDS = (0, 15, 51, 74, 96, 129, 154, 159, 270, 271, 332, 400, 441, 490, 582)
SEEDS = [
    pytest.param(seed, marks=() if seed in QUICK_SEEDS or seed < 30 else pytest.mark.release) for seed in range(600)
]
STOP_THE_CLOCK = """
    with turns as (update mdm.aa_job_member_turn set expires_at = now() + '1 hour' where expires_at > now())
    update mdm.aa_job_bucket set tokens_at = clock_timestamp()
"""


def make_state(conn, draw):
    """Start a long job, and let others arrive, start and end. Returns the long job and the kinds of its worker."""
    for kind in KINDS:
        limit = draw.choice(LIMITS) if draw.random() < 0.33 else {}
        make_kind(conn, kind, fair=draw.random() < 0.25, **limit, **draw.choice(KEY_RULES))
    if draw.random() < 0.4:
        share_limit(conn, "provider", *draw.sample(KINDS, draw.choice([2, 3])), **draw.choice(LIMITS))
    tenants = [make_tenant(conn), make_tenant(conn)]

    def add(kind, priority):
        key = draw.choice([None, None, "x", "y"])
        enqueue(conn, kind, tenant_id=draw.choice(tenants), lock_key=key, priority=priority)

    add("long", PRIORITY)
    long = claim_one(conn, "long", worker_id="busy")
    their_kinds = draw.choice([KINDS, KINDS[1:], KINDS[2:]])
    theirs = []
    for _ in range(draw.randint(1, 7)):
        chance = draw.random()
        if chance < 0.6:
            add(draw.choice(KINDS), draw.choice([50, PRIORITY, PRIORITY, 200]))
        elif chance < 0.9:
            theirs += claim(conn, *their_kinds, worker_id="other", floor={})
        elif theirs:
            finish(conn, theirs.pop())
    return long, draw.choice([KINDS, KINDS[:2]])


def right_answers(conn, long, kinds):
    """Let the long job give way, once or for several turns, and see which job gets the worker. Changes nothing."""
    has_rate = value(conn, "select exists (select from mdm._rates_of_job(%s))", long["id"])
    with conn.transaction(force_rollback=True):
        for _ in range(TURNS):
            call(conn, "yield_job", job_id=long["id"], lease_no=long["lease_no"])
            due_at = value(conn, "select available_at from mdm.aa_job where id = %s", long["id"])
            claimed = claim(conn, *kinds, worker_id="busy")
            if not claimed or claimed[0]["priority"] > PRIORITY:
                break
            [job] = claimed
            if job["id"] != long["id"]:
                # A later job may start only because the long job has to wait for a token. That is no reason to yield.
                is_later = (job["priority"], job["available_at"]) > (PRIORITY, due_at)
                return {True, False} if has_rate and is_later else {True}
            long = job
    return {False}


def tokens_and_turns(conn):
    buckets = rows(conn, "select distinct name, spare, tokens, tokens_at from mdm.aa_job_bucket order by 1, 2, 3, 4")
    turns = rows(conn, "select * from mdm.aa_job_member_turn order by id")
    return buckets, turns, value(conn, "select count(*) from mdm.aa_job where status = 'running'")


@pytest.mark.parametrize("seed", SEEDS)
def test_answer_is_what_a_real_yield_and_claim_show(conn, connect, seed):
    long, kinds = make_state(conn, random.Random(seed))
    conn.execute(STOP_THE_CLOCK)
    expected = right_answers(conn, long, kinds)
    before = tokens_and_turns(conn)
    chunk = connect()
    with chunk.transaction():
        call(chunk, "check_lease", job_id=long["id"], lease_no=long["lease_no"])
        [row] = call(conn, "find_jobs_to_yield", job_ids=[long["id"]], kinds=kinds)
    # Asked afterwards, because a follower that the check has parked behind a lock key can no longer overtake the job.
    may_give_way = value(conn, "select mdm._may_give_way(j) from mdm.aa_job j where id = %s", long["id"])
    assert bool(row["find_jobs_to_yield"]["job_ids"]) in (expected if may_give_way else {False})
    assert tokens_and_turns(conn) == before
