"""Limits: how many jobs of a kind, and of a kind for one tenant, run at once over all runners."""

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    KIND,
    Connection,
    call,
    claim,
    claim_one,
    enqueue,
    enqueue_many,
    fail,
    finish,
    heard,
    ids,
    make_kind,
    make_tenant,
    value,
    violations,
)
from factories.limits import COMPLETIONS, ENDS, parked

OTHER = "index_sync"


def test_max_running_of_a_kind(conn: Connection) -> None:
    make_kind(conn, KIND, max_running=2)
    enqueue_many(conn, KIND, 5)
    other = enqueue(conn, OTHER)
    claimed = claim(conn, limit=10)
    assert len(claimed) == 2
    assert ids(claim(conn, KIND, OTHER, limit=10)) == [other]
    assert parked(conn) == [], "claims leave the kind out: nothing is written for those that wait"
    finish(conn, claimed[0])
    assert len(claim(conn, limit=10)) == 1
    assert violations(conn) == {}


def test_max_running_per_tenant(conn: Connection) -> None:
    make_kind(conn, KIND, max_running_per_tenant=2)
    tenants = [make_tenant(conn), make_tenant(conn), None]
    for tenant in tenants:
        for _ in range(4):
            enqueue(conn, tenant_id=tenant)
    claimed = claim(conn, limit=100)
    assert Counter(row["tenant_id"] for row in claimed) == dict.fromkeys(tenants, 2)
    assert len(parked(conn)) == 6
    assert claim(conn, limit=100) == []
    for row in claimed[:2]:
        finish(conn, row)
    assert {row["tenant_id"] for row in claim(conn, limit=100)} == {tenants[0]}
    assert violations(conn) == {}


@pytest.mark.parametrize("setting", ["max_running", "max_running_per_tenant"])
@pytest.mark.parametrize("how", ENDS)
def test_end_of_a_run_lets_the_next_begin(
    conn: Connection, connect: Callable[..., Connection], how: str, setting: str
) -> None:
    make_kind(conn, KIND, **{setting: 2})
    enqueue_many(conn, KIND, 5)
    claimed = claim(conn, limit=10)
    assert claim(conn, limit=10) == []
    listener = connect()
    listener.execute("listen mdm_jobs")
    call(conn, "announce_runner", runner_id="r", kinds=[KIND])
    ENDS[how](conn, claimed[0])
    assert KIND in heard(conn, listener) or how not in COMPLETIONS
    assert len(claim(conn, limit=10)) == 1
    assert violations(conn) == {}


def test_waiting_jobs_do_not_go_behind_the_backlog_of_others(conn: Connection) -> None:
    """Each would wait for all of it. A claim that begins where the last one has ended sees them too."""
    tamed, other = make_tenant(conn), make_tenant(conn)
    call(conn, "set_tenant_limit", tenant_id=tamed, job_kind=KIND, settings={"max_running": 1})
    for tenant, count in ((tamed, 4), (other, 40)):
        for _ in range(count):
            enqueue(conn, tenant_id=tenant)
    floor = None
    for _ in range(4):
        claimed = [claim_one(conn, floor=floor) for _ in range(3)]
        assert [row["tenant_id"] for row in claimed] == [tamed, other, other]
        floor = Jsonb({KIND: {str(claimed[0]["priority"]): claimed[-1]["available_at"].isoformat()}})
        for row in claimed:
            finish(conn, row)
    assert claim_one(conn, floor=floor)["tenant_id"] == other


def test_limits_let_as_many_run_as_they_say_however_the_runs_end(conn: Connection) -> None:
    """A slot that stays empty once would stay so for ever."""
    make_kind(conn, KIND, max_running_per_tenant=3)
    enqueue_many(conn, KIND, 60)
    running = claim(conn, limit=10)
    while len(running) == 3:
        count = 1 + running[0]["id"] % 3
        call(conn, "finish_jobs", job_ids=ids(running[:count]), lease_nos=[row["lease_no"] for row in running[:count]])
        enqueue(conn) if running[0]["id"] < 30 else None
        running = running[count:] + claim(conn, limit=10)
    assert value(conn, "select count(*) from mdm.aa_job where status = 'pending'") == 0
    assert violations(conn) == {}


def test_limit_that_is_raised_or_taken_away_lets_others_run(conn: Connection) -> None:
    make_kind(conn, KIND, max_running_per_tenant=1)
    enqueue_many(conn, KIND, 30)
    assert len(claim(conn, limit=50)) == 1
    assert claim(conn, limit=50) == []
    make_kind(conn, KIND, max_running_per_tenant=5)
    assert len(claim(conn, limit=50)) == 4
    make_kind(conn, KIND, max_running_per_tenant=None)
    assert len(claim(conn, limit=50)) == 25
    assert violations(conn) == {}


def test_limit_that_is_lowered_breaks_no_invariant(conn: Connection) -> None:
    enqueue_many(conn, KIND, 5)
    claimed = claim(conn, limit=4)
    make_kind(conn, KIND, max_running=2, max_running_per_tenant=2)
    assert claim(conn) == []
    assert violations(conn) == {}
    for row in claimed[:2]:
        finish(conn, row)
        assert claim(conn) == []
    finish(conn, claimed[2])
    assert len(claim(conn)) == 1


