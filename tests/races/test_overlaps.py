"""Pairs of public calls overlap. No rate is exceeded, and afterwards no job or wait needs maintenance to go on."""

import os
from collections import Counter
from itertools import product
from random import Random

import psycopg
import pytest

from factories.jobs import (
    age,
    call,
    claim,
    claim_one,
    enqueue,
    fail,
    finish,
    ids,
    make_kind,
    make_tenant,
    recover,
    release,
    rows,
    value,
    violations,
)
from factories.limits import BLOCKER, pass_time
from factories.waits import CHILD, clear_jobs, finish_with, resolve, send, start_parent, wait
from runnerkit import eventually
from sessions import background, is_blocked, result

SEEDS = int(os.environ.get("JOBRUNNER_TEST_OVERLAPS", "200"))
KINDS = ("first", "second")
RATES = ("max_rate", "max_rate_per_tenant")
LATER = "2100-01-01Z"
# A call may lose its race: its lease is lost, its job is gone or has moved on, or its snapshot is too old.
LOST_RACE = ("MJ001", "MJ002", "MJ004", "40001")
JOBS = f"""
    select j.id, j.lease_no, j.job_kind, j.tenant_id, j.lock_key, j.idempotency_key, j.status::text,
      coalesce(j.due_at, j.available_at) <= clock_timestamp() and (k.paused_until > now()) is not true as ready,
      (j.id > b.id) is true as blocked,
      k.max_running, coalesce((k.tenant_max_running ->> j.tenant_id::text)::int, k.max_running_per_tenant) as per_tenant
    from mdm.aa_job j
    join mdm.aa_job_kind k using (job_kind)
    cross join lateral ({BLOCKER}) b (id)
    where j.completed_at is null
    order by case when b.id is not null then j.id end, j.priority, coalesce(j.due_at, j.available_at), j.id
"""
# The hourly rates that gave out more than one token after a time.
EXCEEDED = """
    select j.job_kind, j.tenant_id
    from mdm.aa_job j
    join mdm.aa_job_kind k using (job_kind)
    where j.claimed_at > %s
    group by j.job_kind, k.max_rate, k.max_rate_per_tenant, rollup (j.tenant_id)
    having count(*) > 1 and case grouping(j.tenant_id) when 1 then k.max_rate else k.max_rate_per_tenant end is not null
"""
HOUR = 3601


def runnable(jobs):
    """Return the pending jobs that may start, by the rules of the manual. Fails if a lock key is held twice."""
    running = [job for job in jobs if job["status"] == "running"]
    by_kind = Counter(job["job_kind"] for job in running)
    by_tenant = Counter((job["job_kind"], job["tenant_id"]) for job in running)
    keys = Counter((job["tenant_id"], job["lock_key"]) for job in running if job["lock_key"])
    assert max(keys.values(), default=0) <= 1
    found = []
    for job in jobs:
        key = (job["tenant_id"], job["lock_key"])
        if job["status"] != "pending" or not job["ready"] or job["blocked"] or key in keys:
            continue
        if job["lock_key"]:
            keys[key] += 1  # it keeps its place, even if it waits for a limit
        limits = (
            (by_kind[job["job_kind"]], job["max_running"]),
            (by_tenant[job["job_kind"], job["tenant_id"]], job["per_tenant"]),
        )
        if all(limit is None or used < limit for used, limit in limits):
            found.append(job)
    return found


def prepare(conn, random, tenants):
    """Enqueue a few jobs that share keys and limits. Usually claim some, which parks others."""
    conn.execute("delete from mdm.aa_job; delete from mdm.aa_job_step; delete from mdm.aa_job_runner")
    pass_time(conn, HOUR)
    for kind in KINDS:
        make_kind(conn, kind, **{rate: random.choice([None, None, None, "1/h"]) for rate in RATES})
        per_tenant, per_kind = random.choice([None, None, 1, 2]), random.choice([None, None, None, 2])
        make_kind(conn, kind, max_running_per_tenant=per_tenant, max_running=per_kind)
        make_kind(conn, kind, strict_order=random.random() < 0.4)
        call(conn, "resume_kind", job_kind=kind)
        own = {"max_running": random.choice([None, None, None, 0])}
        call(conn, "set_tenant_limit", tenant_id=tenants[0], job_kind=kind, settings=own)
    call(conn, "announce_runner", runner_id="other", kinds=list(KINDS))
    for number in range(random.randint(3, 7)):
        enqueue(
            conn,
            random.choices(KINDS, (3, 1))[0],
            tenant_id=random.choices(tenants, (5, 1))[0],
            lock_key=random.choice(["a", "a", "a", "b", None]),
            idempotency_key=str(number),
        )
    for _ in range(random.choice([0, 1, 2, 2])):
        for claimed in claim(conn, *KINDS, limit=random.choice([1, 10])):
            if random.random() < 0.2:
                fail(conn, claimed, retryable=False)
    pass_time(conn, random.choice([0, HOUR, HOUR]))


