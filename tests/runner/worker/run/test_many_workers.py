"""More workers than the server has connections."""

import pytest

from factories.jobs import Connection, enqueue_many, make_kind, statuses
from jobrunner.model.job import Context, Job
from runnerkit import eventually, serving

pytestmark = pytest.mark.slow

KIND = "tried"


def test_workers_share_the_connections_that_the_server_has(conn: Connection, dsn: str) -> None:
    """The server has 200. Each worker that writes wants one, and those that wait must not wait for ever."""
    make_kind(conn, KIND, max_attempts=1)
    enqueue_many(conn, KIND, 240)

    def handler(job: Job, ctx: Context) -> None:
        ctx.connection().execute("select pg_sleep(0.3)")

    with serving(dsn, {KIND: handler}, concurrency=240, grace_seconds=0.1):
        eventually(lambda: statuses(conn) == {"done": 240}, seconds=60)