def test_lock_key_and_limit_together(conn: Connection) -> None:
    """In order for each customer, and two at once for the tenant."""
    make_kind(conn, KIND, max_running_per_tenant=2)
    jobs = {enqueue(conn, lock_key=f"customer:{n % 5}"): n % 5 for n in range(40)}
    done: list[int] = []
    running = claim(conn, limit=10)
    while running:
        assert len(running) <= 2
        finish(conn, running[0])
        done.append(running[0]["id"])
        running = running[1:] + claim(conn, limit=10)
        assert violations(conn) == {}
    assert sorted(done) == sorted(jobs)
    for customer in range(5):
        mine = [job for job in done if jobs[job] == customer]
        assert mine == sorted(mine)


@pytest.mark.parametrize(
    ("setting", "detail"),
    [
        ("max_running", "max_running of its kind is 1"),
        ("max_running_per_tenant", "max_running of its tenant and kind is 1"),
    ],
)
def test_explain_job_names_the_limit(conn: Connection, setting: str, detail: str) -> None:
    call(conn, "announce_runner", runner_id="r", kinds=[KIND])
    make_kind(conn, KIND, **{setting: 1})
    _, second = enqueue(conn), enqueue(conn)
    claim_one(conn)
    assert claim(conn) == []
    told = {row["reason"]: row["detail"] for row in call(conn, "explain_job", job_id=second)}
    assert told["limit reached"] == detail


@pytest.mark.parametrize("value", [0, -1, 1.5, "many"])
@pytest.mark.parametrize("setting", ["max_running", "max_running_per_tenant"])
def test_limit_of_a_kind_is_a_positive_number(conn: Connection, setting: str, value: Any) -> None:
    with pytest.raises(Exception, match="bad setting"):
        make_kind(conn, KIND, **{setting: value})


def test_counts_show_waiting_jobs_as_due(conn: Connection) -> None:
    make_kind(conn, KIND, max_running_per_tenant=1)
    enqueue_many(conn, KIND, 3)
    claim_one(conn)
    assert claim(conn) == []
    found = conn.execute("select due, waiting, later, running from mdm.v_job_counts where job_kind = %s", (KIND,))
    assert found.fetchone() == (2, 2, 0, 1)
    health = conn.execute("select item, value from mdm.v_job_health where subject = %s", (KIND,)).fetchall()
    assert health == [("due", "2"), ("waiting for a lock key or limit", "2"), ("running", "1")]
    assert value(conn, "select count(*) from mdm.job_metrics() where value < 0 or value > 1e9") == 0


def test_waiting_jobs_show_since_when_they_are_due(conn: Connection) -> None:
    make_kind(conn, KIND, max_running_per_tenant=1)
    _, second = enqueue(conn), enqueue(conn)
    [before] = call(conn, "get_job", job_id=second)
    claim_one(conn)
    assert claim(conn) == []
    assert call(conn, "get_job", job_id=second) == [before]
    assert call(conn, "show_job", job_id=second)[0]["available_at"] == before["available_at"]
    assert conn.execute("select event from mdm.v_job_history where job_id = %s", (second,)).fetchall()


def test_cleanup_repairs_missed_wakeups(conn: Connection) -> None:
    """As a server that went down between the end of a run and the next claim would leave it."""
    make_kind(conn, KIND, max_running_per_tenant=1)
    enqueue_many(conn, KIND, 2)
    enqueue(conn, OTHER, lock_key="a")
    enqueue(conn, OTHER, lock_key="a")
    claim(conn, KIND, OTHER, limit=10)
    assert claim(conn, KIND, OTHER, limit=10) == []
    conn.execute("update mdm.aa_job set status = 'done', completed_at = now() where status = 'running'")
    conn.execute("insert into mdm.aa_audit_log (action, object_type, object_id)"
                 " select 'job_done', 'job', id::text from mdm.aa_job where status = 'done'")  # fmt: skip
    assert len(parked(conn)) == 2
    conn.execute("call mdm.cleanup_jobs()")
    assert parked(conn) == []
    assert violations(conn) == {}
    assert len(claim(conn, KIND, OTHER, limit=10)) == 2


def test_failed_job_frees_its_slot_until_it_is_due_again(conn: Connection) -> None:
    make_kind(conn, KIND, max_running=1)
    first, second = enqueue(conn), enqueue(conn)
    fail(conn, claim_one(conn))
    assert ids(claim(conn, limit=10)) == [second]
    conn.execute("update mdm.aa_job set available_at = clock_timestamp() where id = %s", (first,))
    assert claim(conn, limit=10) == []


@pytest.mark.parametrize("setting", ["max_running", "max_running_per_tenant"])
def test_urgent_job_takes_the_next_free_slot_whatever_the_floor(conn, setting):
    make_kind(conn, KIND, **{setting: 1})
    enqueue_many(conn, KIND, 5)
    running = claim_one(conn)
    floor = Jsonb({KIND: {str(running["priority"]): running["available_at"].isoformat()}})
    assert claim(conn, floor=floor) == []
    urgent = enqueue(conn, priority=1)
    finish(conn, running)
    assert ids(claim(conn, floor=floor)) == [urgent]


def test_cancelled_job_holds_a_limit_that_was_set_after_its_claim(conn):
    call(conn, "announce_runner", runner_id="w1", kinds=[KIND])
    conn.execute("select mdm.sync_holds('w1', '{}')")
    _, second = enqueue(conn), enqueue(conn)
    running = claim_one(conn)
    make_kind(conn, KIND, max_running=1)
    call(conn, "cancel_job", job_id=running["id"])
    assert claim(conn) == []
    conn.execute("select mdm.sync_holds('w1', array[%s::bigint])", (running["lease_no"],))
    assert ids(claim(conn)) == [second]
