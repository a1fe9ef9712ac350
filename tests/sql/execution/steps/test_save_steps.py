"""save_steps and get_step, and a step that races with the end of its job."""

from collections.abc import Callable
from typing import Any

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import (
    KIND,
    Connection,
    Row,
    call,
    claim,
    claim_one,
    enqueue,
    enqueue_many,
    finish,
    refused,
    release,
    value,
)
from planner.life import leases
from sessions import background, sqlstate, wait_until_blocked


def save(conn: Connection, batch: list[Row], *steps: object) -> list[int]:
    return [row["save_steps"] for row in call(conn, "save_steps", **leases(batch), steps=list(map(Jsonb, steps)))]


def get(conn: Connection, claimed: Row, name: str) -> Any:
    return value(conn, "select mdm.get_step(%s, %s, %s)", claimed["id"], claimed["lease_no"], name)


def test_save_steps_stores_and_replaces_the_steps_of_each_job(conn: Connection) -> None:
    enqueue_many(conn, KIND, 2)
    one, two = claim(conn, limit=2)
    assert save(conn, [two, one], {"a": 2, "b": [2]}, {"a": 1}) == [one["id"], two["id"]]
    assert save(conn, [two, two], {"a": 3}, {"a": 4}) == [two["id"]]
    assert [get(conn, claimed, name) for claimed in (one, two) for name in "ab"] == [1, None, 4, [2]]


def test_lost_lease_neither_saves_nor_reads(conn: Connection) -> None:
    enqueue(conn)
    lost = claim_one(conn)
    release(conn, lost)
    assert save(conn, [lost], {"a": "lost"}) == []
    held = claim_one(conn)
    save(conn, [held, lost], {"a": "held"}, {"a": "lost"})
    assert get(conn, held, "a") == "held"
    with refused("MJ001"):
        get(conn, lost, "a")


@pytest.mark.parametrize("bad", [[], [[1]], [{"": 1}], [{"attempt 1": 1}]])
def test_save_steps_stores_nothing_if_one_element_is_invalid(conn: Connection, bad: list[object]) -> None:
    enqueue_many(conn, KIND, 2)
    batch = claim(conn, limit=2)
    with refused("MJ005"):
        save(conn, batch, {"a": 1}, *bad)
    assert get(conn, batch[0], "a") is None


def test_late_heartbeat_does_not_overwrite_final_progress(conn: Connection, connect: Callable[..., Connection]) -> None:
    enqueue(conn)
    claimed = claim_one(conn)
    worker, heartbeat = connect(), connect()
    step = {"job_id": claimed["id"], "lease_no": claimed["lease_no"], "name": "progress"}
    with worker.transaction():
        call(worker, "save_step", **step, value={"done": 100})
        late = background(lambda: call(heartbeat, "save_step", **step, value={"done": 50}))
        wait_until_blocked(conn, heartbeat, late)
        finish(worker, claimed)
    assert sqlstate(late) == "MJ001"
    assert value(conn, "select progress from mdm.get_job(%s)", claimed["id"]) == {"done": 100}
