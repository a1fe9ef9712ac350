"""Jobs that were in several crashes: a few are isolated, and many are postponed without losing their place."""

from datetime import timedelta
from itertools import pairwise

import pytest

from factories.floors import hidden_jobs, old_snapshot, survey
from factories.jobs import (
    KIND,
    call,
    claim,
    claim_one,
    cool_down,
    enqueue,
    enqueue_many,
    finish,
    ids,
    job,
    make_kind,
    make_tenant,
    release,
    rows,
    statuses,
    violations,
)
from factories.waits import wait


def crash(conn, times=1, limit=1000):
    """Let a process die with the next jobs. Postponed ones are among them, which is the worst case."""
    for _ in range(times):
        conn.execute("update mdm.aa_job set available_at = due_at where limited_by = 'suspects'")
        assert claim(conn, worker_id="doomed", limit=limit)
        call(conn, "recover_crash", worker_id="doomed")


def let_pass(conn, seconds):
    conn.execute(
        "update mdm.aa_job set available_at = greatest(available_at - %s, now()) where available_at > now()",
        [timedelta(seconds=seconds)],
    )
    conn.execute("reset mdm.sweep_at")


def isolated(conn):
    return ids(rows(conn, "select id from mdm.aa_job where run_alone order by id"))


def reasons(conn, job_id):
    return {row["reason"]: row["detail"] for row in call(conn, "explain_job", job_id=job_id)}


def test_first_crash_neither_isolates_nor_delays(conn):
    made = [enqueue(conn, max_attempts=1) for _ in range(20)]
    crash(conn, limit=10)
    assert ids(claim(conn, limit=20)) == made


@pytest.mark.parametrize(("jobs", "is_task", "crashes"), [(4, False, 2), (5, False, 4), (5, True, 3)])
def test_crashes_until_isolation(conn, jobs, is_task, crashes):
    make_kind(conn, KIND, redact=["message"])
    payload = dict.fromkeys(("task", "id", "queue", "message"), "") if is_task else {}
    made = [enqueue(conn, KIND, payload, max_attempts=1) for _ in range(jobs)]
    crash(conn, crashes - 1)
    assert isolated(conn) == []
    crash(conn)
    assert isolated(conn) == made
    assert {job(conn, each)["attempts"] for each in made} == {0}


def test_jobs_in_their_first_crash_are_no_suspects(conn):
    suspects = [enqueue(conn) for _ in range(2)]
    crash(conn)
    enqueue_many(conn, KIND, 10)
    crash(conn)
    assert isolated(conn) == suspects


@pytest.mark.parametrize("others", [2, 20])
def test_only_the_suspect_with_the_most_crashes_is_isolated(conn, others):
    prime = enqueue(conn)
    enqueue_many(conn, KIND, others)
    conn.execute("update mdm.aa_job set recoveries = 1 + (id = %s)::int", [prime])
    crash(conn)
    assert isolated(conn) == [prime]
    assert len(rows(conn, "select id from mdm.aa_job where limited_by = 'suspects'")) == others


@pytest.mark.parametrize(("jobs", "gap_seconds"), [(5, 4), (240, 0.5)])
def test_many_suspects_restart_in_turn_with_urgent_and_recent_ones_first(conn, jobs, gap_seconds):
    urgent = enqueue(conn, priority=1)
    others = [enqueue(conn) for _ in range(jobs - 1)]
    crash(conn, 2)
    queue = rows(conn, "select id, available_at from mdm.aa_job order by available_at")
    assert ids(queue) == [urgent, *reversed(others)]
    assert {(b["available_at"] - a["available_at"]).total_seconds() for a, b in pairwise(queue)} == {gap_seconds}
    assert "was in 2 crashes" in reasons(conn, others[0])["isolation"]
    assert violations(conn) == {}


def test_postponed_suspects_return_to_the_head_of_the_backlog(conn):
    made = [enqueue(conn) for _ in range(20)]
    crash(conn, 2, limit=5)
    let_pass(conn, 20)
    assert ids(claim(conn, limit=6)) == made[:6]


def test_long_job_gives_way_to_a_postponed_suspect_only_while_its_worker_runs_no_other(conn):
    enqueue(conn, make_kind(conn, "long"))
    long = claim_one(conn, "long")
    enqueue_many(conn, KIND, 10)
    conn.execute("update mdm.aa_job set priority = 1 where job_kind = %s", [KIND])
    crash(conn, 2)

    def gives_way():
        conn.execute("reset mdm.sweep_at")
        [row] = call(conn, "find_jobs_to_yield", job_ids=[long["id"]], kinds=[KIND])
        return row["find_jobs_to_yield"]["job_ids"] == [long["id"]]

    suspect = claim_one(conn)
    assert not gives_way()
    finish(conn, suspect)
    assert gives_way()


