"""An addressed signal meets the opening, closing and purging of a plain wait."""

import pytest

from factories.jobs import call, claim_one, fail, value
from factories.waits import brief, continue_job, resolve, resume, send, send_to, start_parent, wait

PLAIN = {"signal": "review"}


@pytest.fixture
def parent(conn):
    return start_parent(conn)


def test_signal_commits_after_a_successor_has_begun_to_wait(conn, other, parent):
    send_to(other, parent, "yes")
    continue_job(conn, parent)
    wait(conn, claim_one(conn, "parent"), PLAIN)
    assert resolve(conn) == 0
    other.commit()
    assert brief(resume(conn)[1]) == ["yes"]


def test_wait_commits_after_the_event_of_its_signal_was_taken(conn, other, no_wait, parent):
    wait(other, parent, PLAIN)
    send_to(no_wait, parent, "yes")
    assert resolve(no_wait) == 0
    other.commit()
    assert brief(resume(conn)[1]) == ["yes"]


def test_earlier_signal_that_commits_after_the_wait_has_ended_changes_no_replay(conn, other, no_wait, parent):
    wait(conn, parent, PLAIN)
    send_to(other, parent, "yes")
    send(conn, "review", "no")
    assert resolve(no_wait) == 1
    other.commit()
    fail(conn, resume(conn)[0], retryable=False)
    call(conn, "replay_job", job_id=parent["id"])
    assert brief(resume(conn)[1]) == ["no"]


def test_correction_that_commits_after_the_delivery_counts_for_an_open_wait(conn, other, no_wait, parent):
    wait(conn, parent, PLAIN, {"signal": "last"})
    send_to(conn, parent, "typo")
    send_to(other, parent, "yes", replace=True)
    assert resolve(no_wait) == 0
    other.commit()
    send(conn, "last", 1)
    assert brief(resume(conn)[1]) == ["yes", 1]


def test_purge_leaves_the_signal_while_the_wait_is_being_closed(conn, other, no_wait, parent):
    wait(conn, parent, PLAIN)
    send(conn, "review", "no")
    assert resolve(other) == 1
    send_to(conn, parent, "yes", keep="0 seconds")
    assert value(no_wait, "select mdm._purge_signals(10)") == 0
    other.commit()
    assert value(no_wait, "select mdm._purge_signals(10)") == 1
    fail(conn, resume(conn)[0], retryable=False)
    call(conn, "replay_job", job_id=parent["id"])
    assert brief(resume(conn)[1]) == ["no"]


def test_first_of_two_senders_replaces_a_signal_from_before_the_upgrade(conn, overlap, parent):
    wait(conn, parent, PLAIN)
    send_to(conn, parent, "stale")
    conn.execute("update mdm.aa_job_signal set job_id = null")
    assert not overlap(lambda early: send_to(early, parent, "first"), lambda late: send_to(late, parent, "second"))
    assert brief(resume(conn)[1]) == ["first"]
