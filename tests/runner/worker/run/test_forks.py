"""A process that a handler forks cannot use the job's transaction, and is told what to do instead."""

import multiprocessing

import pytest

from factories.jobs import enqueue, make_kind, statuses, value
from jobrunner.db.forks import FORKED
from jobrunner.execution.attempt import WRITE_IN_CHILD
from runnerkit import drain

pytestmark = [
    pytest.mark.new_sessions,
    pytest.mark.filterwarnings("ignore:.*use of fork\\(\\) may lead to deadlocks:DeprecationWarning"),
]

INSERT = "insert into public.item values (1)"


def in_child(function):
    """Return what the function returns in a forked child, or the text of its error."""
    forking = multiprocessing.get_context("fork")
    answers = forking.SimpleQueue()

    def run():
        try:
            answers.put(function())
        except Exception as error:
            answers.put(str(error))

    child = forking.Process(target=run)
    child.start()
    child.join()
    return answers.get()


@pytest.fixture
def run_job(conn, dsn):
    def run(handler):
        enqueue(conn, make_kind(conn, "forking", max_attempts=1))
        drain(dsn, {"forking": handler})
        assert statuses(conn) == {"done": 1}

    conn.execute("create table public.item (id int)")
    return run


def test_child_is_refused_the_open_connection_and_the_job_still_commits(conn, run_job):
    answers = []

    def handler(job, ctx):
        cursor = ctx.connection().execute(INSERT)
        for use in (lambda: ctx.connection().execute(INSERT), lambda: cursor.execute(INSERT), ctx.connection().commit):
            answers.append(in_child(use))

    run_job(handler)
    assert answers == [FORKED] * 3
    assert value(conn, "select count(*) from public.item") == 1


def test_child_that_opens_the_connection_can_read_but_loses_no_write_in_silence(run_job):
    answers = []

    def handler(job, ctx):
        answers.append(in_child(lambda: value(ctx.connection(), "select 7")))
        answers.append(in_child(lambda: ctx.connection().execute(INSERT).rowcount))

    run_job(handler)
    assert answers == [7, FORKED]


def test_child_cannot_record_a_write_that_would_never_commit(conn, run_job):
    answers = []

    def handler(job, ctx):
        answers.append(in_child(lambda: ctx.write(INSERT)))
        ctx.write(INSERT)

    run_job(handler)
    assert answers == [WRITE_IN_CHILD]
    assert value(conn, "select count(*) from public.item") == 1
