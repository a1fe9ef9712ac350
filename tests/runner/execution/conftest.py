"""Runs one job both in a runner and in `run_due`."""

import pytest

from factories.jobs import job
from jobrunner import Jobs
from jobrunner.testing import run_due
from runnerkit import drain


@pytest.fixture(params=["runner", "run_due"])
def run(request, conn, dsn, job_id):
    """Run the job `job_id` with a handler, and return its status."""

    def run_with(handler):
        handlers = {job(conn, job_id)["job_kind"]: handler}
        if request.param == "runner":
            drain(dsn, handlers)
        else:
            with conn.transaction():
                run_due(conn, handlers, raise_errors=False)
        return Jobs().status(conn, job_id)

    return run_with
