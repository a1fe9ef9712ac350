"""Once a wait is decided, nothing says that it needs its signal, even if no runner has closed it yet."""

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import call, value, violations
from factories.waits import brief, open_wait, resume, send, start_parent
from jobrunner import Jobs


def readers(conn, job_id):
    """Return the readers that ask for the signal "review"."""
    tree = call(conn, "job_workflow", job_id=job_id)
    answers = {
        "status": Jobs().status(conn, job_id, follow=True).waiting,
        "job_wait": call(conn, "job_wait", job_id=job_id),
        "waiters": value(conn, "select mdm.find_signal_waiters('review')"),
        "list": call(conn, "list_jobs", filter=Jsonb({"needs_signal": True})),
        "explain": [row for row in call(conn, "explain_job", job_id=job_id) if row["reason"] == "waits for a signal"],
        "tree": [row for row in tree if (row["name"], row["status"]) == ("review", "waiting")],
    }
    return [name for name, answer in answers.items() if answer]


EVERY_READER = ["status", "job_wait", "waiters", "list", "explain", "tree"]


@pytest.fixture
def parent(conn):
    return start_parent(conn)


def pass_deadline(conn):
    conn.execute("update mdm.aa_job_wait set deadline = clock_timestamp()")


def test_deadline_ends_the_wait(conn, parent):
    open_wait(conn, parent, {"signal": "review"}, timeout="1 hour")
    assert readers(conn, parent["id"]) == EVERY_READER
    pass_deadline(conn)
    assert readers(conn, parent["id"]) == []
    assert "wait 'first' has ended" in call(conn, "explain_job", job_id=parent["id"])[0]["detail"]

    send(conn, "review")
    assert call(conn, "job_workflow", job_id=parent["id"])[-1]["status"] == "skipped"
    assert "signal" not in [row["event"] for row in call(conn, "job_timeline", job_id=parent["id"])]
    assert brief(resume(conn)[1]) == ["timeout"]


def test_first_of_several_signals_ends_the_wait(conn, parent):
    open_wait(conn, parent, {"signal": "review"}, {"signal": "withdrawn"}, until="first")
    assert readers(conn, parent["id"]) == EVERY_READER
    send(conn, "withdrawn", "sorry")
    assert readers(conn, parent["id"]) == []
    send(conn, "review")
    assert brief(resume(conn)[1]) == ["pending", "sorry"]


def test_signal_before_the_deadline_counts_however_late_the_wait_is_closed(conn, parent):
    open_wait(conn, parent, {"signal": "review"}, timeout="1 hour")
    send(conn, "review", "yes")
    pass_deadline(conn)
    assert call(conn, "job_workflow", job_id=parent["id"])[-1]["status"] == "done"
    assert brief(resume(conn)[1]) == ["yes"]


def test_run_now_closes_a_wait_that_has_timed_out(conn, parent):
    open_wait(conn, parent, {"signal": "review"}, timeout="1 hour")
    pass_deadline(conn)
    assert value(conn, "select mdm.run_job_now(%s)", parent["id"]) == "due"
    assert violations(conn) == {}
    assert brief(resume(conn)[1]) == ["timeout"]
