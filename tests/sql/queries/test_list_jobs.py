"""list_jobs: jobs in every state, page by page; each page is as cheap as the first (tests/planner)."""

from datetime import timedelta
from typing import Any

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    STATES,
    Connection,
    age,
    call,
    claim_one,
    enqueue,
    enqueue_many,
    job,
    make_job,
    make_tenant,
    refused,
)


def listed(conn: Connection, job_filter: Any = None, **parameters: Any) -> list[int]:
    """The ids of a page; none of its rows may be the one that says where to go on."""
    found = call(conn, "list_jobs", filter=Jsonb(job_filter or {}), **parameters)
    return [row["job_id"] for row in found]


def all_pages(conn: Connection, job_filter: Any, limit: int) -> list[int]:
    """Go from page to page to the end."""
    found: list[int] = []
    before = None
    while page := call(conn, "list_jobs", filter=Jsonb(job_filter), limit=limit, before=before):
        found += [row["job_id"] for row in page]
        before = Jsonb(page[-1]["key"])
    return found


def insert_many(conn, count, completed_at=None):
    """Insert pending jobs, or done ones, without the cost of an enqueue and its audit."""
    conn.execute(
        """insert into mdm.aa_job (job_kind, priority, max_attempts, status, completed_at)
           select 'reindex', 120, 5, %s, %s from generate_series(1, %s)""",
        ("done" if completed_at else "pending", completed_at, count),
    )


def test_list_jobs_has_every_state(conn: Connection) -> None:
    made = {state: make_job(conn, state)["id"] for state in STATES[1:]}
    made["pending"] = make_job(conn, "pending")["id"]
    assert listed(conn) == sorted(made.values(), reverse=True)
    for state, job_id in made.items():
        [row] = call(conn, "list_jobs", filter={"status": state})
        stored = job(conn, job_id)
        at = stored["completed_at"] or stored["claimed_at"] or stored["available_at"]
        assert (row["job_id"], row["status"], row["at"]) == (job_id, state, at)


def test_list_jobs_has_an_order_for_each_state(conn: Connection) -> None:
    late, urgent, first = (
        enqueue(conn, priority=50, available_at="2100-01-01"),
        enqueue(conn, priority=1),
        enqueue(conn, priority=50),
    )
    assert listed(conn, {"status": "pending"}) == [urgent, first, late], "as they will be claimed"
    running = [claim_one(conn)["id"] for _ in range(2)]
    age(conn, running[1], by=timedelta(minutes=1))
    assert listed(conn, {"status": "running"}) == running[::-1], "the longest first"
    dead = [make_job(conn, "dlq", "index_sync")["id"], make_job(conn, "dlq", "gin_backfill")["id"]]
    assert listed(conn, {"status": "dlq"}) == dead[::-1], "the last first, over all kinds"


@pytest.mark.parametrize("state", [None, *STATES])
def test_list_jobs_pages_miss_nothing_and_repeat_nothing(conn: Connection, state: str | None) -> None:
    """Also where many have the same time."""
    for kind in ("reindex", "index_sync"):
        enqueue_many(conn, kind, 7)
    if state not in (None, "pending"):
        conn.execute(
            "update mdm.aa_job set status = %(state)s::mdm.job_status, claimed_at = '2026-01-01Z',"
            " claimed_by = 'w', lease_no = 1,"
            " completed_at = case when %(state)s <> 'running' then '2026-01-01Z'::timestamptz end",
            {"state": state},
        )
    found = all_pages(conn, {"status": state} if state else {}, limit=4)
    assert len(found) == 14
    assert sorted(found) == sorted(set(found))


