"""_update_pending: a row that is not pending is neither written nor left locked."""

from collections.abc import Callable

import pytest

from factories.jobs import Connection, make_job, snapshot, value

CALL = """select mdm._update_pending(%s, '{"new": 1}', 1, null, null, null, null, null)"""


@pytest.mark.parametrize("state", ["running", "done", "failed", "dlq"])
def test_update_pending_neither_changes_nor_locks_a_job_in_another_state(
    conn: Connection, connect: Callable[..., Connection], state: str
) -> None:
    job_id = make_job(conn, state)["id"]
    before = snapshot(conn)
    producer = connect(autocommit=False)
    assert value(producer, CALL, job_id) is False
    assert conn.execute("select 1 from mdm.aa_job for update nowait").fetchall() == [(1,)]
    producer.commit()
    assert snapshot(conn) == before


@pytest.mark.parametrize("job_id", [None, -1])
def test_update_pending_returns_false_for_a_missing_job(conn: Connection, job_id: int | None) -> None:
    assert value(conn, CALL, job_id) is False
