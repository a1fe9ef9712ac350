"""The long jobs of a released runner give way on today's schema, also beside a newer runner."""

from contextlib import ExitStack, closing

import pytest

from factories.jobs import call, claim_one, cool_down, enqueue, job, make_kind, status, violations
from factories.pauses import ROWS, long_job, pause_in_next_chunk, rows_written
from releases.versions import CHECKOUT, RELEASED
from runnerkit import Command, eventually

OPTIONS = ("--handlers", "shop", "--concurrency", "1")
HANDLERS = """
def long(job, ctx):
    while True:
        ctx.give_way()
        with ctx.chunk() as chunk:
            chunk.connection.execute("select pg_sleep(0.05)")

HANDLERS = {"long": long, "urgent": lambda job, ctx: None}
"""


@pytest.mark.release
def test_long_jobs_give_way_to_a_freed_job_and_to_one_that_needs_their_key(dsn, conn, tenant, released, tmp_path):
    (tmp_path / "shop.py").write_text(HANDLERS)
    make_kind(conn, "long")
    make_kind(conn, "urgent", priority=1)
    throttled = enqueue(conn, "urgent", tenant_id=tenant)
    cool_down(conn, claim_one(conn, "urgent"), delay="1 day", per_tenant=True)
    long_jobs = {}
    with ExitStack() as stack:
        for key, version in (("old", released(RELEASED[-1])), ("new", CHECKOUT)):
            long_jobs[key] = enqueue(conn, "long", lock_key=key)
            runner = Command(dsn, *OPTIONS, program=version.bin / "jobrunner", PYTHONPATH=str(tmp_path))
            stack.enter_context(closing(runner))
            eventually(lambda: all(status(conn, each) == "running" for each in long_jobs.values()))

        for key in long_jobs:
            urgent = enqueue(conn, "urgent", lock_key=key)
            eventually(lambda urgent=urgent: status(conn, urgent) == "done")
        call(conn, "end_cool_down", name="urgent")
        eventually(lambda: status(conn, throttled) == "done")
        eventually(lambda: all(status(conn, each) == "running" for each in long_jobs.values()))
        assert [job(conn, each)["attempts"] for each in long_jobs.values()] == [1, 1]
    assert violations(conn) == {}


@pytest.mark.release
@pytest.mark.parametrize("kind", ["reindex", "bulk_import"])
def test_pause_stops_the_job_of_a_released_runner(dsn, conn, tenant, released, kind):
    def drain():
        program = released(RELEASED[-1]).bin / "jobrunner"
        with closing(Command(dsn, "--kinds", kind, "--drain", program=program)) as runner:
            assert runner.end() == 0

    job_id, _ = long_job(conn, tenant, kind)
    with pause_in_next_chunk(conn, kind):
        drain()
    assert 0 < rows_written(conn) < ROWS
    assert job(conn, job_id)["attempts"] == 0
    call(conn, "resume_kind", job_kind=kind)
    drain()
    assert status(conn, job_id) == "done"
    assert rows_written(conn) == ROWS
