"""Priorities are stored and ordered as given, however many distinct values there are."""

from datetime import UTC, datetime

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import KIND, Connection, call, claim, enqueue, ids, job, make_kind, make_tenant


@pytest.mark.parametrize("key", [None, "k"])
def test_priority_is_stored_as_given(conn: Connection, key: str | None) -> None:
    assert job(conn, enqueue(conn, priority=123_456, idempotency_key=key))["priority"] == 123_456
    assert job(conn, enqueue(conn, priority=-98_765, idempotency_key=key, on_conflict="update"))["priority"] == -98_765
    [made] = call(conn, "enqueue_jobs", jobs=Jsonb([{"job_kind": KIND, "priority": 2**31 - 1}]))
    assert job(conn, made["job_id"])["priority"] == 2**31 - 1
    make_kind(conn, KIND, priority=7777)
    assert job(conn, enqueue(conn))["priority"] == 7777


def test_close_priorities_keep_their_order(conn: Connection) -> None:
    second, first = enqueue(conn, priority=1049), enqueue(conn, priority=1001)
    assert ids(claim(conn) + claim(conn)) == [first, second]


@pytest.mark.parametrize("bound", [False, True])
def test_due_jobs_are_found_behind_more_priorities_than_are_probed(conn: Connection, bound: bool) -> None:
    tenant = make_tenant(conn)
    later = {"job_kind": KIND, "tenant_id": str(tenant), "available_at": "2100-01-01T00:00:00Z"}
    call(conn, "enqueue_jobs", jobs=Jsonb([{**later, "priority": n} for n in range(1200)]))
    oldest = datetime(2020, 1, 1, tzinfo=UTC)
    last = enqueue(conn, tenant_id=tenant, priority=1150, available_at=oldest)
    due = [enqueue(conn, tenant_id=tenant, priority=n) for n in (5, 1100, 1101)]

    [counts] = [row for row in call(conn, "job_overview", limit=5000) if row["job_kind"] == KIND]
    assert (counts["due"], counts["later"]) == (4, 1200)
    assert call(conn, "oldest_due", job_kind=KIND) == [{"oldest_due": oldest}]
    claims = [ids(claim(conn, limit=2, tenant_ids=[tenant] if bound else None)) for _ in range(3)]
    assert claims == [due[:2], [due[2], last], []]