def test_worker_that_stops_at_an_empty_claim_leaves_no_suspect(conn):
    enqueue_many(conn, KIND, 10)
    crash(conn, 2)
    while batch := claim(conn):
        finish(conn, batch[0])
    assert statuses(conn) == {"done": 10}


def test_only_a_worker_without_a_suspect_gets_the_next_one_early(conn):
    made = [enqueue(conn) for _ in range(5)]
    crash(conn, 2)
    let_pass(conn, -3600)
    assert ids(claim(conn, limit=5)) == [made[4]]
    assert claim(conn, limit=5) == []
    assert claim(conn, worker_id="w2", tenant_ids=[make_tenant(conn)]) == []
    assert claim(conn, make_kind(conn, "other"), worker_id="w2") == []
    assert claim(conn, limit=5) == []
    assert ids(claim(conn, worker_id="w2", limit=5)) == [made[3]]


@pytest.mark.parametrize("settings", [{}, {"strict_order": True}, {"fair": True, "max_running_per_tenant": 5}])
def test_postponed_suspect_keeps_its_lock_key_but_no_slot(conn, connect, settings):
    make_kind(conn, KIND, **settings)
    tenant = make_tenant(conn)
    suspects = [enqueue(conn, tenant_id=tenant, lock_key=key) for key in "abcde"]
    followers = [enqueue(conn, tenant_id=tenant, lock_key=key) for key in "abcde"]
    with old_snapshot(connect()):
        crash(conn, 2)
        let_pass(conn, -3600)
        survey(conn, every_line=True)
        free = [enqueue(conn, tenant_id=tenant) for _ in range(4)]
        batch = claim(conn, limit=20)
        assert sorted(ids(batch)) == [suspects[4], *free]
        order = []
        while batch:
            for each in batch:
                finish(conn, each)
            order += ids(batch)
            assert hidden_jobs(conn) == []
            batch = claim(conn, limit=20)
    assert all(order.index(first) < order.index(then) for first, then in zip(suspects, followers, strict=True))
    assert violations(conn) == {}


@pytest.mark.parametrize("action", ["stop_job", "run_job_now"])
def test_operator_can_end_a_postponement(conn, action):
    suspect, *_ = (enqueue(conn, lock_key=key) for key in "abcde")
    follower = enqueue(conn, lock_key="a")
    crash(conn, 2)
    let_pass(conn, -3600)
    claim_one(conn, limit=9)
    assert f"starting with job {suspect}" in reasons(conn, follower)["behind others"]
    call(conn, action, job_id=suspect)
    assert ids(claim(conn, limit=9)) == [follower if action == "stop_job" else suspect]


@pytest.mark.parametrize("delays", [None, [timedelta(seconds=10)]])
def test_second_isolated_job_of_a_worker_waits_for_the_first_and_keeps_its_key(conn, delays):
    for key in "abb":
        enqueue(conn, lock_key=key)
    crash(conn, 2)
    first, second = claim_one(conn), claim_one(conn)
    call(conn, "release_unstarted_jobs", job_ids=[second["id"]], lease_nos=[second["lease_no"]], retry_afters=delays)
    assert claim(conn) == []
    finish(conn, first)
    assert ids(claim(conn)) == [second["id"]]


def test_explain_names_isolation_only_while_it_stops_every_runner(conn):
    suspect, _, waiting = (enqueue(conn) for _ in range(3))
    crash(conn, 2, limit=2)
    call(conn, "announce_runner", runner_id="w1", kinds=[KIND], free=3)
    assert "isolation" not in reasons(conn, waiting)
    claim_one(conn)
    assert f"such as {suspect} alone" in reasons(conn, waiting)["isolation"]
    assert "running in isolation on w1" in reasons(conn, suspect)["running"]
    call(conn, "announce_runner", runner_id="w2", kinds=[KIND], free=3)
    assert "isolation" not in reasons(conn, waiting)


@pytest.mark.parametrize(
    "end",
    [
        lambda conn, claimed: call(conn, "yield_job", job_id=claimed["id"], lease_no=claimed["lease_no"]),
        lambda conn, claimed: release(conn, claimed, retry_after=timedelta(seconds=1)),
        lambda conn, claimed: wait(conn, claimed, {"job_kind": KIND}),
        cool_down,
    ],
    ids=["gives way", "snoozes", "waits", "is refused"],
)
def test_job_that_has_survived_its_isolation_is_no_longer_isolated(conn, end):
    _, other = (enqueue(conn) for _ in range(2))
    crash(conn, 2)
    end(conn, claim_one(conn))
    assert isolated(conn) == [other]
