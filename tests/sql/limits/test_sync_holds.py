"""mdm.sync_holds: a cancelled job keeps its lock key and limits until its runner reports that the work has stopped."""

import psycopg
import pytest

from factories.jobs import (
    Connection,
    Row,
    call,
    claim,
    claim_one,
    enqueue,
    ids,
    make_kind,
    make_tenant,
    release,
    value,
    violations,
)
from runnerkit import eventually

KIND = "held"
IS_LIVE = "select expires_at > now() from mdm.aa_job_runner where runner_id = 'w1'"


def sync(conn: Connection, *stopped: Row, runner: str = "w1", stuck: tuple[int, ...] = ()) -> list[int]:
    call(conn, "announce_runner", runner_id=runner, kinds=[KIND])
    leases = [row["lease_no"] for row in stopped]
    return call(conn, "sync_holds", runner_id=runner, stopped_lease_nos=leases, stuck_job_ids=list(stuck))[0][
        "sync_holds"
    ]


@pytest.fixture(params=["lock_key", "max_running", "max_running_per_tenant"])
def running(conn: Connection, request: pytest.FixtureRequest) -> Row:
    """A running job, with another that has to wait for it."""
    by_key = request.param == "lock_key"
    make_kind(conn, KIND, **({} if by_key else {request.param: 1}))
    for _ in range(2):
        enqueue(conn, KIND, lock_key="k" if by_key else None)
    return claim_one(conn, KIND)


@pytest.mark.parametrize("end", ["stopped", "signed off", "silent", "expired"])
def test_cancelled_job_blocks_the_next_until_its_work_has_stopped(conn: Connection, running: Row, end: str) -> None:
    assert sync(conn) == []
    call(conn, "stop_job", job_id=running["id"])
    assert sync(conn, running, runner="another") == []
    assert sync(conn) == [running["lease_no"]]
    assert (claim(conn, KIND), violations(conn)) == ([], {})
    explained = {row["reason"]: row["detail"] for row in call(conn, "explain_job", job_id=running["id"] + 1)}
    assert "limit reached" in explained or f"job {running['id']} " in explained["lock key taken"]
    if end == "stopped":
        assert sync(conn, running) == []
    elif end == "signed off":
        call(conn, "announce_runner", runner_id="w1", kinds=[])
        assert value(conn, "select kinds from mdm.aa_job_runner where runner_id = 'w1'") == []
        eventually(lambda: not value(conn, IS_LIVE), seconds=30)
    elif end == "silent":
        conn.execute("update mdm.aa_job_runner set seen_at = now() - interval '90 seconds'")
    else:
        conn.execute("update mdm.aa_job_runner set expires_at = now()")
    assert len(claim(conn, KIND, worker_id="w2")) == 1


@pytest.mark.parametrize("limit", ["max_running_per_lock_key", "max_running_per_tenant"])
def test_hold_of_another_tenant_neither_blocks_a_job_nor_is_blamed(conn: Connection, limit: str) -> None:
    make_kind(conn, KIND, **{limit: 1})
    key = "k" if limit == "max_running_per_lock_key" else None
    theirs = enqueue(conn, KIND, tenant_id=make_tenant(conn), lock_key=key)
    claim_one(conn, KIND)
    sync(conn)
    call(conn, "stop_job", job_id=theirs)
    tenant = make_tenant(conn)
    first, second = (enqueue(conn, KIND, tenant_id=tenant, lock_key=key) for _ in range(2))
    assert ids(claim(conn, KIND, limit=2)) == [first]
    blockers = "select array_agg(distinct o.blocker_id) from mdm.aa_job j, mdm._limit_obstacles(j) o where j.id = %s"
    assert value(conn, blockers, second) == [first]


def test_worker_that_never_syncs_gets_no_hold(conn: Connection, running: Row) -> None:
    call(conn, "announce_runner", runner_id="w1", kinds=[KIND])
    call(conn, "stop_job", job_id=running["id"])
    assert len(claim(conn, KIND)) == 1


def test_discarding_the_job_does_not_end_its_hold(conn: Connection, running: Row) -> None:
    sync(conn)
    call(conn, "stop_job", job_id=running["id"])
    call(conn, "discard_job", job_id=running["id"])
    assert claim(conn, KIND) == []
    sync(conn, running)
    assert len(claim(conn, KIND)) == 1


def test_stuck_job_is_held_beyond_its_release(conn: Connection, running: Row) -> None:
    assert sync(conn, runner="another", stuck=(running["id"],)) == []
    assert sync(conn, stuck=(running["id"],)) == [running["lease_no"]]
    release(conn, running)
    assert claim(conn, KIND) == []
    sync(conn, running)
    assert len(claim(conn, KIND)) == 1


def test_null_is_refused(conn: Connection) -> None:
    with pytest.raises(psycopg.Error) as raised:
        call(conn, "sync_holds", runner_id="w1", stopped_lease_nos=None)
    assert raised.value.sqlstate == "MJ005"
