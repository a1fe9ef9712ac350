"""Runs one job in a runner, in a runner behind PgBouncer, and in `run_due`."""

import pytest

from factories.jobs import job
from jobrunner import Jobs
from jobrunner.testing import run_due
from runnerkit import drain
from servers.pgbouncer import pgbouncer, through


@pytest.fixture(params=["runner", pytest.param("pooler", marks=pytest.mark.slow), "run_due"])
def run(request, conn, dsn, pg_server, job_id):
    """Run the job `job_id` with a handler, and return its status."""

    def run_with(handler):
        handlers = {job(conn, job_id)["job_kind"]: handler}
        if request.param == "runner":
            drain(dsn, handlers)
        elif request.param == "pooler":
            with pgbouncer(pg_server.server) as port:
                drain(through(dsn, port), handlers, pooler=True)
        else:
            with conn.transaction():
                run_due(conn, handlers, raise_errors=False)
        return Jobs().status(conn, job_id)

    return run_with
