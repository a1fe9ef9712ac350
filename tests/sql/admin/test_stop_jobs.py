"""stop_jobs: many open jobs by filter, dry run by default: the answer to a flood."""

from collections.abc import Callable
from typing import Any

import pytest

from factories.jobs import (
    Connection,
    audit,
    call,
    claim_one,
    enqueue,
    enqueue_many,
    heard,
    make_job,
    make_kind,
    make_tenant,
    refused,
    snapshot,
    status,
    statuses,
    value,
)
from factories.waits import start_parent, wait


def outcomes(conn: Connection, job_filter: Any, **parameters: Any) -> dict[int, str]:
    return {row["job_id"]: row["outcome"] for row in call(conn, "stop_jobs", filter=job_filter, **parameters)}


def test_stop_jobs_is_a_dry_run_unless_told_otherwise(conn: Connection) -> None:
    running = make_job(conn, "running")["id"]
    pending = enqueue(conn)
    make_job(conn, "dlq", "index_sync")
    before = snapshot(conn)
    for dry in ({}, {"dry_run": None}, {"dry_run": True}):
        assert outcomes(conn, {"all": True}, **dry) == dict.fromkeys([running, pending], "would_stop")
    assert snapshot(conn) == before
    assert outcomes(conn, {"all": True}, dry_run=False, reason="flood") == dict.fromkeys([running, pending], "stopped")
    assert statuses(conn) == {"failed": 2, "dlq": 1}
    assert audit(conn, pending)[-1]["payload"]["reason"] == "flood"


def test_stop_jobs_stops_only_the_given_tenant(conn: Connection) -> None:
    flood, other = make_tenant(conn, "Globex"), make_tenant(conn, "Acme")
    theirs = [enqueue(conn, kind, tenant_id=flood) for kind in ("reindex", "index_sync", "reindex")]
    kept = [enqueue(conn, tenant_id=other), enqueue(conn)]
    assert set(outcomes(conn, {"tenant": "Globex", "job_kind": "reindex"})) == {theirs[0], theirs[2]}
    assert set(outcomes(conn, {"tenant_id": None})) == {kept[1]}
    assert len(outcomes(conn, {"tenant": "Globex"}, limit=2, dry_run=False)) == 2
    assert len(outcomes(conn, {"tenant": "Globex"}, limit=2, dry_run=False)) == 1
    assert outcomes(conn, {"tenant": "Globex"}, dry_run=False) == {}
    assert {status(conn, job_id) for job_id in kept} == {"pending"}


def test_stop_jobs_by_state_and_tells_the_runner(conn: Connection, connect: Callable[..., Connection]) -> None:
    listener = connect()
    listener.execute("listen mdm_jobs")
    enqueue_many(conn, "reindex", 2)
    running = claim_one(conn, worker_id="app/1/a")["id"]
    assert outcomes(conn, {"job_kind": "reindex", "status": "running"}, dry_run=False) == {running: "stopped"}
    assert "stop app/1/a" in heard(conn, listener)


def test_stop_jobs_skips_what_another_session_holds(conn: Connection, connect: Callable[..., Connection]) -> None:
    held, free = enqueue(conn), enqueue(conn)
    other = connect(autocommit=False)
    other.execute("select from mdm.aa_job where id = %s for update", (held,))
    assert outcomes(conn, {"all": True}, dry_run=False) == {free: "stopped"}


@pytest.mark.parametrize(
    ("job_filter", "parameters", "sqlstate", "message"),
    [
        ({}, {}, "MJ006", "empty"),
        ({"status": "pending"}, {}, "MJ006", "empty"),
        ({"status": "done", "all": True}, {}, "MJ005", "status done cannot be stopped"),
        ({"completed_before": "2020-01-01"}, {}, "MJ005", "unknown filter key"),
        ({"all": True}, {"limit": 10_001}, "MJ005", "p_limit"),
    ],
)
def test_stop_jobs_refuses_an_ambiguous_filter(
    conn: Connection, job_filter: Any, parameters: dict[str, Any], sqlstate: str, message: str
) -> None:
    with refused(sqlstate, match=message):
        outcomes(conn, job_filter, **parameters)


def test_stop_jobs_finds_a_tenants_jobs_behind_the_backlog_of_another(conn: Connection) -> None:
    ours, theirs = make_tenant(conn), make_tenant(conn)
    flood = "insert into mdm.aa_job (job_kind, tenant_id, priority, max_attempts) select 'reindex', %s, 1, 1"
    conn.execute(f"{flood} from generate_series(1, 20000)", [theirs])  # as many as one call reads
    job_id = enqueue(conn, tenant_id=ours)
    assert outcomes(conn, {"tenant_id": str(ours)}, limit=1) == {job_id: "would_stop"}


def test_stop_jobs_leaves_what_stop_job_leaves_for_each(conn: Connection, tenant: Any) -> None:
    make_kind(conn, "undo")
    for kind in ("parent", "child", "reindex"):
        make_kind(conn, kind, on_death="undo", react_to_cancel=True)
    make_job(conn, "running", lock_key="a", tenant_id=tenant)
    enqueue(conn, lock_key="a", tenant_id=tenant)
    enqueue(conn, idempotency_key="shared")
    enqueue_many(conn, "reindex", 101)  # more reactions than are enqueued together
    wait(conn, start_parent(conn), {"job_kind": "child"}, {"job_kind": "child"})
    wait(conn, claim_one(conn, "child"), {"job_kind": "reindex"})
    traces = """select array(
        select concat_ws(' ', id, status, last_error) from mdm.aa_job where job_kind <> 'undo'
        union all select payload::text from mdm.aa_job where job_kind = 'undo'
        union all select concat_ws(' ', object_id, tenant_id, payload) from mdm.aa_audit_log where action = 'job_stop'
        union all select concat_ws(' ', job_id, state) from mdm.aa_job_wait
        union all select distinct name from mdm.aa_job_wake_up
        union all select distinct concat_ws(' ', 'event', waiter_id, child_id) from mdm.aa_job_wait_event
        order by 1)"""
    with conn.transaction(force_rollback=True):
        for job_id in outcomes(conn, {"all": True}):
            call(conn, "cancel_job", job_id=job_id, reason="flood")
        one_by_one = value(conn, traces)
    outcomes(conn, {"all": True}, dry_run=False, reason="flood")
    assert value(conn, traces) == one_by_one
    assert statuses(conn) == {"failed": 108, "pending": 108}


@pytest.mark.slow
def test_stop_jobs_finds_a_running_job_of_a_tenant_behind_those_of_others(conn: Connection, tenant: Any) -> None:
    job_id = make_job(conn, "running", tenant_id=tenant)["id"]
    conn.execute(
        """insert into mdm.aa_job (job_kind, priority, max_attempts, attempts, status, lease_no, claimed_by, claimed_at)
           select 'reindex', 100, 1, 1, 'running', 1000000 + g, 'w2', now() - interval '1 minute'
           from generate_series(1, 20000) g"""
    )
    assert outcomes(conn, {"tenant_id": str(tenant)}) == {job_id: "would_stop"}
