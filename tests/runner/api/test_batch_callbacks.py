"""A callback that cannot see the failures of its batch does not run after them."""

import pytest

from factories.jobs import call, make_kind, value
from jobrunner import Jobs, PermanentError
from jobrunner.testing import run_due


class Move:
    """A batch that copies two files, of which one is broken, and then deletes the originals."""

    def __init__(self, conn, callback=None):
        self.conn, self.jobs = conn, Jobs()
        self.broken, self.deleted = {"b"}, []

        @self.jobs.handler
        def copy(name: str):
            if name in self.broken:
                raise PermanentError("unreadable")

        def delete(job, folder: str):
            self.deleted.append(folder)

        self.callback = self.jobs.handler("delete")(callback or delete)
        make_kind(conn, "copy")
        make_kind(conn, "delete")
        then = {"job_kind": "delete", "payload": {"folder": "in"}, "idempotency_key": "in"}
        self.callback_id = self.jobs.enqueue_batch(conn, [copy.new("a"), copy.new("b")], then=then)
        self.member_id = value(conn, "select id from mdm.aa_job where payload ->> 'name' = 'b'")

    def run(self):
        with self.conn.transaction():
            run_due(self.conn, self.jobs, raise_errors=False)
        return self.jobs.status(self.conn, self.callback_id)

    def act(self, verb, job_id):
        call(self.conn, f"{verb}_job", job_id=job_id)


@pytest.mark.parametrize("ending", ["dead", "cancelled"])
def test_callback_runs_after_its_members_and_itself_are_replayed(conn, ending):
    move = Move(conn)
    if ending == "cancelled":
        move.act("stop", move.member_id)
    refused = move.run()
    assert (refused.status, refused.attempts, move.deleted) == ("dlq", 1, [])
    assert f"did not succeed (1 {ending}" in refused.last_error
    assert "Replay them, and then this job" in refused.last_error

    move.act("replay", move.callback_id)
    assert (move.run().status, move.deleted) == ("dlq", [])
    move.broken.clear()
    move.act("replay", move.member_id)
    move.act("replay", move.callback_id)
    assert (move.run().status, move.deleted) == ("done", ["in"])


@pytest.mark.parametrize("is_closed", [False, True])
def test_callback_is_enqueued_by_hand_after_a_discard(conn, is_closed):
    move = Move(conn)
    if is_closed:
        move.run()
    move.act("discard", move.member_id)
    if is_closed:
        move.act("replay", move.callback_id)
    error = move.run().last_error
    assert "(1 deleted). A deleted job cannot be replayed, so copy its payload without `batch`" in error
    assert "discard this job, and enqueue it yourself" in error
    assert move.deleted == []

    move.act("discard", move.callback_id)
    move.callback.options(key="in").enqueue(conn, "in")
    move.run()
    assert move.deleted == ["in"]


def test_callback_runs_once_it_has_the_parameter(conn):
    move = Move(conn)
    move.act("stop", move.member_id)
    move.run()
    move.jobs = Jobs()
    move.jobs.handler("delete")(lambda folder, batch: batch["failed"])
    move.act("replay", move.callback_id)
    assert move.run().result == 1


@pytest.mark.parametrize(
    "callback",
    [
        lambda folder, batch=None: batch["dlq"],
        lambda **payload: payload["batch"]["dlq"],
        lambda job: job.payload["batch"]["dlq"],
    ],
    ids=["parameter", "kwargs", "job"],
)
def test_callback_that_gets_the_counts_runs_after_failures(conn, callback):
    assert Move(conn, callback).run().result == 1
