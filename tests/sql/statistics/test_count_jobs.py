"""count_jobs: what the views count, from partial indexes only."""

import pytest

from factories.jobs import Connection, call, enqueue, make_job, refused, value
from factories.waits import resolve, send, start_parent, wait

PLACES = ("due", "later", "running", "done", "failed", "dlq", "restless")


def count(conn: Connection, place: str, job_kind: str = "reindex") -> int:
    return int(value(conn, "select mdm.count_jobs(%s, %s)", job_kind, place))


@pytest.mark.parametrize("place", PLACES)
def test_count_jobs_counts_each_place_of_its_kind(conn: Connection, place: str) -> None:
    for state in ("done", "failed", "dlq", "running"):
        make_job(conn, state)
    make_job(conn, "dlq", "index_sync")
    enqueue(conn)
    enqueue(conn, available_at="2100-01-01T00:00:00Z")
    restless = enqueue(conn, available_at="2100-01-01T00:00:00Z")
    assert count(conn, "restless") == 0
    conn.execute("update mdm.aa_job set releases = 11 where id = %s", (restless,))
    wanted = dict.fromkeys(PLACES, 1) | {"later": 2}
    assert count(conn, place) == wanted[place]
    assert count(conn, place, "index_sync") == int(place == "dlq")
    assert count(conn, place, "nope") == 0


@pytest.mark.parametrize("place", PLACES[:-1])
def test_count_jobs_counts_up_to_a_limit(conn: Connection, place: str) -> None:
    for _ in range(3):
        if place == "later":
            enqueue(conn, available_at="2100-01-01T00:00:00Z")
        else:
            make_job(conn, {"due": "pending"}.get(place, place))
    counted = [value(conn, "select mdm.count_jobs('reindex', %s, %s)", place, limit) for limit in (2, 3, 4, None)]
    assert counted == [2, 3, 3, 3]


@pytest.mark.parametrize("place", ["pending", "", None])
def test_count_jobs_refuses_an_unknown_place(conn: Connection, place: str | None) -> None:
    with refused("MJ005"):
        call(conn, "count_jobs", job_kind="reindex", place=place)


def test_waiting_job_is_resumable_from_its_signal_until_it_is_due(conn: Connection) -> None:
    wait(conn, start_parent(conn), {"signal": "paid"})
    resolve(conn)
    assert count(conn, "resumable", "parent") == 0
    send(conn, "paid")
    assert [count(conn, "resumable", kind) for kind in ("parent", "reindex")] == [1, 0]
    resolve(conn)
    assert [count(conn, place, "parent") for place in ("resumable", "due")] == [0, 1]