def test_list_jobs_applies_every_filter(conn: Connection) -> None:
    acme = make_tenant(conn, "Acme")
    ours, theirs = make_job(conn, "dlq", tenant_id=acme)["id"], make_job(conn, "dlq", "index_sync")["id"]
    conn.execute(
        "update mdm.aa_job set last_error = 'no order ' || id, completed_at = '2020-01-01Z' where id = %s", (ours,)
    )
    for job_filter in (
        {"job_kind": "reindex"}, {"tenant": "Acme"}, {"tenant_id": str(acme)}, {"last_error": "order"},
        {"similar_error": "no order 4711"}, {"similar_error": "no order …"}, {"completed_before": "2021-01-01Z"},
    ):  # fmt: skip
        assert listed(conn, job_filter) == listed(conn, {**job_filter, "status": "dlq"}) == [ours], job_filter
    for job_filter in ({"tenant_id": None}, {"tenant": None}, {"completed_after": "2021-01-01Z"}):
        assert listed(conn, {**job_filter, "status": "dlq"}) == [theirs]
    [row] = call(conn, "list_jobs", filter={"tenant": "Acme"})
    assert (row["tenant_id"], row["tenant_name"]) == (acme, "Acme")


def test_list_jobs_of_a_tenant_that_is_pending(conn: Connection) -> None:
    acme = make_tenant(conn, "Acme")
    enqueue_many(conn, "reindex", 5)
    ours = [enqueue(conn, kind, tenant_id=acme) for kind in ("reindex", "index_sync")]
    assert sorted(all_pages(conn, {"status": "pending", "tenant": "Acme"}, limit=1)) == ours


def test_list_jobs_returns_a_cursor_after_scanning_20000_jobs(conn: Connection) -> None:
    wanted = enqueue(conn, "index_sync")
    insert_many(conn, 20_001)
    [row] = call(conn, "list_jobs", filter={"job_kind": "index_sync"})
    assert (row["job_id"], row["status"]) == (None, None)
    assert "20000 jobs looked at" in row["last_error"]
    assert [
        r["job_id"] for r in call(conn, "list_jobs", filter={"job_kind": "index_sync"}, before=Jsonb(row["key"]))
    ] == [wanted]
    assert listed(conn, {"job_kind": "index_sync", "status": "pending"}) == [wanted], "an index knows it"


def test_list_jobs_returns_no_cursor_to_jobs_older_than_the_filter(conn: Connection) -> None:
    insert_many(conn, 20_001, completed_at="2020-01-01Z")
    assert listed(conn, {"status": "done", "job_kind": "reindex", "completed_after": "2021-01-01Z"}) == []


def test_list_jobs_without_a_status_finds_an_old_job_that_completed_recently(conn):
    """Without a status the order is by ID, so reaching a job that completed too early proves nothing."""
    wanted = enqueue(conn, "index_sync")
    conn.execute("update mdm.aa_job set status = 'done', completed_at = now()")
    insert_many(conn, 20_000, completed_at="2020-01-01Z")
    recent = {"completed_after": "2021-01-01Z"}
    [row] = call(conn, "list_jobs", filter=recent)
    assert row["job_id"] is None
    assert [r["job_id"] for r in call(conn, "list_jobs", filter=recent, before=Jsonb(row["key"]))] == [wanted]


@pytest.mark.parametrize(
    ("parameters", "message"),
    [
        ({"filter": {"kind": "reindex"}}, "'kind'"),
        ({"filter": {"all": True}}, "'all'"),
        ({"filter": {"status": "dead"}}, "wrong type"),
        ({"filter": {"tenant": "nobody"}}, "no tenant"),
        ({"filter": Jsonb([])}, "not a JSON object"),
        ({"filter": {}, "limit": 0}, "p_limit"),
        ({"filter": {}, "before": Jsonb([1, "x", 2])}, "invalid p_before"),
        ({"filter": {}, "before": Jsonb(["x"])}, "invalid p_before"),
    ],
)
def test_list_jobs_refuses_an_ambiguous_filter(conn: Connection, parameters: dict[str, Any], message: str) -> None:
    enqueue(conn)  # on an empty table the plan may never read p_before
    with refused("MJ005", match=message):
        call(conn, "list_jobs", **parameters)


def test_list_jobs_works_in_a_read_only_transaction(conn: Connection) -> None:
    job_id = enqueue(conn)
    conn.execute("set default_transaction_read_only = on")
    assert listed(conn) == [job_id]
