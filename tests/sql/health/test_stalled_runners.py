"""A runner's report that it cannot record outcomes is a warning for as long as it holds and the runner lives."""

from factories.jobs import call, rows
from factories.runners import announce

INCIDENTS = "select amount, summary, since from mdm.job_incidents() where name = 'stalled_runner'"


def test_stall_is_a_warning_until_the_runner_takes_it_back(conn):
    announce(conn, "w1")
    assert rows(conn, INCIDENTS) == []
    call(conn, "report_stall", runner_id="w1", stalled=True)
    first = conn.execute(INCIDENTS).fetchall()
    assert [each[:2] for each in first] == [(1, "Runner w1 cannot record outcomes")]
    call(conn, "report_stall", runner_id="w1", stalled=True)
    assert conn.execute(INCIDENTS).fetchall() == first
    call(conn, "report_stall", runner_id="w1", stalled=False)
    assert rows(conn, INCIDENTS) == []


def test_stall_of_a_runner_that_has_died_is_no_warning(conn):
    announce(conn, "w1")
    call(conn, "report_stall", runner_id="w1", stalled=True)
    conn.execute("update mdm.aa_job_runner set seen_at = now() - interval '1 hour'")
    assert rows(conn, INCIDENTS) == []