def calls(conn, random, tenants):
    """Return the calls that fit the current jobs, by name. Each takes a connection."""
    jobs, kind, tenant = rows(conn, JOBS), random.choice(KINDS), tenants[0]
    pending = [job for job in jobs if job["status"] == "pending"]
    running = [job for job in jobs if job["status"] == "running"]
    size, limit = random.choice([1, 10]), random.choice([None, 0, 1, 3])
    found = {
        "claim": lambda by: claim(by, *KINDS, limit=size),
        "claim one kind": lambda by: claim(by, kind, limit=size),
        "enqueue urgent": lambda by: enqueue(by, kind, tenant_id=tenant, lock_key="a", priority=1),
        "dry run": lambda by: call(by, "stop_jobs", filter={"job_kind": kind, "status": "pending"}),
        "pause": lambda by: call(by, "pause_kind", job_kind=kind),
        "kind limit": lambda by: make_kind(by, kind, max_running_per_tenant=limit or None),
        "tenant limit": lambda by: call(
            by, "set_tenant_limit", tenant_id=tenant, job_kind=kind, settings={"max_running": limit}
        ),
        "remove rates": lambda by: make_kind(by, kind, **dict.fromkeys(RATES)),
        "runner exits": lambda by: call(by, "announce_runner", runner_id="other", kinds=[]),
        "strict order": lambda by: make_kind(by, kind, strict_order=size == 1),
    }
    if dead_jobs := rows(conn, "select * from mdm.aa_job where status = 'dlq' order by id"):
        dead = dead_jobs[0]
        newer = {name: dead[name] for name in ("job_kind", "tenant_id", "idempotency_key", "lock_key")}
        found |= {
            "replay": lambda by: call(by, "replay_job", job_id=dead["id"]),
            "discard dead": lambda by: call(by, "discard_job", job_id=dead["id"]),
            "supersede dead": lambda by: enqueue(by, on_conflict="update", **newer),
        }
    if pending:
        job = random.choice(pending[:2])
        same = {name: job[name] for name in ("job_kind", "tenant_id", "idempotency_key")} | {"on_conflict": "update"}
        found |= {
            "cancel pending": lambda by: call(by, "cancel_job", job_id=job["id"]),
            "discard": lambda by: call(by, "discard_job", job_id=job["id"]),
            "update": lambda by: enqueue(by, payload={"new": True}, **same),
            "debounce": lambda by: enqueue(by, available_at=LATER, **same),
            "change key": lambda by: enqueue(by, lock_key="b", **same),
        }
    if running:
        held = random.choice(running)
        leases = {"job_ids": ids(running), "lease_nos": [job["lease_no"] for job in running]}
        found |= {
            "finish": lambda by: finish(by, held),
            "finish all": lambda by: call(by, "finish_jobs", **leases),
            "fail": lambda by: fail(by, held, retry_after="1 hour"),
            "fail all": lambda by: call(by, "fail_jobs", **leases, errors=None, retryables=[False] * len(running)),
            "release": lambda by: release(by, held),
            "cancel running": lambda by: call(by, "cancel_job", job_id=held["id"]),
            "recover": lambda by: (age(by, held["id"]), recover(by)),
        }
    return found


def attempt(function, session):
    try:
        function(session)
    except psycopg.Error as error:
        if error.sqlstate not in LOST_RACE:
            raise


def overlap(conn, random, tenants, sessions):
    """Make two calls in open transactions, and end these in either order. Returns what was done."""
    done = []
    for session in sessions:
        level = random.choices(["read committed", "repeatable read"], (7, 1))[0]
        session.execute(f"begin isolation level {level}; select")
        done.append([level])
    chosen = [random.choice(list(calls(conn, random, tenants).items())) for _ in sessions]
    attempt(chosen[0][1], sessions[0])
    second = background(attempt, chosen[1][1], sessions[1])
    eventually(lambda: second.done() or is_blocked(conn, sessions[1].info.backend_pid), every=0.001)
    order = random.choice([(0, 1), (1, 0)])
    for number in order if second.done() else (0, 1):
        if number == 1:
            result(second)
        end = random.choices(["commit", "rollback"], (3, 1))[0]
        sessions[number].execute(end)
        done[number] += [chosen[number][0], end]
    return done


def stalled_jobs(conn):
    """Claim, and finish one job at a time. Returns the jobs that may run although a claim finds nothing."""
    while True:
        pass_time(conn, HOUR)
        if claimed := claim(conn, *KINDS, limit=10):
            assert not [job for job in rows(conn, JOBS) if job["blocked"] and job["id"] in ids(claimed)]
            continue
        jobs = rows(conn, JOBS)
        running = [job for job in jobs if job["status"] == "running"]
        if runnable(jobs) or not running:
            return runnable(jobs)
        finish(conn, running[0])


