"""The last release's runner needs no change to stay out of a copy."""

from psycopg.conninfo import conninfo_to_dict

from copies import copy_database
from factories.jobs import enqueue, make_kind, status, value
from releases.versions import RELEASED
from runnerkit import eventually
from servers.cluster import database, unrelated_server

RUNNER = ("--handlers", "releases.handlers", "--kinds", "plain")


def test_released_runner_records_the_name_and_waits_in_a_copy(released, pg_server, fresh_dsn, connect):
    release = released(RELEASED[-1])
    conn = connect(dsn=fresh_dsn)
    make_kind(conn, "plain")
    with release.start(fresh_dsn, *RUNNER):
        eventually(lambda: value(conn, "select mdm.count_runners('plain')"))
    with database(pg_server, conninfo_to_dict(fresh_dsn)["dbname"]) as dsn, release.start(dsn, *RUNNER) as command:
        conn = connect(dsn=dsn)
        job_id = enqueue(conn, "plain")
        eventually(lambda: "is a copy of" in command.log)
        assert status(conn, job_id) == "pending"
        conn.execute("select mdm.take_over_jobs()")
        eventually(lambda: status(conn, job_id) == "done")


def test_released_runner_records_the_server_and_waits_on_another(released, fresh_dsn, connect):
    release = released(RELEASED[-1])
    conn = connect(dsn=fresh_dsn)
    make_kind(conn, "plain")
    with release.start(fresh_dsn, *RUNNER):
        eventually(lambda: value(conn, "select mdm.count_runners('plain')"))
    job_id = enqueue(conn, "plain")
    with unrelated_server() as server:
        connect(dsn=server.dsn()).execute(f"create database {conn.info.dbname}")
        dsn = server.dsn(conn.info.dbname)
        copy_database(server, fresh_dsn, dsn, "-O -x")
        conn = connect(dsn=dsn)
        with release.start(dsn, *RUNNER) as command:
            eventually(lambda: "was loaded from another server" in command.log)
            assert status(conn, job_id) == "pending"
            conn.execute("select mdm.take_over_jobs()")
            eventually(lambda: status(conn, job_id) == "done")
