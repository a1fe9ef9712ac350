"""Who is told that a schedule has changed, or that a wait may be over."""

import pytest

from factories.jobs import call, claim_one, finish, heard
from factories.waits import CHILD, start_parent, wait


@pytest.mark.parametrize(
    ("hungry", "expected"), [((), ["schedules"]), ((False, True), ["schedules"]), ((False, False), [])]
)
def test_end_of_a_child_notifies_unless_every_runner_polls(conn, connect, hungry, expected):
    wait(conn, start_parent(conn), CHILD)
    child = claim_one(conn)
    for number, each in enumerate(hungry):
        call(conn, "announce_runner", runner_id=f"r{number}", kinds=["other"], hungry=each)
    listener = connect()
    listener.execute("listen mdm_jobs")
    finish(conn, child)
    assert heard(conn, listener) == expected
