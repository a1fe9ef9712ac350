"""Pausing its kind stops a running reindex or import after its current chunk."""

import logging

import pytest

from factories.entities import add_entities, make_stale, make_type, progress, stale
from factories.jobs import call, claim_one, enqueue, job, status, value, violations
from factories.pauses import ROWS, long_job, pause_in_next_chunk, rows_written
from factories.uploads import upload_many
from jobrunner.kinds import HANDLERS
from runnerkit import drain


@pytest.mark.parametrize("kind", ["reindex", "bulk_import"])
def test_job_stops_quietly_and_resumes_at_its_position(dsn, conn, tenant, kind, lines):
    job_id, _ = long_job(conn, tenant, kind)
    with pause_in_next_chunk(conn, kind):
        totals = drain(dsn, {kind: HANDLERS[kind]})
    assert (totals.released, totals.failed, totals.lost) == (1, 0, 0)
    assert {each.getMessage() for each in lines.records if each.levelno >= logging.WARNING} <= {"paused_jobs_left"}
    assert 0 < rows_written(conn) < ROWS
    assert job(conn, job_id)["last_error"] == "released: gave way to other jobs"
    assert job(conn, job_id)["attempts"] == 0

    call(conn, "resume_kind", job_kind=kind)
    drain(dsn, {kind: HANDLERS[kind]})
    assert status(conn, job_id) == "done"
    assert rows_written(conn) == ROWS
    assert violations(conn) == {}


def test_paused_import_stays_ahead_of_the_next(dsn, conn, tenant):
    first, type_id = long_job(conn, tenant, "bulk_import")
    upload_many(conn, tenant, type_id, 1)
    with pause_in_next_chunk(conn, "bulk_import"):
        drain(dsn, {"bulk_import": HANDLERS["bulk_import"]}, concurrency=2)
    call(conn, "resume_kind", job_kind="bulk_import")
    assert claim_one(conn, "bulk_import")["id"] == first


def test_pause_stops_a_reindex_that_runs_without_a_runner(conn, connect, tenant):
    add_entities(conn, tenant, make_type(conn, "thing", searchable=["name"]), [{"name": "a"}] * 1001)
    make_stale(conn)
    job_id = enqueue(conn, tenant_id=tenant)
    admin = connect(role="mdm_admin")
    with pause_in_next_chunk(conn, "reindex"):
        admin.execute("call mdm.run_sql_jobs('{reindex}')")
    assert status(conn, job_id) == "pending"
    assert progress(conn, job_id)["rows_rebuilt"] == 1000
    value(admin, "select mdm.pause_kind('reindex', now())")  # the pause runs out
    admin.execute("call mdm.run_sql_jobs('{reindex}')")
    assert stale(conn) == 0
