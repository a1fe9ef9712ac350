"""search_jobs finds jobs by key or payload, within a time budget, and never by a hidden value."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from psycopg.types.json import Jsonb

from factories.dashboard import bind, enqueue_batch
from factories.jobs import Connection, age, call, enqueue, enqueue_many, make_job, make_kind, make_tenant, refused, rows


def search(conn: Connection, job_filter: Any, limit: int = 50, before: Any = None, budget: str = "1 min") -> list[Any]:
    query = "select * from mdm.search_jobs(%s, %s, %s, %s)"
    return rows(conn, query, Jsonb(job_filter), limit, before and Jsonb(before), budget)


def found(conn: Connection, **job_filter: Any) -> list[int]:
    return [row["job_id"] for row in search(conn, job_filter)]


def test_search_finds_jobs_by_key_and_payload(conn: Connection) -> None:
    keyed = make_job(conn, "done", idempotency_key="order-4711")["id"]
    of_acme = enqueue(conn, "index_sync", idempotency_key="order-4711", tenant_id=make_tenant(conn, "Acme"))
    locked = enqueue(conn, lock_key="order:4711")
    number = enqueue(conn, payload={"order": 4711, "paid": True})
    string = enqueue(conn, payload={"order": "4711"})
    nested = enqueue(conn, payload={"lines": [{"order": 4711}]})
    enqueue(conn, payload={"order": 47110, "4711": None})

    assert found(conn, idempotency_key="order-4711") == [of_acme, keyed]
    assert found(conn, idempotency_key="order-4711", status="done") == [keyed]
    assert found(conn, idempotency_key="order-4711", tenant="Acme") == [of_acme]
    assert found(conn, lock_key="order:4711") == [locked]
    assert found(conn, payload={"order": 4711}) == [string, number]
    assert found(conn, payload={"order": "4711", "paid": True}) == [number]
    assert found(conn, payload={"lines.0.order": 4711}) == [nested]
    assert found(conn, text="4711") == [nested, string, number, locked, of_acme, keyed]
    assert found(conn, text="%") == found(conn, text="04711") == []


def test_search_never_matches_a_redacted_value(conn: Connection) -> None:
    make_kind(conn, "reindex", redact=["token", "Card"])
    deep: Any = "bottom"
    for _ in range(35):
        deep = {"a": deep}
    job_id = enqueue(
        conn, payload={"TOKEN": "s3", "user": {"token": "s3"}, "card": {"no": 42}, "id": 7, "zzzzzz": deep}
    )
    guesses = {"TOKEN": "s3", "user.token": "s3", "card.no": "42", "user": '{"token": "s3"}'}
    for path, guess in (guesses | {"zzzzzz" + ".a" * 35: "bottom"}).items():
        assert found(conn, payload={path: guess}) == found(conn, text=guess) == [], path
    assert found(conn, payload={"id": 7}) == found(conn, text="7") == [job_id]
    assert "s3" not in search(conn, {})[0]["arguments"]


def test_search_hides_other_tenants(conn: Connection, connect: Callable[..., Connection]) -> None:
    ours, theirs = make_tenant(conn), make_tenant(conn)
    mine, *_ = (enqueue(conn, payload={"n": 1}, idempotency_key="k", tenant_id=t) for t in (ours, theirs, None))
    batch = enqueue_batch(conn, 1100)
    bind(conn, "test_mdm_monitor", ours)
    monitor = connect(role="mdm_monitor")
    assert found(monitor, idempotency_key="k") == found(monitor, text="1") == [mine]
    assert search(monitor, {"batch": batch}, budget="0") == []


@pytest.mark.quick(every=2)
@pytest.mark.parametrize("state", [{}, {"status": "pending"}])
def test_search_continues_where_its_time_ran_out(conn: Connection, state: dict[str, str]) -> None:
    wanted = []
    for _ in range(3):
        wanted.append(enqueue(conn, payload={"n": 1}))
        enqueue_many(conn, "reindex", 800)
    job_filter = {"text": "1", **state}
    page = search(conn, job_filter, budget="0")
    assert page[-1]["job_id"] is None
    seen = list(page)
    while page and page[-1]["job_id"] is None:
        page = search(conn, job_filter, before=page[-1]["key"], budget="0")
        seen += page
    assert sorted(row["job_id"] for row in seen if row["job_id"]) == wanted


def test_search_finds_an_old_idempotency_key_without_scanning(conn: Connection) -> None:
    job_id = enqueue(conn, idempotency_key="old")
    enqueue_many(conn, "reindex", 1200)
    assert [row["job_id"] for row in search(conn, {"idempotency_key": "old"}, budget="0")] == [job_id]


def test_search_lists_a_batch_past_its_deleted_jobs(conn: Connection) -> None:
    batch = enqueue_batch(conn, 1200)
    conn.execute("delete from mdm.aa_job where id > %s", (batch + 2,))
    enqueue(conn)
    assert found(conn, batch=batch) == [batch + 2, batch + 1]


def test_search_lists_delayed_jobs_behind_a_backlog(conn: Connection) -> None:
    enqueue_many(conn, "reindex", 1200)
    last, first = (enqueue(conn, available_at=f"{year}-01-01Z") for year in (2200, 2100))
    [row] = search(conn, {"delayed": True}, limit=1, budget="0")
    [following] = search(conn, {"delayed": True}, before=row["key"])
    assert (row["job_id"], following["job_id"]) == (first, last)


def test_search_filters_by_completion_time(conn: Connection) -> None:
    _, second, third = (make_job(conn, "done") for _ in range(3))
    after, before = second["completed_at"].isoformat(), third["completed_at"].isoformat()
    assert found(conn, status="done", completed_after=after, completed_before=before) == [second["id"]]


def test_search_returns_arguments_and_duration(conn: Connection) -> None:
    age(conn, make_job(conn, "running", payload={"n": 1})["id"], by=timedelta(hours=1))
    enqueue(conn, payload={"text": "x" * 500})
    enqueue(conn, payload={"text": "x" * 50_000})
    large, long, running = call(conn, "search_jobs")
    assert (large["arguments"], large["duration"]) == ("[large payload]", None)
    assert (len(long["arguments"]), long["arguments"][-1]) == (200, "…")
    assert (running["arguments"], running["duration"] // timedelta(hours=1)) == ('{"n": 1}', 1)


def test_search_rejects_invalid_arguments(conn: Connection) -> None:
    filters = [{"key": 1}, {"text": ""}, {"lock_key": None}, {"batch": "x"}, {"payload": 1}, {"payload": {"a": [1]}}]
    for job_filter in [*filters, {"delayed": False}]:
        with refused("MJ005"):
            search(conn, job_filter)
    for options in ({"limit": 0}, {"budget": "1 hour"}, {"before": [0, "never", 1]}):
        with refused("MJ005"):
            search(conn, {}, **options)


def test_jobs_of_a_small_tenant_are_found_at_once(conn: Connection, connect: Callable[..., Connection]) -> None:
    acme, monitor = make_tenant(conn, "Acme"), connect(user="test_mdm_monitor")
    job_ids = [make_job(conn, state, tenant_id=acme)["id"] for state in ("done", "done", "dlq", "running", "pending")]
    conn.execute("update mdm.aa_job set completed_at = clock_timestamp() where id = %s", (job_ids[0],))
    enqueue_many(conn, "reindex", 1100)
    for terms, expected in (({}, job_ids[::-1]), ({"status": "done"}, job_ids[:2])):
        [first] = search(monitor, {"tenant": "Acme", **terms}, limit=1, budget="0")
        others = search(monitor, {"tenant": "Acme", **terms}, before=first["key"], budget="0")
        assert [row["job_id"] for row in (first, *others)] == expected
    bind(conn, "test_mdm_monitor", make_tenant(conn, "Other"))
    assert search(monitor, {"tenant_id": str(acme)}, limit=1) == []
