"""A runner's cleanup goes on for many rounds, whatever its statement_timeout."""

import threading
from contextlib import closing

import pytest

from factories.jobs import KIND, enqueue_many, make_kind, value
from jobrunner.db.connect import Target
from jobrunner.db.session import Session
from jobrunner.worker.background import maintenance

# A statement_timeout starts anew with each statement, so the deletions must not share one.
NOTE_STATEMENTS = """
    create table public.deletion (at timestamptz);
    grant insert on public.deletion to public;
    create function public.note() returns trigger language plpgsql
    as 'begin insert into public.deletion values (statement_timestamp()); return null; end';
    create trigger note after delete on mdm.aa_job execute function public.note()
"""


@pytest.mark.parametrize(("is_stopping", "rounds", "left"), [(False, 2, 0), (True, 1, 1)])
def test_each_round_of_a_cleanup_is_a_statement(fresh_dsn, connect, is_stopping, rounds, left):
    conn = connect(dsn=fresh_dsn)
    make_kind(conn, KIND, retention_done="1 minute")
    enqueue_many(conn, KIND, 501)
    conn.execute("update mdm.aa_job set status = 'done', completed_at = now() - interval '1 hour'")
    conn.execute(NOTE_STATEMENTS)
    stop = threading.Event()
    if is_stopping:
        stop.set()
    with closing(Session(Target(fresh_dsn), "test")) as session:
        maintenance.clean_up(session, stop)
    assert value(conn, "select count(distinct at) from deletion") == rounds
    assert value(conn, "select count(*) from mdm.aa_job") == left