@pytest.mark.slow
def test_claims_alone_run_every_job_after_two_calls_overlap(conn, session):
    tenants = [make_tenant(conn), make_tenant(conn)]
    sessions = [session(), session()]
    stalls = {}
    for seed in range(SEEDS):
        random = Random(seed)
        prepare(conn, random, tenants)
        began = value(conn, "select clock_timestamp()")
        done = overlap(conn, random, tenants, sessions)
        assert rows(conn, EXCEEDED, began) == [], f"seed {seed}: {done}"
        if stalled_jobs(conn):
            stalls[seed] = done
    assert not stalls, "\n".join(f"seed {seed}: {done}" for seed, done in stalls.items())


SHARED = {**CHILD, "idempotency_key": "shared"}
SIGNAL = {"signal": "review"}
# The open waits that have no unfinished job and no unsent signal.
OVER = """
    select w.job_id
    from mdm.aa_job_wait w
    where w.state = 'open' and not exists (
      select
      from mdm.aa_job_wait_item i
      left join mdm.aa_job j on j.id = i.child_id
      where (i.job_id, i.wait_no) = (w.job_id, w.wait_no)
        and (j.status in ('pending', 'running') or i.signal not in (select key from mdm.aa_job_signal)))
"""
# The unfinished jobs without a key whose parent is cancelled.
ORPHANS = """
    select c.id
    from mdm.aa_job_wait_item i
    join mdm.aa_job p on p.id = i.job_id
    join mdm.aa_job c on c.id = i.child_id
    where p.status = 'failed' and c.completed_at is null and c.idempotency_key is null
"""


def workflow_calls(conn):
    """Begin workflows that one call each would end, change or join. Returns these calls by name."""
    clear_jobs(conn)
    parent, dead, *others = [start_parent(conn) for _ in range(4)]
    wait(conn, dead, CHILD, SHARED, timeout="0")
    dead_child, shared = sorted(claim(conn, limit=2), key=lambda job: job["idempotency_key"] or "")
    fail(conn, dead_child, retryable=False)
    resolve(conn)
    fail(conn, claim_one(conn, "parent"), retryable=False)
    wait(conn, others[0], SIGNAL)
    wait(conn, parent, CHILD, SHARED)
    child = claim_one(conn)  # the events of these two waits are left for the calls
    joiner = others[1]
    return {
        "wait for the shared job": lambda by: wait(by, joiner, SHARED),
        "wait for the signal": lambda by: wait(by, joiner, SIGNAL),
        "child waits": lambda by: wait(by, child, CHILD, SHARED),
        "send": lambda by: send(by, SIGNAL["signal"]),
        "resolve": lambda by: call(by, "resolve_waits"),
        "child finishes": lambda by: finish_with(by, child, 1),
        "shared job finishes": lambda by: finish(by, shared),
        "shared job dies": lambda by: fail(by, shared, retryable=False),
        "both finish": lambda by: call(
            by, "finish_jobs", job_ids=ids([child, shared]), lease_nos=[child["lease_no"], shared["lease_no"]]
        ),
        "cancel shared job": lambda by: call(by, "cancel_job", job_id=shared["id"]),
        "cancel parent": lambda by: call(by, "cancel_job", job_id=parent["id"]),
        "replay parent": lambda by: call(by, "replay_job", job_id=dead["id"]),
        "discard dead child": lambda by: call(by, "discard_job", job_id=dead_child["id"]),
    }


def resolve_later(conn):
    """Resolve now, and as a runner would in a second, when it looks at shared jobs again."""
    resolve(conn)
    conn.execute(
        "update mdm.aa_job_wait_event set due_at = now() where ctid in ("
        " select ctid from mdm.aa_job_wait_event where child_id is not null for update skip locked)"
    )
    resolve(conn)


@pytest.mark.slow
@pytest.mark.parametrize("commits", [(0, 1), (1, 0)], ids=["in-order", "reversed"])
def test_events_alone_close_every_wait_after_any_two_calls_overlap(conn, session, commits):
    sessions = [session(autocommit=False), session(autocommit=False)]
    resolver = session(may_wait=False)
    for pair in product(workflow_calls(conn), repeat=2):
        found = workflow_calls(conn)
        attempt(found[pair[0]], sessions[0])
        second = background(attempt, found[pair[1]], sessions[1])
        eventually(lambda call=second: call.done() or is_blocked(conn, sessions[1].info.backend_pid), every=0.001)
        for number in commits if second.done() else (0, 1):
            if number == 1:
                result(second)
            sessions[number].commit()
            # The first time, this takes the events of one call before it can see the other.
            resolve_later(resolver)
        assert (rows(conn, OVER), rows(conn, ORPHANS), violations(conn)) == ([], [], {}), pair
