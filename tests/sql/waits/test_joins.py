"""A wait that joins the job of an earlier wait, also while that job ends, continues or is deleted."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, claim, claim_one, finish, refused, value, violations
from factories.waits import CHILD, brief, finish_with, open_wait, resolve, resume, start_parent
from sessions import background, result, wait_until_blocked

JOINING = {**CHILD, "joins": {"wait": "first", "index": 1}}


@pytest.fixture
def family(conn):
    """A running parent, and the running child that its first wait has left unfinished."""
    open_wait(conn, start_parent(conn), CHILD, CHILD, {"signal": "unsent"}, until="first")
    winner, loser = sorted(claim(conn, limit=2), key=lambda each: each["id"])
    finish(conn, winner)
    return resume(conn)[0], loser


def test_wait_joins_one_job_and_enqueues_another(conn, connect, family):
    parent, loser = family
    open_wait(connect(role="mdm_worker"), parent, CHILD, JOINING, name="rest")
    [new] = claim(conn, limit=5)
    finish_with(conn, new, "new")
    assert resolve(conn) == 0
    finish_with(conn, loser, "joined")
    assert brief(resume(conn, "rest")[1]) == ["new", "joined"]
    assert violations(conn) == {}


@pytest.mark.parametrize(
    "joins",
    [None, "first", {"wait": "first"}, {"wait": "other", "index": 0}]
    + [{"wait": "first", "index": index} for index in (2, 3, -1, 0.5, "x", 10**20)],
    ids=str,
)
def test_only_a_job_of_an_earlier_wait_can_be_joined(conn, family, joins):
    with refused("MJ005"):
        open_wait(conn, family[0], {**CHILD, "joins": joins}, name="rest")


def test_end_that_does_not_see_the_new_wait_ends_it(conn, connect, family):
    parent, loser = family
    worker = connect(autocommit=False)
    finish_with(worker, loser, "joined")
    open_wait(conn, parent, JOINING, name="rest")
    assert resolve(conn) == 0
    worker.commit()
    assert brief(resume(conn, "rest")[1]) == ["joined"]


@pytest.mark.parametrize("other", ["purge", "successor"])
@pytest.mark.parametrize("is_join_first", [True, False])
def test_joined_job_keeps_its_result_beside_another_transaction(conn, connect, family, other, is_join_first):
    parent, loser = family

    def join(connection):
        open_wait(connection, parent, JOINING, name="rest")

    def purge(connection):
        connection.execute("select from mdm.aa_job where id = %s for update", [loser["id"]])
        value(connection, "select mdm._delete_jobs(array[%s::bigint], 'test', null)", loser["id"])

    def go_on(connection):
        call(connection, "continue_job", job_id=loser["id"], lease_no=loser["lease_no"], job=Jsonb(CHILD))
        finish(connection, loser)

    if other == "purge":
        finish_with(conn, loser, "joined")
    act = purge if other == "purge" else go_on
    first, second = (join, act) if is_join_first else (act, join)
    early, late = connect(autocommit=False), connect(autocommit=False)
    first(early)
    waiting = background(second, late)
    wait_until_blocked(conn, late, waiting)
    early.commit()
    result(waiting)
    late.commit()
    if other == "successor":
        finish_with(conn, claim_one(conn), "joined")
    assert brief(resume(conn, "rest")[1]) == ["joined"]
