"""A lost table or function is no outage: the runner names the remedy."""

import pytest

from factories.jobs import enqueue, make_kind, status
from jobrunner import schema
from runnerkit import eventually, run, said, serving


@pytest.mark.slow
@pytest.mark.parametrize("loss", ["drop function mdm.claim_job", "drop table mdm.aa_job_step cascade"])
def test_drain_ends_with_the_remedy(fresh_dsn, connect, loss):
    conn = connect(dsn=fresh_dsn)
    enqueue(conn, "cleanup_jobs")
    conn.execute(loss)
    code, _, log = run(fresh_dsn, "--drain", "--kinds", "cleanup_jobs")
    assert code == 3, log
    assert "run `jobrunner doctor`" in log.splitlines()[-1]
    assert "database_" not in log


@pytest.mark.slow
def test_serving_runner_carries_on_after_the_repair(fresh_dsn, connect, lines):
    conn = connect(dsn=fresh_dsn)
    kind = make_kind(conn, "sync")
    with serving(fresh_dsn, {kind: lambda job, ctx: None}):
        conn.execute("drop function mdm.claim_job")
        job_id = enqueue(conn, kind)
        [line] = eventually(lambda: said(lines, "schema_incomplete"))
        assert "jobrunner doctor" in line["remedy"]
        schema.migrate(fresh_dsn)
        eventually(lambda: status(conn, job_id) == "done")
    assert said(lines, "database_lost") + said(lines, "database_back") == []
