"""stop_jobs: many open jobs by filter, dry run by default: the answer to a flood."""

from __future__ import annotations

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
    make_tenant,
    refused,
    snapshot,
    status,
    statuses,
)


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
